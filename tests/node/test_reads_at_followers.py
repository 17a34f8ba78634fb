"""Reads at followers are quick and never stale, and followers receive commits without waiting for a tick."""

import pytest

from hraft.node.interface import ReadLevel
from hraft.peers.interface import ForwardReadIndex
from hraft.raft.types import AppendEntries, Role
from tests.support.node_clusters import TIMING, Cluster, Outcome

pytestmark = pytest.mark.scenario("R14")

ROUND_TRIP_SECONDS = 0.002


def read(member, key="k"):
    return Outcome(member.service.confirm_read(ReadLevel.LINEARIZABLE).addCallback(lambda _: member.get(key)))


def cluster_with_old_value(voters_count=3):
    cluster = Cluster().bootstrap(voters_count)
    cluster.write("k", "old")
    cluster.run(0.13)
    return cluster


def depose_unnoticed(cluster, *others):
    """Transfer the leadership to node2, and write a new value. node0 and `others` receive no more Raft messages."""
    old = cluster.members["node0"]
    old.service._runtime.node.transfer("node2")
    cluster.network.lets_pass = lambda envelope: envelope.to not in ("node0", *others)
    cluster.elect(other_than=old)
    assert cluster.write("k", "new").error is None
    assert Role.LEADER is old.role


def round_trips_of(cluster, deferred):
    began_at = cluster.clock.seconds()
    assert cluster.wait_for(deferred).error is None
    return round((cluster.clock.seconds() - began_at) / ROUND_TRIP_SECONDS, 1)


@pytest.mark.parametrize(("voters_count", "expected"), [(3, 1), (5, 2)])
def test_round_trips_of_a_read(voters_count, expected):
    cluster = cluster_with_old_value(voters_count)
    assert expected == round_trips_of(cluster, cluster.members["node1"].service.confirm_read(ReadLevel.LINEARIZABLE))


@pytest.mark.parametrize(
    "fields", [{}, {"term": 2}, {"last_log_index": 99}, {"term": 3, "last_log_index": 99}, {"term": 2, "last_log_index": 1}]
)
def test_a_request_that_proves_nothing_needs_a_round(fields):
    cluster = cluster_with_old_value()
    assert 2 == round_trips_of(cluster, cluster.members["node1"].transport.call("node0", ForwardReadIndex(**fields)))


def test_a_follower_that_has_rejected_the_log_does_not_confirm_the_leader():
    cluster = cluster_with_old_value()
    runtime = cluster.members["node1"].service._runtime
    runtime.node.state.contradicted_index = 2
    assert 2 == round_trips_of(cluster, runtime.forwarder.read_index())


def test_a_deposed_leader_and_its_last_follower_return_no_old_value():
    cluster = cluster_with_old_value(5)
    depose_unnoticed(cluster, "node1")
    cluster.network.partition(["node0", "node1"], ["node2", "node3", "node4"])
    cluster.network.lets_pass = lambda envelope: True
    reads = [read(cluster.members[name]) for name in ("node0", "node1")]
    cluster.run_until(lambda: all(each.is_over for each in reads), "the reads have ended")
    assert [None, None] == [each.value for each in reads]


def test_a_delayed_request_confirms_only_the_reads_that_began_before_it():
    cluster = cluster_with_old_value()
    old, follower = cluster.members["node0"], cluster.members["node1"]
    old_index = old.service.status().commit_index
    cluster.network.clog(("node1", "node0"))
    early = Outcome(follower.service.confirm_read(ReadLevel.LINEARIZABLE))
    cluster.run(ROUND_TRIP_SECONDS)
    depose_unnoticed(cluster)
    late_at_follower = read(follower)
    late_at_old_leader = read(old)
    cluster.network.unclog(("node1", "node0"))
    cluster.run_until(lambda: late_at_old_leader.is_over, "the read has ended")
    assert (old_index, "new", None) == (early.value, late_at_follower.value, late_at_old_leader.value)


def test_a_read_does_not_share_a_request_that_was_already_sent():
    cluster = cluster_with_old_value()
    follower = cluster.members["node1"]
    cluster.network.clog(("node0", "node1"))
    early = read(follower)
    cluster.run(ROUND_TRIP_SECONDS)
    cluster.write("k", "new")
    late = read(follower)
    cluster.network.unclog(("node0", "node1"))
    cluster.run(0.1)
    assert ("old", "new") == (early.value, late.value)


def test_a_read_after_a_lost_entry_does_not_wait_for_the_next_heartbeat():
    cluster = cluster_with_old_value()
    cluster.network.cut("node0", "node1")
    cluster.write("k", "new")
    cluster.run(ROUND_TRIP_SECONDS)
    cluster.network.heal()
    reading = read(cluster.members["node1"])
    cluster.run(2.1 * ROUND_TRIP_SECONDS)
    assert "new" == reading.value


def test_a_read_after_two_commits_in_one_tick_does_not_wait_for_the_next_tick():
    cluster = cluster_with_old_value()
    cluster.run_until(lambda: cluster.the_leader().service._runtime.node.state.leadership.ticks % 5 == 1, "a tick begins")
    cluster.write("k", "first")
    cluster.write("k", "second")
    cluster.run(ROUND_TRIP_SECONDS)
    follower = cluster.members["node1"]
    assert "first" == follower.get("k")
    reading = read(follower)
    cluster.run(1.1 * ROUND_TRIP_SECONDS)
    assert "second" == reading.value


def test_each_lone_commit_reaches_the_followers_at_once():
    cluster = cluster_with_old_value()
    for value in "abcde":
        cluster.write("k", value)
        cluster.run(0.6 * ROUND_TRIP_SECONDS)
        assert [value, value] == [follower.get("k") for follower in cluster.followers()]
        cluster.run(TIMING.tick_seconds)


def test_a_busy_leader_announces_one_commit_per_tick():
    cluster = cluster_with_old_value()
    sent = []
    cluster.network.lets_pass = lambda envelope: sent.append(envelope) or True
    ticks_count = 10
    end = cluster.clock.seconds() + ticks_count * TIMING.tick_seconds
    while cluster.clock.seconds() < end:
        cluster.write("k", "v")
    appends = [each.message for each in sent if each.to == "node1" and isinstance(each.message, AppendEntries)]
    heartbeats = [message for message in appends if not message.entries]
    assert len(appends) - len(heartbeats) > 3 * ticks_count
    assert len(heartbeats) <= ticks_count + 1 + ticks_count / TIMING.heartbeat_interval_ticks
