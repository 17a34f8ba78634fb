"""Data of earlier releases opens, whole, and their nodes work beside new ones until all are upgraded."""

from __future__ import annotations

import http.client
import itertools
import json
import subprocess
import sys
import threading
from base64 import b64encode
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner
from cluster import PATIENT, Cluster, Node, wait_until

import hraft
from hraft.auth.users import hash_token, line_of
from hraft.cli import main
from hraft.feature_level import FEATURE_LEVEL
from hraft.kv.users import User
from tests.releases import RELEASES, ask, contents, keys, unpack_data, unpack_source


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
        return list(map(known, expected, found))
    return found


@pytest.mark.scenario("O15")
@pytest.mark.parametrize("release", RELEASES)
def test_data_of_a_release(cluster: Cluster, release: str) -> None:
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
    for method, path, body, key, reply in expected["once"]:
        assert reply == known(reply, ask(nodes[0], token, method, path, body, once=key)), path
    assert killed == known(killed, contents(nodes[0], token))  # Nothing was written again.
    user, password = expected["password"]
    basic = {"Authorization": "Basic " + b64encode(f"{user}:{password}".encode()).decode()}
    assert user == nodes[0].ask("GET", "/v1/user", headers=basic).json()["user"]
    wait_until(lambda: ask(removed, token, "GET", "/status")[1].get("removed_index"), "the removed member knows it")


@pytest.mark.scenario("O15")
def test_renamed_keys_of_release_2(cluster: Cluster) -> None:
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


class Clients:
    """Write through all nodes until the end of a `with` block, as curl does, and with a BlockingClient."""

    def __init__(self, nodes: list[Node]) -> None:
        self._nodes = nodes
        self._thread = threading.Thread(target=self._write, daemon=True)
        self._is_over = threading.Event()
        #: The acknowledged keys. The BlockingClient writes each of its keys exactly once.
        self.plain: list[str] = []
        self.once: list[str] = []

    def __enter__(self) -> Clients:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._is_over.set()
        self._thread.join(60.0)

    def _write(self) -> None:
        with hraft.BlockingClient([f"http://{node.http_address}" for node in self._nodes]) as client:
            for number in itertools.count():
                if self._is_over.wait(0.01):  # The nodes need time to start.
                    return
                client.put(f"once/{number}", "x")
                self.once.append(f"once/{number}")
                with suppress(OSError, http.client.HTTPException):  # The node is being replaced.
                    if self._nodes[number % 3].ask("PUT", f"/v1/kv/plain/{number}", b"x").status == 200:
                        self.plain.append(f"plain/{number}")

    def wait(self) -> None:
        """Wait for some more writes through each node."""
        count = len(self.plain)
        wait_until(lambda: len(self.plain) > count + 6, "writes go on")


def replace(node: Node, release: Path | None) -> None:
    """Stop a node, and start another version with its directory."""
    node.terminate()
    node.release = release
    node.start().wait_until_started()


@pytest.mark.scenario("O15")
@pytest.mark.parametrize("release", RELEASES)
def test_upgrade_node_by_node(cluster: Cluster, release: str, tmp_path: Path) -> None:
    """Clients write all the time, and lose nothing. Before the last node is upgraded, the others can go back."""
    old = cluster.release = unpack_source(release, tmp_path / "release")
    first, second, last = nodes = cluster.start(3, *PATIENT, "--snapshot-entries", "20")
    old_level = first.status().get("feature_level", 0)
    with Clients(nodes) as clients:
        for node, version in ((first, None), (second, None), (second, old), (second, None)):
            clients.wait()
            replace(node, version)
        clients.wait()
        waits_for = [last.node_id] if old_level < FEATURE_LEVEL else []
        wait_until(lambda: waits_for == first.status().get("upgrade_waits_for"), "the others support the new level")
        assert old_level == first.status()["feature_level"]
        replace(last, None)
        wait_until(lambda: all(node.status().get("feature_level") == FEATURE_LEVEL for node in nodes), "the level is raised")
        clients.wait()
    versions = {kv["key"]: kv["version"] for kv in keys(first, "")}
    assert set() == {*clients.once, *clients.plain} - versions.keys()
    assert {1} == {versions[key] for key in clients.once}
    assert keys(first, "") == keys(second, "") == keys(last, "")

    if old_level < FEATURE_LEVEL:
        too_old = cluster.node(join=[first])
        assert not too_old.comes_up()
        assert "upgrade that node" in too_old.log()
        backup = tmp_path / "backup.jsonl"
        backup.write_bytes(first.ask("GET", "/v1/snapshot").body)
        command = [sys.executable, "-m", "hraft", "restore", str(backup), str(tmp_path / "restored")]
        subprocess.run(command, env=too_old.environment(), cwd=old, check=True)  # This way back remains.
        last.terminate()
        last.release = old
        assert not last.comes_up()
        assert any(words in last.log_of_process() for words in ("upgrade this node", "use the version that wrote it"))


@pytest.mark.scenario("O15")
def test_users_of_the_cluster_need_all_members(cluster: Cluster, tmp_path: Path) -> None:
    """An earlier release would skip them, and let removed users in. It can still read backups without users."""
    old = cluster.release = unpack_source("0.1.0", tmp_path / "release")
    users, secret = tmp_path / "users", tmp_path / "secret"
    for path, data in ((users, line_of(User("root", "admin", tokens=(hash_token("root"),)))), (secret, b"root")):
        path.touch(0o600)
        path.write_bytes(data)
    nodes = cluster.start(3, *PATIENT, "--auth", f"file:{users}", "--join-auth", str(secret))
    ada = {"user": "ada", "role": "read", "token_hashes": [hash_token("ada")]}
    for node in nodes[:2]:
        replace(node, None)
        status, problem = ask(node, "root", "POST", "/v1/users", ada)
        assert (409, "upgrade_needed") == (status, problem["code"])
        assert nodes[2].node_id in problem["members"]
    replace(nodes[2], None)
    wait_until(lambda: ask(nodes[0], "root", "POST", "/v1/users", ada)[0] == 201, "the cluster supports users")
    assert [200] * 3 == [ask(node, "ada", "GET", "/v1/user")[0] for node in nodes]

    def restored(name: str) -> subprocess.CompletedProcess[str]:
        """Restore a backup with the earlier release."""
        backup = tmp_path / name
        backup.write_bytes(nodes[0].ask("GET", "/v1/snapshot", headers={"Authorization": "Bearer root"}).body)
        command = [sys.executable, "-m", "hraft", "restore", str(backup), str(tmp_path / f"{name}-restored")]
        environment = {**cluster.environment, "PYTHONPATH": str(old)}
        return subprocess.run(command, env=environment, cwd=old, capture_output=True, text=True)

    refused = restored("with-users")
    assert refused.returncode and "format must be" in refused.stderr, refused.stderr
    assert 200 == ask(nodes[1], "root", "DELETE", "/v1/users/ada")[0]
    assert 0 == restored("without-users").returncode
