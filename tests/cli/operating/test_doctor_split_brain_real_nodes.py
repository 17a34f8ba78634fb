"""`hraft doctor`, `hraft status` and the dashboard during a split brain of real nodes."""

import re
import shlex
import signal
import subprocess
import sys
from datetime import datetime

import pytest

from tests.support.browser import DashboardTab, chromium
from tests.support.processes import Node, ProcessCluster, wait_until
from tests.support.requirements import needs_posix

pytestmark = pytest.mark.long


def hraft(cluster, *words):
    command = [sys.executable, "-m", "hraft", *map(str, words)]
    done = subprocess.run(command, cwd=cluster.folder, env=cluster.environment, capture_output=True, text=True, timeout=120)
    assert "Traceback" not in done.stderr, done.stderr
    return done


def doctor(cluster, *nodes):
    done = hraft(cluster, "-e", ",".join(node.http_address for node in nodes), "doctor", "--quiet")
    assert 2 == done.returncode, done.stdout
    return done.stdout


def line_of(label, out):
    [line] = re.findall(rf"^ +({label}: .*)", out, re.MULTILINE)
    return line


def label_of(node, out):
    """Return the letter of the cluster in which `node` runs."""
    [label] = re.findall(rf"^ +([A-Z]): [^;]*; nodes [^;]*{re.escape(node.node_id)}\b", out, re.MULTILINE)
    return label


def steps_to_keep(label, out):
    return out.partition(f"-> To keep {label}")[2].partition("->")[0]


def names(*nodes):
    return ", ".join(sorted(node.node_id for node in nodes))


def claim(node):
    return node.ask("GET", "/v1/discovery").json().get("claim", {})


def start_three(cluster: ProcessCluster) -> list[Node]:
    """Start a cluster whose nodes all have the same --join, and write a key."""
    nodes = [cluster.node("--bootstrap-expect", "3") for _ in range(3)]
    for node in nodes:
        node.join = nodes
    for node in nodes:
        node.start()
    for node in nodes:
        node.wait_until_started()
    cluster.write("a", "old")
    for node in nodes:
        node.wait_for_value("a", "old")
    return nodes


def recover(cluster, node):
    """Start a stopped node as the only voter of a new cluster, and write a key there."""
    old = node.directory.rename(f"{node.directory}.old")
    assert 0 == hraft(cluster, "recover", old, node.directory).returncode
    node.start().wait_until_started()
    assert 200 == node.set("a", "new").status


def pause_both(cluster):
    """Recover one node while the two others are suspended. Return the nodes when both clusters have paused."""
    recovered, *old = start_three(cluster)
    for node in old:
        node.send_signal(signal.SIGSTOP)
    recovered.kill()
    recover(cluster, recovered)
    for node in old:
        node.send_signal(signal.SIGCONT)
    cluster.leader(among=old)
    wait_until(lambda: all(claim(node)["is_paused"] for node in cluster.nodes), "all nodes pause")
    return recovered, old


def start_empty(node, steps):
    """Start a stopped node as the steps of doctor say."""
    node.directory.rename(f"{node.directory}.dropped")
    [address] = re.findall(r"--join must include (\S+)\.", steps)
    node.join = [other for other in node.cluster.nodes if other in node.join or other.http_address == address]
    node.start().wait_until_started()


@needs_posix
@pytest.mark.parametrize("kept", ["original", "recovered"])
def test_the_steps_of_doctor_keep_either_of_two_paused_clusters(cluster, kept):
    recovered, old = pause_both(cluster)
    outputs = [doctor(cluster, *endpoints) for endpoints in ([recovered], old[:1], cluster.nodes)]
    first, second = label_of(old[0], outputs[0]), label_of(recovered, outputs[0])
    for out in outputs:
        assert re.match(rf".: is paused; nodes {names(*old)}; leader \S+; revision \d{{1,3}}; not from a", line_of(first, out))
        assert re.match(rf".: is paused; nodes {names(recovered)}; leader \S+; revision \d{{15}}; from a", line_of(second, out))
    recovered_revision = recovered.ask("GET", "/v1/status").json()["revision"]

    if kept == "recovered":
        steps, dropped, value = steps_to_keep(second, out), old, "new"
        assert f"Stop all nodes of {first} ({names(*old)})" in steps
        for node in old:
            node.terminate()
    else:
        steps = steps_to_keep(first, out)
        assert f"1. Stop all nodes of {second} ({names(recovered)})" in steps
        assert "highest term, and then the highest entry" in steps
        recovered.terminate()
        cluster.write("a", "after the pause")
        for node in old:
            node.terminate()

        def last_entry(node):
            found = re.search(r"up to entry (\d+) of term (\d+)", hraft(cluster, "recover", node.directory).stdout)
            return int(found[2]), int(found[1])

        source = max(old, key=last_entry)
        steps = steps.replace("the HTTP address of the recovered node", source.http_address)
        assert 0 == hraft(cluster, "recover", source.directory.rename(f"{source.directory}.old"), source.directory).returncode
        source.start().wait_until_started()
        dropped, value = [node for node in cluster.nodes if node is not source], "after the pause"
    for node in dropped:
        start_empty(node, steps)
        node.wait_for_value("a", value)
    assert recovered_revision < dropped[0].ask("PUT", "/v1/kv/b", b"1").json()["revision"]
    wait_until(lambda: "PROBLEM" not in hraft(cluster, "-e", recovered.http_address, "doctor").stdout, "doctor finds no problem")


@needs_posix
def test_doctor_warns_of_a_restart_during_a_pause_and_then_leads_back_to_the_writes(cluster):
    recovered, old = pause_both(cluster)
    out = doctor(cluster, recovered)
    assert "Do not restart a node of the cluster that you want to keep" in out
    assert f"from a recovery of {label_of(old[0], out)} at " in line_of(label_of(recovered, out), out)

    recovered.terminate()
    for node in old:
        node.wait_for_value("a", "old")
    assert 78 == recovered.start().wait_for_exit()
    wait_until(lambda: not any(claim(node)["other_addresses"] for node in old), "the nodes notice the shutdown")
    out = doctor(cluster, old[0])
    assert re.search(rf"^note .* a split brain has ended.* {recovered.http_address}\n +-> Keep the data directory", out, re.M)
    assert "replace the missing voters" not in out

    assert "run `hraft recover OLD DIR`" in out.partition("If you meant to keep the other cluster")[2]
    for node in old:
        node.terminate()
    moved = {node.node_id: node.directory.rename(f"{node.directory}.moved") for node in cluster.nodes}
    assert 0 == hraft(cluster, "recover", moved[recovered.node_id], recovered.directory).returncode
    for node in (recovered, *old):
        node.start().wait_until_started()
        node.wait_for_value("a", "new")


def test_doctor_leads_production_out_of_its_wait_for_a_staging_copy(cluster):
    production = start_three(cluster)
    copy = cluster.node()
    assert 0 == hraft(cluster, "-e", production[0].http_address, "backup", "backup.jsonl").returncode
    assert 0 == hraft(cluster, "restore", "backup.jsonl", copy.directory, "--raddr", copy.raft_address).returncode
    cluster.write("a", "production")
    copy.start().wait_until_started()
    assert 200 == copy.set("a", "staging").status
    before = doctor(cluster, production[0], copy)

    for node in production:
        node.kill()
        node.join = [*production[:2], copy]
    for node in production:
        node.start()
    cluster.leader(among=production)
    wait_until(lambda: all(claim(node)["is_paused"] for node in production), "production waits")
    out = doctor(cluster, production[0])
    label, label_of_copy = label_of(production[0], before), label_of(copy, before)
    assert line_of(label, out).startswith(f"{label}: waits to start; nodes {names(*production)};")
    assert f"1. Stop all nodes of {label_of_copy} ({copy.node_id})" in steps_to_keep(label, out)
    assert f"1. Stop all nodes of {label} ({names(*production)})" in steps_to_keep(label_of_copy, out)
    [restored_at] = re.findall(r"from a restore at (.*) UTC", line_of(label_of_copy, out))
    assert claim(copy)["restored_at_seconds"] == datetime.fromisoformat(f"{restored_at}+00:00").timestamp()

    assert "stop the copy" in out.partition("-> To keep")[0]
    copy.terminate()
    for node in production:
        node.wait_for_value("a", "production")

    assert "Restart the corrected nodes one by one while the copy is stopped" in out
    for node in production:
        node.terminate()
        node.join = production
        node.start().wait_until_started()
    copy.start().wait_until_started()
    wait_until(lambda: "split brain" not in hraft(cluster, "-e", production[0].http_address, "doctor").stdout, "no split brain")


@needs_posix
def test_commands_and_metrics_report_the_pause(cluster):
    _, old = pause_both(cluster)
    endpoint = ("-e", old[0].http_address, "--timeout", "1")
    status = hraft(cluster, *endpoint, "status")
    assert 3 == status.returncode
    assert 1 == status.stderr.count("`hraft doctor`")
    assert "stop the node at that address" not in status.stderr
    assert 'hraft_alarm{kind="split_brain"} 1' in old[0].ask("GET", "/metrics").body.decode()
    for words in (["get", "a"], ["put", "a", "1"], ["lock", "--wait", "1", "job", "--", "true"]):
        done = hraft(cluster, *endpoint, *words)
        assert 0 != done.returncode
        assert "split brain" in done.stderr


@needs_posix
def test_the_dashboard_shows_the_pause_and_its_end(cluster):
    recovered, old = pause_both(cluster)
    with chromium() as browser:
        tab = DashboardTab(browser, old[0].http_address)
        tab.wait_for("#state", "Split brain")
        tab.wait_for("#alarms", recovered.http_address)
        tab.page.click("#to-keys")
        tab.wait_for("#keys-note", "The keys could not be read: split brain")
        tab.wait_for("#unreachable", "hraft doctor")
        assert "members replace" not in tab.text("#unreachable")
        assert "stop the node at that address" not in tab.text("#alarms")
        assert tab.text("#alarms").startswith("Do not restart") and "`" not in tab.text("#alarms")
        tab.picture("split-brain")
        tab.page.click("#to-locks")
        tab.wait_for("#locks-note", "The locks could not be read: split brain")
        tab.page.click("#to-keys")
        recovered.kill()
        tab.wait_for("#state", "Degraded")
        tab.wait_for("#keys-note", "1 key")
        tab.wait_for("#former-split-brain", "may have the only copy")
        assert [] == [words for words in tab.complaints if not words.startswith("Failed to load resource")]


def test_doctor_takes_the_side_of_the_cluster_that_works(cluster):
    """One old node still runs after a recovery. Its cluster has more members, but no majority."""
    remaining, recovered, down = start_three(cluster)
    recovered.kill()
    down.kill()
    wait_until(lambda: claim(remaining).get("has_leader") is False, "the old node has no leader")
    recover(cluster, recovered)
    wait_until(lambda: claim(recovered)["other_addresses"] and claim(remaining).get("rivals"), "the nodes see each other")
    wait_until(lambda: "foreign_member" in remaining.ask("GET", "/v1/status").body.decode(), "the old node raises an alarm")
    for endpoints in ([remaining], [recovered], cluster.nodes):
        out = doctor(cluster, *endpoints)
        for advice in ("start more voters", "stop the node at", "start it if"):
            assert advice not in out
        new, old = label_of(recovered, out), label_of(remaining, out)
        assert line_of(new, out).startswith(f"{new}: serves; nodes {recovered.node_id}; leader {recovered.node_id};")
        assert line_of(old, out).startswith(f"{old}: has no majority")
        assert f"Stop all nodes of {old} ({names(remaining, down)})" in steps_to_keep(new, out)
        assert f"To keep {old}" not in out
    assert "start more" not in hraft(cluster, "-e", remaining.http_address, "status").stderr


def test_an_unrelated_cluster_at_the_address_of_a_member(cluster):
    """The member has lost its directory, and was started without --join."""
    wiped, *others = start_three(cluster)
    wiped.kill()
    wiped.directory.rename(f"{wiped.directory}.lost")
    wiped.join, wiped.options = [], ()
    for node in others:
        node.kill()
    assert 200 == wiped.start().set("a", "new").status
    # After a restart with data, the node keeps serving however soon the others dial it.
    wiped.terminate()
    wiped.start().wait_until_started()
    for node in others:
        node.start()
    cluster.leader(among=others)
    wait_until(lambda: claim(others[0])["other_addresses"], "the members see the other cluster")
    out = doctor(cluster, others[0])
    assert f": serves; nodes {names(*others)};" in line_of(label_of(others[0], out), out)
    assert f": serves; nodes {wiped.node_id};" in line_of(label_of(wiped, out), out)
    assert "#a-first-node-without-its-data" in out
    assert "correct --join or the endpoints" in out

    steps = steps_to_keep(label_of(others[0], out), out)
    wiped.terminate()
    [command] = re.findall(r"`hraft (-e .*? members replace .*?)`", steps)
    assert 0 == hraft(cluster, *shlex.split(command)).returncode
    start_empty(wiped, steps)
    wiped.wait_for_value("a", "old")


@pytest.mark.parametrize("is_related", [True, False])
def test_only_a_related_cluster_gets_the_credentials(cluster, is_related):
    """Both clusters accept the token, so doctor can read the revision of the other one exactly if it sends the token."""
    assert 0 == hraft(cluster, "users", "add", "users", "root", "--role", "admin", "--no-password").returncode
    token_file = cluster.folder / "token"
    token_file.touch(0o600)
    token_file.write_text(hraft(cluster, "users", "token", "users", "root").stdout.split()[-1])
    options = ("--auth", f"file:{cluster.folder / 'users'}")
    own, other = cluster.node(*options), cluster.node(*options)
    own.start().wait_until_started().terminate()
    if is_related:
        assert 0 == hraft(cluster, "recover", own.directory, other.directory, "--raddr", other.raft_address).returncode
    own.join, own.options = [other], (*options, "--join-auth", str(token_file))
    own.start().wait_until_started()
    other.start().wait_until_started()
    wait_until(lambda: claim(own)["other_addresses"], "the node sees the other cluster")
    out = hraft(cluster, "-e", own.http_address, "--token-file", token_file, "doctor", "--quiet").stdout
    assert line_of("A", out) and line_of("B", out)
    assert is_related == ("revision unknown" not in out), out
