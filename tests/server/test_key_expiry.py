"""Keys with a time to live in simulated clusters: they keep their elapsed time, at a cost that their number does not change."""

import pytest

from hraft.errors import LeaseNotFound, OutcomeUnknown
from hraft.kv.commands import Delete, Put, Transaction, encode_command
from hraft.kv.results import decode_result, encode_result
from hraft.limits import StoreLimits
from hraft.node.interface import SnapshotPolicy, Timing
from hraft.server.key_expiry import LONGEST_INTERVAL_SECONDS, SHORTEST_INTERVAL_SECONDS
from hraft.simulation.cluster import Cluster, PendingResult

pytestmark = pytest.mark.integration

TIMING = Timing(tick_seconds=0.02, heartbeat_interval_ticks=5, election_timeout_ticks=25)
#: A commit, and the delivery of its messages.
SOON_SECONDS = 0.05


@pytest.fixture
def cluster():
    made = Cluster(
        1,
        3,
        timing=TIMING,
        snapshot_policy=SnapshotPolicy(entries_count=5),
        store_limits=StoreLimits(lease_slice_keys_count=10),
        encode_result=encode_result,
        decode_result=decode_result,
    )
    yield made
    made.close()


def put(cluster, ttl_seconds, *keys):
    """Put keys in one transaction, and return the lease of the first."""
    puts = tuple(Put(key, b"", ttl_seconds=ttl_seconds) for key in keys or (b"k",))
    return cluster.propose(encode_command(Transaction(then=puts))).results[0].record.lease


def lifetime_seconds(cluster, ttl_seconds, disturb=lambda: None, interval_seconds=1000.0):
    """Put a key, and return how long it lives while `disturb` is called at this interval."""
    began_at = disturbed_at = cluster.now
    put(cluster, ttl_seconds)
    while cluster.state_machine(cluster.leader()).count() and cluster.now < began_at + 10 * ttl_seconds:
        cluster.advance(0.02)
        if cluster.now > disturbed_at + interval_seconds:
            disturb()
            disturbed_at = cluster.now
    return cluster.now - began_at


def ask(cluster, node, what, lease):
    leases = cluster._node(node).running.leases
    asked = PendingResult(cluster._in_process(node, lambda: getattr(leases, what)(lease), OutcomeUnknown("crashed")))
    cluster.wait_for(asked)
    return asked.result()


def entries_count(cluster, seconds):
    before = cluster._world.commit_index
    cluster.advance(seconds)
    return cluster._world.commit_index - before


def test_a_key_ends_on_time(cluster):
    """Also after a long time without such keys, in which the time of the store stood still."""
    for _ in range(2):
        assert 30 <= lifetime_seconds(cluster, 30) <= 30 + SHORTEST_INTERVAL_SECONDS + SOON_SECONDS
        cluster.advance(100.0)


def test_the_remaining_time_of_a_distant_deadline_is_exact(cluster):
    lease = put(cluster, 86_400)
    cluster.advance(5.0)
    assert pytest.approx(86_395, abs=1) == ask(cluster, cluster.leader(), "times", lease).remaining_seconds


@pytest.mark.parametrize("interval_seconds", [0.7, 4.0])
def test_elapsed_time_survives_changes_of_the_leader(cluster, interval_seconds):
    """Each new leader continues from the last time that it has applied."""
    assert 8 <= lifetime_seconds(cluster, 8, cluster.transfer, interval_seconds) <= 8 + 2 * LONGEST_INTERVAL_SECONDS


def test_elapsed_time_survives_restarts_from_snapshots(cluster):
    """Each restart of all nodes loses the election, and the time since the last entry."""

    def restart():
        for node in cluster.node_ids:
            cluster.crash(node, power=True)
        cluster.restart(*cluster.node_ids)
        cluster.settle()

    assert 60 <= lifetime_seconds(cluster, 60, restart, 25.0) <= 60 + 2 * (LONGEST_INTERVAL_SECONDS + 1.5)


def test_a_follower_that_gets_the_time_late_ends_no_key_early(cluster):
    """It counts from the arrival of the last time, which may be long after its leader has read it."""
    leader, (late, _) = cluster.leader(), cluster.followers()
    cluster.pause(late)

    def hand_over():
        if cluster.leader() == leader:
            cluster.resume(late)
            cluster.settle()
            cluster.transfer(late)

    assert 12 <= lifetime_seconds(cluster, 12, hand_over, 7.0) <= 12 + LONGEST_INTERVAL_SECONDS + 0.5


def test_keeping_the_time_costs_the_same_for_any_number_of_keys(cluster):
    """And nothing without them."""
    assert 0 == entries_count(cluster, 20.0)
    put(cluster, 1000)
    cluster.advance(1.0)
    assert 10 == entries_count(cluster, 10 * LONGEST_INTERVAL_SECONDS)
    cluster.propose(encode_command(Delete(b"k")))
    assert 0 == entries_count(cluster, 20.0)
    before, began_at = cluster._world.commit_index, cluster.now
    for number in range(200):
        put(cluster, 1000 + number, b"%d" % number)
    assert cluster._world.commit_index - before <= 200 + 1 + (cluster.now - began_at) / SHORTEST_INTERVAL_SECONDS
    cluster.advance(1.0)
    assert 10 == entries_count(cluster, 10 * LONGEST_INTERVAL_SECONDS)


def test_many_keys_expire_together(cluster):
    """One entry follows the other without a pause, each with as many as a turn can apply."""
    cluster.pause(cluster.followers()[0])
    waiting = [
        cluster.submit(encode_command(Transaction(then=(Put(b"%d" % number, b"", ttl_seconds=3),)))) for number in range(200)
    ]
    cluster.until(lambda: all(each.is_done for each in waiting), "all are written")
    cluster.advance(3.0 + 20 * SOON_SECONDS)
    assert 0 == cluster.state_machine(cluster.leader()).count()


def test_the_lease_of_such_a_key_works_like_others(cluster):
    """Any node shows its time, and a renewal counts for the next leader, too."""
    lease, follower = put(cluster, 10), cluster.followers()[0]
    cluster.advance(6.0)
    assert 4.0 == pytest.approx(ask(cluster, follower, "times", lease).remaining_seconds, abs=2 * SOON_SECONDS)
    assert 10 == ask(cluster, follower, "keep_alive", lease).remaining_seconds
    cluster.crash(cluster.leader())
    cluster.advance(9.5)
    assert 0.4 < ask(cluster, follower, "times", lease).remaining_seconds < 2.0
    cluster.advance(2.0)
    with pytest.raises(LeaseNotFound):
        ask(cluster, follower, "keep_alive", lease)
