"""On a link with little bandwidth, data crosses about once, and a message that takes long is no reason for an election."""

import pytest

from hraft.node.interface import SnapshotPolicy
from hraft.raft.types import Role
from hraft.simulation.machine.network import links_between
from tests.support.node_clusters import ELECTION_TIMEOUT_SECONDS, Cluster, Member, Outcome, set_command

pytestmark = pytest.mark.integration

MEGABIT_BYTES = 125_000
LARGE_VALUE = "v" * 100_000
SNAPSHOTS = SnapshotPolicy(entries_count=20, kept_entries_count=2)
NO_SNAPSHOTS = SnapshotPolicy()
WAYS = pytest.mark.parametrize("policy", [SNAPSHOTS, NO_SNAPSHOTS], ids=["snapshot", "log"])


def narrow(cluster: Cluster, far: Member, megabits: float) -> None:
    others = [node_id for node_id in cluster.members if node_id != far.node_id]
    cluster.network.narrow(links_between([far.node_id], others), megabits * MEGABIT_BYTES)


def write_large(cluster: Cluster, count: int) -> int:
    """Write so many large values and some small ones, and return the size of the large ones."""
    for number in range(count):
        assert cluster.write(f"large{number}", LARGE_VALUE).error is None
    cluster.write_many(SNAPSHOTS.entries_count)
    cluster.run(0.1)
    return count * len(LARGE_VALUE)


def needed_bytes(cluster: Cluster, values_bytes: int) -> int:
    """Return what a member has to receive: a snapshot, which is larger than the values in it, or else the values."""
    leader = cluster.the_leader()
    if leader.service.status().first_index == 1:
        return values_bytes
    return leader.storage.open_snapshot().size_bytes


def catch_up(cluster: Cluster, far: Member, size_bytes: int) -> None:
    """Make small writes until `far` has what was written before. Fail as soon as the link has carried too much."""
    leader = cluster.the_leader()
    before = leader.service.status()
    while far.service.status().applied_index < before.commit_index:
        Outcome(leader.service.propose(set_command("busy", "v")))
        cluster.run(0.2)
        assert cluster.network.crossed_bytes <= 1.5 * size_bytes
        assert (Role.LEADER, before.term) == (leader.role, leader.service.status().term)
    assert cluster.network.crossed_bytes >= size_bytes


@WAYS
@pytest.mark.scenario("S18")
@pytest.mark.parametrize("megabits", [1, 3])
def test_a_node_joins_while_writes_go_on(policy: SnapshotPolicy, megabits: int) -> None:
    cluster = Cluster(snapshot_policy=policy).bootstrap(1)
    values_bytes = write_large(cluster, 10)
    far = cluster.member("node1")
    far.start()
    size_bytes = needed_bytes(cluster, values_bytes)
    narrow(cluster, far, megabits)
    cluster.join(far)
    catch_up(cluster, far, size_bytes)
    cluster.run_until(lambda: far.node_id in far.service.status().configuration.voters, "it is a voter")
    assert cluster.network.crossed_bytes <= 1.5 * size_bytes


@WAYS
def test_the_leader_stays_while_the_voter_that_it_needs_catches_up(policy: SnapshotPolicy) -> None:
    cluster = Cluster(snapshot_policy=policy).bootstrap(3)
    far, near = cluster.followers()
    far.crash()
    size_bytes = needed_bytes(cluster, write_large(cluster, 10))
    narrow(cluster, far, 1)
    far.start()
    near.crash()
    catch_up(cluster, far, size_bytes)


def test_entries_that_wait_for_a_narrow_link_are_not_compacted() -> None:
    """The window is full, and each message takes longer than an election timeout. A snapshot would repeat all the data."""
    cluster = Cluster(snapshot_policy=SNAPSHOTS).bootstrap(3)
    far = cluster.followers()[0]
    narrow(cluster, far, 3)
    writes = [Outcome(cluster.the_leader().service.propose(set_command(f"large{n}", LARGE_VALUE))) for n in range(15)]
    cluster.run(1.5 * ELECTION_TIMEOUT_SECONDS)
    for number in range(100):
        writes.append(cluster.write(f"small{number}", "v"))
    assert [None] * len(writes) == [write.error for write in writes]
    catch_up(cluster, far, 15 * len(LARGE_VALUE))


def test_large_writes_through_the_second_of_two_voters_cross_once_in_each_direction() -> None:
    cluster = Cluster().bootstrap(2)
    [far], term = cluster.followers(), cluster.the_leader().service.status().term
    narrow(cluster, far, 1)
    value = "v" * (2 * MEGABIT_BYTES)
    for number in range(2):
        assert cluster.wait_for(far.service.submit(set_command(f"large{number}", value))).error is None
    assert 1 <= cluster.network.crossed_bytes / (2 * 2 * len(value)) <= 1.5
    assert term == cluster.the_leader().service.status().term


def test_a_chunk_that_is_lost_with_its_receiver_is_repeated_at_once() -> None:
    cluster = Cluster(snapshot_policy=SNAPSHOTS).bootstrap(3)
    far = cluster.followers()[0]
    far.crash()
    size_bytes = needed_bytes(cluster, write_large(cluster, 3))
    narrow(cluster, far, 1)
    far.start()
    cluster.run(1.0)
    far.crash()
    far.start()
    cluster.run_until(cluster.is_settled, "the snapshot has arrived", 1.2 * size_bytes / MEGABIT_BYTES + 1.0)


def test_a_transfer_continues_when_its_leader_is_elected_again() -> None:
    cluster = Cluster(snapshot_policy=SNAPSHOTS).bootstrap(3)
    leader, (far, near) = cluster.the_leader(), cluster.followers()
    far.crash()
    size_bytes = needed_bytes(cluster, write_large(cluster, 10))
    narrow(cluster, far, 3)
    far.start()
    near.crash()
    cluster.run_until(lambda: cluster.network.crossed_bytes > 0.8 * size_bytes, "most of the snapshot has arrived")
    cluster.network.cut(far.node_id, leader.node_id)
    cluster.run_until(lambda: leader.role is not Role.LEADER, "the leader steps down")
    cluster.network.restore_links([(far.node_id, leader.node_id)])
    cluster.settle()
    assert cluster.network.crossed_bytes <= 1.5 * size_bytes


def test_a_leader_that_dies_within_a_message_is_replaced() -> None:
    cluster = Cluster().bootstrap(3)
    leader = cluster.the_leader()
    narrow(cluster, leader, 1)
    Outcome(leader.service.propose(set_command("large", 10 * LARGE_VALUE)))
    cluster.run(4 * ELECTION_TIMEOUT_SECONDS)
    assert leader is cluster.leader()
    leader.crash()
    cluster.run_until(lambda: cluster.leader() is not None, "another node leads", 3 * ELECTION_TIMEOUT_SECONDS)
