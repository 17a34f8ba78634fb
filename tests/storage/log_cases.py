"""What test_log.py shares with its slow tests in tests/slow/storage."""

from __future__ import annotations

import re
from unittest import TestCase

from hraft.raft.types import HardState, Save
from hraft.simulation.machine.disk import SimulatedDisk
from tests.storage.storage_samples import (
    durable,
    entries,
    entry,
    essence,
    recovered,
    save,
    snapshot,
)

SAVES: tuple[Save, ...] = (
    save(HardState(1, "n1"), entry(1, 1)),
    save(HardState(2, None)),
    save(HardState(2, "n1"), *entries(2, 5, 2)),
    save(HardState(2, "n1"), *entries(6, 9, 2)),
    save(HardState(3, None), *entries(4, 8, 3), truncate_from=4),
    save(HardState(4, "n3")),
    save(HardState(4, "n3"), *entries(9, 11, 4)),
)


def built(padding_bytes: int = 0, count: int = len(SAVES), given: tuple[Save, ...] = SAVES) -> SimulatedDisk:
    disk = SimulatedDisk()
    storage = durable(disk, 500, padding_bytes)
    storage.recover()
    for item in given[:count]:
        storage.save(item)
    # These tests show what the segments alone reveal.
    disk.remove("node/log-end.json")
    return disk


def segments(disk: SimulatedDisk) -> list[str]:
    return [path for path in disk.contents() if "/log/" in path]


def headers(data: bytes) -> list[int]:
    return [found.start() for found in re.finditer(rb'\{"batch"', data)]


class CutCase(TestCase):
    def setUp(self) -> None:
        self.files = built().contents()
        self.names = sorted(self.files)
        self.states = [essence(recovered(built(count=count))) for count in range(len(SAVES) + 1)]


class HoleCase(TestCase):
    def setUp(self) -> None:
        self.files = built().contents()
        self.name = sorted(self.files)[-1]
        self.data = self.files[self.name]
        self.before = essence(recovered(built(count=len(SAVES) - 1)))


COVERED_SAVES = (
    save(HardState(1, "n1"), entry(1, 1)),
    save(HardState(2, "n1"), *entries(2, 5, 2)),
    save(HardState(2, "n1"), *entries(6, 9, 2)),
    save(HardState(3, None), *entries(4, 8, 3), truncate_from=4),
    save(HardState(4, "n3")),
    save(HardState(4, "n3"), *entries(9, 11, 4)),
    save(HardState(5, "n2")),
)


def files_with(index: int, term: int, segment_bytes: int) -> dict[str, bytes]:
    """A log of these saves beside a snapshot."""
    disk = SimulatedDisk()
    storage = durable(disk, segment_bytes, 0)
    storage.recover()
    for item in COVERED_SAVES:
        storage.save(item)
    storage.write_snapshot(snapshot(index, term), [])
    return disk.contents()
