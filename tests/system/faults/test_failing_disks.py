"""Real nodes whose disk fails, or whose process is killed, during a system call."""

import http.client
import signal

import pytest

from tests.support.processes import ProcessCluster, wait_until
from tests.system.faults.points import FOLLOWER, LEADER, Point, check_last_words, strike
from tests.system.faults.requirements import needs_strace
from tests.system.faults.strace import EIO, ENOSPC, KILL, Injection, Strace, started_under
from tests.system.faults.writers import Writers, check_nothing_lost, settle

pytestmark = [pytest.mark.integration, needs_strace]


@pytest.mark.scenario("D1", "D2")
def test_a_disk_that_fails_ends_the_node(cluster: ProcessCluster) -> None:
    """A node stops when fdatasync or a write fails. The other nodes continue, and the node rejoins after a restart."""
    cluster.start(3)
    for number, point in enumerate(
        [
            Point(LEADER, Injection("fdatasync", EIO, "1")),
            Point(FOLLOWER, Injection("fdatasync", EIO, "2")),
            Point(LEADER, Injection("pwrite64", EIO, "3")),
            Point(FOLLOWER, Injection("pwrite64", EIO, "1")),
        ]
    ):
        assert strike(cluster, point, f"point{number}") > 0


@pytest.mark.scenario("D13")
def test_killed_in_the_middle_of_a_save(cluster: ProcessCluster) -> None:
    """A node is killed before or after the sync: acknowledged data is there after the restart, on this node as well."""
    cluster.start(3)
    for number, point in enumerate(
        [
            Point(LEADER, Injection("fdatasync", KILL, "1")),
            Point(FOLLOWER, Injection("fdatasync", KILL, "3")),
            Point(LEADER, Injection("pwrite64", KILL, "2")),
        ]
    ):
        assert strike(cluster, point, f"point{number}") > 0


@pytest.mark.scenario("D1", "L5")
def test_a_single_node_acknowledges_only_durable_writes(cluster: ProcessCluster) -> None:
    """With a single node, a write is acknowledged only after its sync, and acknowledged writes are there after a restart."""
    node = cluster.node().start().wait_until_started()
    acknowledged: dict[str, str] = {}
    injection = Injection("fdatasync", EIO, "4")
    with Strace(node, injection):
        for number in range(3):
            assert node.set(f"key{number}", "there").status == 200
            acknowledged[f"key{number}"] = "there"
        with pytest.raises((OSError, http.client.HTTPException)):
            node.set("key3", "unknown")
        assert node.wait_for_exit() == 1
    check_last_words(node, injection)
    node.start().wait_until_started()
    settle(cluster, "settled")
    check_nothing_lost([node], acknowledged)


@pytest.mark.scenario("D1", "O7")
def test_a_failed_disk_ends_a_node_that_cannot_write_its_log(cluster: ProcessCluster) -> None:
    """The log file is often on the same disk. The last message must not block the exit, or no supervisor restarts the node."""
    node = cluster.node()
    node.under = ("sh", "-c", 'exec "$@" >/dev/full 2>&1', "sh")
    node.start()
    wait_until(lambda: node.status().get("role") == "leader", "the node leads itself")
    with Strace(node, Injection("fdatasync", EIO)):
        with pytest.raises((OSError, http.client.HTTPException)):
            node.set("key", "unknown")
        assert node.wait_for_exit() == 1


@pytest.mark.scenario("D13")
@pytest.mark.parametrize(("call", "when"), [("fsync", 2), ("fdatasync", 1), ("pwrite64", 2)])
def test_killed_while_a_node_begins(cluster: ProcessCluster, call: str, when: int) -> None:
    """A node that is killed during its first writes either starts again or reports the problem in one line."""
    node = cluster.node()
    node.under = started_under(Injection(call, KILL, str(when)))
    node.start()
    assert node.wait_for_exit() == -signal.SIGKILL
    node.under = ()
    if node.comes_up():
        assert node.set("a", "1").status == 200
    else:
        assert node.wait_for_exit() > 0
        assert "its log is missing" in node.log_of_process()
        assert "Traceback" not in node.log()


@pytest.mark.scenario("D3")
@pytest.mark.parametrize("role", [LEADER, FOLLOWER])
def test_no_room_for_a_while(cluster: ProcessCluster, role: str) -> None:
    """The node logs the problem and acknowledges nothing while the others serve clients. It continues when writes work again."""
    cluster.start(3)
    node = cluster.leader() if role == LEADER else cluster.followers()[0]
    others = [other for other in cluster.nodes if other is not node]
    with Writers(cluster, "load") as writers, Strace(node, Injection("pwrite64", ENOSPC)):
        wait_until(lambda: "writes wait for free disk space" in node.log(), "the node says that its disk is full")
        if role == LEADER:
            cluster.leader(among=others)
        writers.wait_for(10, "writes are acknowledged by the others")
    wait_until(lambda: "the disk has free space again" in node.log(), "the node notices that there is room")
    settle(cluster, "settled")
    check_nothing_lost(cluster.nodes, writers.acknowledged)
    assert node.is_running() and "Traceback" not in node.log()
