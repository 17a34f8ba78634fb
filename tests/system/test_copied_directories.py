"""Copies of a data directory: the complete one is kept, and a rejected one has a way out that loses nothing."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.processes import PATIENT, Node, ProcessCluster, wait_until

pytestmark = pytest.mark.integration


def three_nodes(cluster: ProcessCluster) -> tuple[Node, Node]:
    """Return the leader, and the follower n2."""
    first = cluster.node("--id", "n0", *PATIENT).start().wait_until_started()
    cluster.node("--id", "n1", *PATIENT, join=[first]).start().wait_until_started()
    return first, cluster.node("--id", "n2", *PATIENT, join=[first]).start().wait_until_started()


def alarms(node: Node) -> list[str]:
    return [alarm["kind"] for alarm in node.ask("GET", "/v1/status").json()["alarms"]]


def copy_of(node: Node) -> Path:
    return Path(shutil.copytree(node.directory, node.directory.with_name("copy"), ignore=shutil.ignore_patterns("*.writing")))


@pytest.mark.scenario("D20", "M16")
def test_the_original_returns_after_a_copy_that_lacks_entries(cluster: ProcessCluster) -> None:
    """The copy was made while the node was running, so both count the same start."""
    leader, node = three_nodes(cluster)
    original, copy = node.directory, copy_of(node)
    cluster.write_all({f"k{number}": "1" for number in range(50)})
    last_index = leader.status()["last_index"]
    wait_until(lambda: leader.ask("GET", "/v1/cluster").json()["members"][2]["match_index"] >= last_index, "n2 has all entries")
    node.terminate()
    node.directory = copy
    node.start()
    wait_until(lambda: alarms(leader) == ["data_lost"], "the leader reports the copy")
    node.terminate()
    node.directory = original
    node.start().wait_until_started()
    cluster.write("after", "1")
    node.wait_for_value("after", "1")
    wait_until(lambda: not alarms(leader), "the alarm ends")


@pytest.mark.scenario("D20", "M16")
def test_a_disk_from_a_backup_is_replaced(cluster: ProcessCluster) -> None:
    """It would vote with its old log. Both commands that the message names work."""
    leader, node = three_nodes(cluster)
    node.terminate()
    backup = copy_of(node)
    node.start().wait_until_started()
    cluster.write("a", "1")
    node.wait_for_value("a", "1")
    node.kill()
    node.directory = backup
    for _ in range(2):
        assert node.start().wait_for_exit() == 78
        assert "`hraft members replace n2`" in node.log_of_process()
    assert "run `hraft members replace n2`, and start it with an empty one" in node.log().splitlines()[-1]
    recover = [sys.executable, "-m", "hraft", "recover", str(backup), str(cluster.folder / "recovered")]
    done = subprocess.run(recover, capture_output=True, text=True, timeout=120)
    assert done.returncode == 0, done.stderr
    wait_until(lambda: leader.ask("POST", "/v1/cluster/members/n2/replace", seconds=30).status == 200, "n2 is replaced")
    shutil.rmtree(backup)
    node.start().wait_until_started().wait_for_value("a", "1")
