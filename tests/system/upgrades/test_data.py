"""Data of earlier releases opens, whole."""

import json
import subprocess
import sys
from base64 import b64encode
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

from hraft.cli import main
from tests.releases import (
    ELAPSED_SECONDS,
    LEVEL_4,
    PREVIOUS,
    RELEASES,
    ask,
    contents,
    keys,
    releases_from,
    unpack_data,
    unpack_source,
)
from tests.support.processes import PATIENT, Node, ProcessCluster, wait_until

pytestmark = pytest.mark.integration


def run(*words: str) -> str:
    """Run a command of the present version, and return its output."""
    result = CliRunner().invoke(main, list(words), prog_name="hraft")
    assert 0 == result.exit_code, (words, result.output, result.exception)
    return result.stdout


def known(expected: Any, found: Any) -> Any:
    """Return what an earlier release knows of this JSON: later versions may add fields."""
    if isinstance(expected, dict) and isinstance(found, dict):
        return {name: known(value, found[name]) for name, value in expected.items() if name in found}
    if isinstance(expected, list) and isinstance(found, list) and len(expected) == len(found):
        return list(map(known, expected, found, strict=False))
    return found


@pytest.mark.scenario("O15")
@pytest.mark.parametrize("release", RELEASES)
def test_data_of_a_release(cluster: ProcessCluster, release: str) -> None:
    """It is whole, also if keys have a lease that has ended, which hraft 0.1.0 writes, but cannot read."""
    folder = unpack_data(release, cluster.folder / "data")
    expected = json.loads((folder / "expected.json").read_text("utf-8"))
    token, killed, ended_lease = expected["token"], expected["killed"], expected["ended_lease"]
    for kv in ended_lease["kvs"]:
        kv["lease"] = None
    for name in ("killed", "removed", "ended_lease"):
        assert "valid" in run("log", "verify", str(folder / name))
    run("recover", str(folder / "killed"), str(folder / "recovered"))
    run("recover", str(folder / "ended_lease"), str(folder / "recovered_ended_lease"))
    run("restore", str(folder / "backup.jsonl"), str(folder / "restored"))
    new = {"recovered": killed, "recovered_ended_lease": ended_lease, "restored": expected["backup"]}
    for name, contained in new.items():
        lines = run("log", "replay", "--json", str(folder / name)).rstrip("\n").split("\n")
        assert contained["kvs"] == known(contained["kvs"], list(map(json.loads, lines))), name
    assert expected["users"] == run("users", "list", str(folder / "users"), "--json").splitlines()

    def start(name: str, node_id: str) -> Node:
        node = cluster.node("--id", node_id, "--auth", f"file:{folder / 'users'}", *PATIENT)
        node.directory = folder / name
        return node.start()

    nodes = start("killed", "a"), start("ended_lease", "c")
    removed = start("removed", "b")
    for node, stored in zip(nodes, (killed, ended_lease), strict=True):
        assert stored == known(stored, contents(node.wait_until_started(), token))
        assert 2 == json.loads((node.directory / "node.json").read_bytes())["format"]
    for method, path, body, key, reply in expected["once"]:
        assert reply == known(reply, ask(nodes[0], token, method, path, body, once=key)), path
    assert killed == known(killed, contents(nodes[0], token))  # Nothing was written again.
    user, password = expected["password"]
    basic = {"Authorization": "Basic " + b64encode(f"{user}:{password}".encode()).decode()}
    assert user == nodes[0].ask("GET", "/v1/user", headers=basic).json()["user"]
    wait_until(lambda: ask(removed, token, "GET", "/status")[1].get("removed_index"), "the removed member knows it")


@pytest.mark.scenario("O15")
def test_renamed_keys_of_release_2(cluster: ProcessCluster) -> None:
    """Their leases are gone. The log does what it did, and then the keys lose their lease, with a warning for each."""
    folder = unpack_data("0.2.0", cluster.folder / "data")
    expected = json.loads((folder / "expected.json").read_text("utf-8"))
    stored, names = expected["renamed"], ("in the snapshot", "in the log")
    for kv in stored["kvs"]:
        if kv["key"] in names:
            assert kv["lease"] not in (None, *(lease["id"] for lease in stored["leases"]))
            kv["lease"] = None
    assert "valid" in run("log", "verify", str(folder / "renamed"))
    node = cluster.node("--id", "d", "--auth", f"file:{folder / 'users'}", *PATIENT)
    node.directory = folder / "renamed"
    node.start().wait_until_started()
    for name in names:
        node.wait_for_log(f"the key b'{name}' had lease")
    assert stored == known(stored, contents(node, expected["token"]))
    assert "eve" in str(ask(node, expected["token"], "GET", "/v1/users"))


@pytest.mark.scenario("O15")
@pytest.mark.parametrize("release", [name for name, release in RELEASES.items() if release.feature_level >= 2])
def test_counters_times_to_live_and_a_raised_revision_of_a_release_are_kept(cluster: ProcessCluster, release: str) -> None:
    folder = unpack_data(release, cluster.folder / "data")
    expected = json.loads((folder / "expected.json").read_text("utf-8"))
    token, stored = expected["token"], expected["level_2"]
    assert "valid" in run("log", "verify", str(folder / "level_2"))
    assert '"store":4' in (folder / "level_2_backup.jsonl").read_text("utf-8")
    run("restore", str(folder / "level_2_backup.jsonl"), str(folder / "restored"))
    lines = run("log", "replay", "--json", str(folder / "restored")).splitlines()
    assert stored["kvs"] == known(stored["kvs"], list(map(json.loads, lines)))

    node = cluster.node("--id", "e", "--auth", f"file:{folder / 'users'}", *PATIENT)
    node.directory = folder / "level_2"
    node.start().wait_until_started()
    for path, key, reply in expected["level_2_once"]:
        assert reply == known(reply, ask(node, token, "POST", path, once=key))
    assert stored == known(stored, contents(node, token))
    assert "eve" in str(ask(node, token, "GET", "/v1/users"))
    for key in ("snapshot/renamed", "log/renamed"):
        times = ask(node, token, "GET", f"/v1/ttl/{key}")[1]
        assert times["remaining"] <= times["ttl"] - ELAPSED_SECONDS + 2, "a new leader adds at most 2 s"


@pytest.fixture
def superseded(cluster: ProcessCluster) -> tuple[Node, dict[str, Any]]:
    """Return a stopped node with a directory in which hraft 0.6.0 wrote superseded.json, and the expected data."""
    folder = unpack_data("0.6.0", cluster.folder / "data")
    node = cluster.node("--id", "f", "--auth", f"file:{folder / 'users'}", *PATIENT)
    node.directory = folder / "superseded"
    assert (node.directory / "superseded.json").exists()
    return node, json.loads((folder / "expected.json").read_text("utf-8"))


@pytest.mark.scenario("O15")
def test_a_superseded_directory_does_not_start_with_join(cluster: ProcessCluster, superseded) -> None:
    node, _ = superseded
    stopped_node = cluster.node()
    node.join = [stopped_node]
    assert 78 == node.start().wait_for_exit()
    assert "superseded.json" in node.log()
    assert (node.directory / "superseded.json").exists()


@pytest.mark.scenario("O15")
def test_all_keys_of_a_superseded_directory_are_recovered(cluster: ProcessCluster, superseded) -> None:
    node, expected = superseded
    stored = expected["superseded"]["kvs"]
    recovered = cluster.folder / "recovered"
    run("recover", str(node.directory), str(recovered))
    lines = run("log", "replay", "--json", str(recovered)).rstrip("\n").split("\n")
    assert stored == known(stored, list(map(json.loads, lines)))
    assert not (recovered / "superseded.json").exists()


@pytest.mark.scenario("O15")
def test_a_superseded_directory_starts_with_all_its_data_without_join(superseded) -> None:
    node, expected = superseded
    stored = expected["superseded"]
    node.start().wait_until_started()
    assert stored == known(stored, contents(node, expected["token"]))
    assert not (node.directory / "superseded.json").exists()


@pytest.mark.scenario("O15")
@pytest.mark.parametrize("name", ["unused", "used"])
@pytest.mark.parametrize("writer", releases_from("0.7.0"))
def test_a_restored_directory_starts_with_all_its_data_and_knows_whether_it_is_used(
    cluster: ProcessCluster, name: str, writer
) -> None:
    folder = unpack_data(writer, cluster.folder / "data")
    expected = json.loads((folder / "expected.json").read_text("utf-8"))
    node = cluster.node("--id", "f" if name == "unused" else "g", "--auth", f"file:{folder / 'users'}", *PATIENT)
    node.directory = folder / name
    assert (node.directory / "restored.json").exists()
    node.start().wait_until_started()
    assert expected[name] == known(expected[name], contents(node, expected["token"]))
    claim = ask(node, expected["token"], "GET", "/v1/discovery")[1]["claim"]
    assert (True, name == "used") == (claim["is_restored"], claim["is_used"])
    record = json.loads((node.directory / "restored.json").read_bytes())
    assert claim["restored_at_seconds"] == record["restored_at_seconds"]


@pytest.mark.scenario("O15")
@pytest.mark.parametrize("writer", releases_from("0.7.0"))
def test_a_directory_that_is_finally_superseded_does_not_start_but_can_be_recovered(cluster: ProcessCluster, writer) -> None:
    folder = unpack_data(writer, cluster.folder / "data")
    stored = json.loads((folder / "expected.json").read_text("utf-8"))["unused"]["kvs"]
    node = cluster.node("--id", "f", "--auth", f"file:{folder / 'users'}", *PATIENT)
    node.directory = folder / "superseded"
    assert 78 == node.start().wait_for_exit()
    run("recover", str(node.directory), str(folder / "recovered"))
    lines = run("log", "replay", "--json", str(folder / "recovered")).rstrip("\n").split("\n")
    assert stored == known(stored, list(map(json.loads, lines)))


@pytest.mark.scenario("O15")
@pytest.mark.parametrize("source", ["directory", "recover", "restore"])
@pytest.mark.parametrize("release", [name for name, release in RELEASES.items() if release.feature_level >= 3])
def test_the_journal_and_the_required_login_of_a_release_are_kept(cluster: ProcessCluster, release: str, source: str) -> None:
    folder = unpack_data(release, cluster.folder / "data")
    expected = json.loads((folder / "expected.json").read_text("utf-8"))
    node = cluster.node("--id", "h", *PATIENT)
    if source == "directory":
        node.directory = folder / "level_3"
    elif source == "recover":
        run("recover", str(folder / "level_3"), str(node.directory))
    else:
        run("restore", str(folder / "level_3_backup.jsonl"), str(node.directory), "--id", "h")
    if source != "restore":  # These backups have no users, because the users were in a file.
        assert not node.comes_up()
        assert "require-auth.json" in node.log()

    node.options += ("--auth", f"file:{folder / 'users'}")
    node.start().wait_until_started()
    changes = ask(node, expected["token"], "GET", "/v1/history?prefix=web/&limit=100")[1]["changes"]
    assert expected["journal"] == known(expected["journal"], changes)
    assert {"ada"} == {change["user"] for change in changes}
    stored = expected["level_3"]["kvs"]
    assert stored == known(stored, keys(node, expected["token"]))


@pytest.fixture(params=releases_from("0.13.0"))
def paused(cluster: ProcessCluster, request) -> tuple[Node, str]:
    """Return a stopped node with a directory in which a release wrote paused.json, and an admin's token."""
    folder = unpack_data(request.param, cluster.folder / "data")
    node = cluster.node("--id", "i", "--auth", f"file:{folder / 'users'}", *PATIENT)
    node.directory = folder / "paused"
    return node, json.loads((folder / "expected.json").read_text("utf-8"))["token"]


@pytest.mark.scenario("O15")
def test_a_node_that_a_release_has_paused_stays_paused(paused) -> None:
    node, token = paused
    node.start().wait_for_log("so this node serves no clients")
    status, problem = ask(node, token, "POST", "/v1/increment/counter")
    assert 503 == status
    assert "split_brain" == problem["code"]
    assert (node.directory / "paused.json").exists()


@pytest.mark.scenario("O15")
def test_a_node_that_a_release_has_paused_serves_after_the_file_is_deleted(paused) -> None:
    node, token = paused
    (node.directory / "paused.json").unlink()
    node.start().wait_until_started()
    status, _ = ask(node, token, "POST", "/v1/increment/counter")
    assert 200 == status


@pytest.fixture(params=[LEVEL_4, *(name for name, release in RELEASES.items() if release.feature_level >= 4)])
def level_4(cluster: ProcessCluster, request) -> tuple[Node, Path, dict[str, Any]]:
    """Return a stopped node for the data of feature level 4, the folder of that data, and what it contains."""
    folder = unpack_data(request.param, cluster.folder / "data")
    node = cluster.node("--id", "k", "--auth", f"file:{folder / 'users'}", *PATIENT)
    return node, folder, json.loads((folder / "expected.json").read_text("utf-8"))


@pytest.mark.scenario("O15")
def test_stored_tickets_can_be_withdrawn(level_4) -> None:
    node, folder, expected = level_4
    token, stored = expected["token"], expected["level_4"]
    node.directory = folder / "level_4"
    [snapshot] = (node.directory / "snapshots").glob("*.jsonl")
    assert 2 == snapshot.read_bytes().count(b'"ticket":'), "the other two tickets are only in the log"
    assert "valid" in run("log", "verify", str(node.directory))
    node.start().wait_until_started()
    for body, key in expected["withdrawn"]:
        assert 400 <= ask(node, token, "POST", "/v1/txn", body, once=key)[0] < 500
    assert stored == known(stored, contents(node, token))

    for join in expected["joins"]:
        client, serial, reply = join["client"], join["serial"], join["reply"]
        assert reply == known(reply, ask(node, token, "POST", "/v1/txn", join["body"], once=f"{client}/{serial}")[1])
        assert 1 == ask(node, token, "POST", f"/v1/sessions/{client}/withdraw", {"serials": [serial]})[1]["deleted"]
        assert reply["results"][-1]["put"]["key"] not in [kv["key"] for kv in keys(node, token)]
    assert [] == ask(node, token, "GET", "/v1/leases")[1]["leases"]


@pytest.mark.scenario("O15")
def test_a_restore_disowns_the_locks_and_drops_their_tickets(level_4) -> None:
    node, folder, expected = level_4
    token, stored = expected["token"], expected["level_4"]["kvs"]
    run("restore", str(folder / "level_4_backup.jsonl"), str(node.directory), "--id", "k")
    node.start().wait_until_started()
    for join in expected["joins"]:
        _, reply = ask(node, token, "POST", f"/v1/sessions/{join['client']}/withdraw", {"serials": [join["serial"]]})
        assert 0 == reply["deleted"]
    restored = keys(node, token)
    data = [pair for pair in stored if not pair["lease"]]
    assert data == known(data, [pair for pair in restored if not pair["lease"]])
    # Each lock key still blocks its queue, but has a new lease, a name with that lease's id, and a new fencing token.
    old_locks = [pair for pair in stored if pair["lease"]]
    new_locks = [pair for pair in restored if pair["lease"]]
    assert old_locks
    for old, new in zip(old_locks, new_locks, strict=True):
        assert f"{old['key'][:-16]}{new['lease']:016x}" == new["key"]
        assert old["value"] == new["value"]
        assert new["lease"] not in [pair["lease"] for pair in old_locks]
        assert max(pair["mod_revision"] for pair in stored) < new["create_revision"]


@pytest.mark.scenario("O24")
def test_the_previous_release_refuses_level_4_as_too_new_and_not_as_damaged(cluster: ProcessCluster, level_4) -> None:
    node, folder, _ = level_4
    node.directory = folder / "level_4"
    node.release = unpack_source(PREVIOUS, cluster.folder / "release")
    assert not node.comes_up()
    restore = [sys.executable, "-m", "hraft", "restore", str(folder / "level_4_backup.jsonl"), str(folder / "restored")]
    refused = subprocess.run(restore, env=node.environment(), cwd=node.release, capture_output=True, text=True)
    assert 0 != refused.returncode
    for message in (node.log(), refused.stderr):
        assert "uses feature level 4, but this version of hraft supports only levels up to 3" in message
        assert "damaged" not in message.replace(str(cluster.folder), "")
    node.release = None
    assert node.comes_up()
