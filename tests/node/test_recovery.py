"""What a restarted node may show: old values, but never fewer keys than before."""

import pytest

from hraft.node.recovery import COMMIT_NOTE_SECONDS
from hraft.raft.types import ORIGIN
from tests.support.node_clusters import EAGER, TIMING, Cluster, Member, Outcome


def restart_alone(cluster: Cluster, member: Member) -> None:
    """Kill all nodes, and start one of them, which finds no majority."""
    for running in cluster.running():
        running.crash()
    member.start()


@pytest.mark.parametrize("policy", [{}, {"snapshot_policy": EAGER}])
def test_old_values_without_a_quorum(policy: dict[str, object]) -> None:
    """After a restart a node applies its log as far as it noted that it is committed, and serves it without a leader."""
    cluster = Cluster(**policy).bootstrap(3)  # type: ignore[arg-type]
    cluster.write_many(45)
    cluster.write("last", "1")
    cluster.run(2 * COMMIT_NOTE_SECONDS)
    [follower, _] = cluster.followers()
    restart_alone(cluster, follower)
    assert not follower.service.has_caught_up
    cluster.run(1.0)
    assert (True, "44", "1") == (follower.service.has_caught_up, follower.get("k44"), follower.get("last"))
    assert follower.service.leader() is None


def test_what_may_not_be_committed_needs_a_leader() -> None:
    """Entries after the noted one may have been applied before the restart or never: a node without a leader cannot tell."""
    cluster = Cluster().bootstrap(3)
    cluster.write("a", "1")
    follower, other = cluster.followers()
    follower.storage.note_commit(ORIGIN)
    restart_alone(cluster, follower)
    cluster.run(10.0)
    assert (False, None) == (follower.service.has_caught_up, follower.get("a"))
    other.start()
    cluster.settle()
    cluster.run(TIMING.tick_seconds)
    assert (True, "1") == (follower.service.has_caught_up, follower.get("a"))


def test_a_note_of_another_log_counts_for_nothing() -> None:
    """The log was copied back, or a later leader replaced its end: only the same entry in the same term is the noted one."""
    cluster = Cluster().bootstrap(3)
    cluster.write("a", "1")
    [follower, _] = cluster.followers()
    last = follower.service.status().last
    follower.storage.note_commit(type(last)(last.term + 1, last.index))
    restart_alone(cluster, follower)
    cluster.run(10.0)
    assert (0, False) == (follower.service.status().commit_index, follower.service.has_caught_up)


def test_a_new_node_has_caught_up_when_it_has_heard_from_a_leader() -> None:
    """Before that, a member that joins would answer that no key exists."""
    cluster = Cluster().bootstrap(3)
    cluster.write("a", "1")
    new = cluster.member("node3")
    new.start()
    cluster.run(1.0)
    assert not new.service.has_caught_up
    cluster.join(new)
    cluster.run_until(lambda: new.service.has_caught_up, "it has caught up")
    assert "1" == new.get("a")


def test_after_a_stop_of_all_nodes_each_of_them_can_be_read() -> None:
    """Just after a write. The last nodes may hold entries of elections that were never committed, which hide no key."""
    cluster = Cluster().bootstrap(3)
    cluster.write("a", "1")
    cluster.settle()
    for member in cluster.members.values():
        stopped = Outcome(member.service.stopService())
        cluster.run_until(lambda stopped=stopped: stopped.is_over, "stopped")
        cluster.run(1.0)
    for member in cluster.members.values():
        member.start()
        cluster.run(1.0)
        assert (True, "1", None) == (member.service.has_caught_up, member.get("a"), member.service.leader()), member.node_id
        member.crash()


def test_a_new_leader_shows_its_first_write() -> None:
    """What was written is there at once for the next `curl`, also when no heartbeat has been counted yet."""
    cluster = Cluster()
    cluster.member("node0").start(bootstrap=True)
    cluster.run_until(lambda: cluster.leader() is not None, "it leads")
    assert cluster.write("a", "1").error is None
    assert cluster.the_leader().service.has_caught_up
