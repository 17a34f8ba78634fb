"""Real nodes whose operator deletes a damaged log, moves a directory, or puts back an earlier one."""

import json
import shutil
import subprocess
import sys

import pytest

from tests.support.processes import wait_until
from tests.system.faults.damages import check_refusal, contents

pytestmark = pytest.mark.integration


def command(*words):
    return subprocess.run([sys.executable, "-m", "hraft", *map(str, words)], capture_output=True, text=True, timeout=120)


def with_old_value(cluster):
    nodes = cluster.start(3, "--snapshot-entries", "100")
    for number in range(120):
        cluster.write(f"key{number}", "1")
    cluster.write("x", "old")
    for node in nodes:
        node.wait_for_value("x", "old")
        node.wait_for_log("took a snapshot")
    return nodes


def linearizable_value(node):
    return wait_until(lambda: (reply := node.ask("GET", "/v1/kv/x?raw")).status == 200 and reply.body, "a read succeeds")


@pytest.mark.scenario("D24")
def test_a_voter_whose_damaged_log_was_deleted_does_not_vote(cluster):
    first, second, third = with_old_value(cluster)
    third.terminate()
    cluster.write("x", "new")
    second.wait_for_value("x", "new")
    noted, last_index = second.directory / "log" / "commit.json", second.status()["last_index"]
    wait_until(lambda: json.loads(noted.read_bytes())["index"] >= last_index, "the write is noted")
    first.kill()
    second.kill()
    [segment] = second.directory.glob("log/*.jsonl")
    segment.write_bytes(segment.read_bytes().replace(b'"new"', b'"nex"'))
    check_refusal(second.start(), segment)
    segment.unlink()
    check_refusal(second.start(), segment)
    assert 78 == second.wait_for_exit()
    third.start()
    first.start().wait_until_started()
    third.wait_until_started()
    assert [b"new", b"new"] == [linearizable_value(node) for node in (first, third)]

    wait_until(lambda: not command("-e", first.http_address, "members", "replace", second.node_id).returncode, "replaced")
    shutil.rmtree(second.directory)
    assert b"new" == linearizable_value(second.start().wait_until_started())


@pytest.mark.scenario("D24")
def test_a_node_stops_when_its_directory_is_moved(cluster):
    [node] = cluster.start(1)
    cluster.write("x", "old")
    wait_until((node.directory / "log" / "commit.json").exists, "the write is noted")
    larger = shutil.copytree(node.directory, cluster.folder / "larger", ignore=shutil.ignore_patterns("*.writing"))
    node.directory.rename(cluster.folder / "smaller")
    node.directory.symlink_to(larger)
    assert 1 == node.wait_for_exit()
    assert f"`hraft log verify {node.directory}`" in node.log()
    assert b"old" == linearizable_value(node.start().wait_until_started())


@pytest.mark.scenario("D25")
def test_the_only_good_copy_is_kept_when_a_majority_has_gone_back_in_time(cluster):
    first, second, third = nodes = with_old_value(cluster)
    second.terminate()
    earlier = shutil.copytree(second.directory, cluster.folder / "earlier")
    second.start().wait_until_started()
    third.terminate()
    cluster.write("x", "new")
    first.wait_for_value("x", "new")
    second.kill()
    first.terminate()
    second.directory = earlier
    for node in (second, third):
        node.start()
    cluster.write("y", "1")
    assert b"old" == linearizable_value(third)

    first.start()
    for node in (first, cluster.leader([second, third])):
        [alarm] = wait_until(lambda node=node: node.status() and node.ask("GET", "/v1/status").json()["alarms"], "an alarm")
        assert ("state_differs", [first.node_id]) == (alarm["kind"], alarm["members"])
    for path in ("/key/x", "/v1/kv/x", "/v1/kv/x?level=stale", "/v1/watch", "/v1/snapshot", "/readyz"):
        assert 503 == first.ask("GET", path).status, path
    assert [503, 503] == [first.set("z", "1").status, first.ask("POST", "/v3/kv/range", {"key": "eA=="}).status]
    assert "may have the only copy" in command("-e", ",".join(node.http_address for node in nodes), "doctor").stdout

    # The leader takes a snapshot, which would replace the log.
    before = contents(first)
    for number in range(120):
        assert 200 == third.set(f"more{number}", "1").status
    late = {"log-end.json": b""}  # The node notes the end of its log in intervals, so the first note may come only now.
    assert before | late == contents(first) | late
    first.terminate()
    check_refusal(first.start(), first.directory / "contradicted.json")
    assert 1 == command("log", "verify", first.directory).returncode
    assert "x\tnew" in command("log", "replay", first.directory).stdout
    assert "Traceback" not in first.log()
