"""The size of snapshot chunks follows the link."""

import pytest
from twisted.internet.task import Clock

from hraft.node.interface import SnapshotPolicy
from hraft.peers.interface import SNAPSHOT_CHUNK_BYTES, SNAPSHOT_LARGE_CHUNK_BYTES, SnapshotChunkResponse
from hraft.raft.types import Configuration, Snapshot
from tests.support.snapshot_senders import sender_of

TOTAL_BYTES = 40 * 1024 * 1024


def transfer(round_trip_seconds, *megabits, accepted_bytes=SNAPSHOT_LARGE_CHUNK_BYTES, **options):
    """Return the duration of a transfer, and the sizes of its chunks. Each rate in `megabits` applies to a part of the file."""
    clock, sizes = Clock(), []
    sender, sent = sender_of(Snapshot(9, 1, Configuration()), TOTAL_BYTES, [round_trip_seconds, 1.0], clock=clock, **options)
    sender.start("far", 1)
    while (chunk := sent.pop().message).data:
        assert sum(sizes) == chunk.offset
        sizes.append(len(chunk.data))
        rate = megabits[len(megabits) * chunk.offset // TOTAL_BYTES]
        clock.advance(round_trip_seconds + 8 * sizes[-1] / (rate * 1e6))
        sender.receive("far", SnapshotChunkResponse(1, 9, sum(sizes), chunk_bytes=accepted_bytes))
    assert TOTAL_BYTES == sum(sizes)
    return clock.seconds(), sizes


def test_a_distant_follower_gets_larger_chunks_up_to_the_size_that_it_accepts():
    seconds, sizes = transfer(0.1, 1000)
    limited_seconds, limited_sizes = transfer(0.1, 1000, accepted_bytes=SNAPSHOT_CHUNK_BYTES)
    assert SNAPSHOT_LARGE_CHUNK_BYTES == max(sizes)
    assert SNAPSHOT_CHUNK_BYTES == max(limited_sizes)
    assert limited_seconds > 5 * seconds


@pytest.mark.parametrize(("round_trip_seconds", "megabits"), [(0.1, 0.1), (0.1, 20), (0.0005, 1000)])
def test_chunks_do_not_grow_if_the_bandwidth_is_the_limit(round_trip_seconds, megabits):
    assert {SNAPSHOT_CHUNK_BYTES} == set(transfer(round_trip_seconds, megabits)[1])


def test_chunks_shrink_if_the_link_becomes_narrow():
    assert SNAPSHOT_CHUNK_BYTES == transfer(0.1, 1000, 5)[1][-2]


def test_a_smaller_size_in_the_policy_is_kept():
    assert 100_000 == max(transfer(0.1, 1000, snapshot_policy=SnapshotPolicy(chunk_bytes=100_000))[1])
