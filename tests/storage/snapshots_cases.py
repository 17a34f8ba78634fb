"""What test_snapshots.py shares with its slow tests in tests/slow/storage."""

from __future__ import annotations

from hraft.raft.types import HardState
from hraft.simulation.machine.disk import SimulatedDisk
from tests.storage.storage_samples import (
    durable,
    entries,
    lines,
    save,
    snapshot,
)

NEWER = "node/snapshots/00000000000000000008-00000000000000000001.jsonl"


def built(*indexes: int, compact: bool = False) -> dict[str, bytes]:
    """A log of twelve entries with snapshots; compacted up to the newest."""
    disk = SimulatedDisk()
    storage = durable(disk, segment_bytes=1, padding_bytes=0)
    storage.recover()
    for index in range(1, 13):
        storage.save(save(HardState(1, "n1"), *entries(index, index, 1)))
    for index in indexes:
        storage.write_snapshot(snapshot(index, 1), lines(index))
    if compact:
        storage.compact(indexes[-1] + 1)
    return disk.contents()
