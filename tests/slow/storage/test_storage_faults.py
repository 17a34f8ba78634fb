"""The slow tests that belong to tests/storage/test_storage_faults.py."""

from __future__ import annotations

import errno
from collections.abc import Callable
from functools import partial
from unittest import TestCase

import pytest

from hraft.errors import StorageFailed, StorageFull
from hraft.simulation.machine.disk import SimulatedDisk
from hraft.storage.storage import Storage
from tests.storage.storage_samples import (
    STORY,
    FaultAt,
    Step,
    best_luck,
    durable,
    entry,
    essence,
    expected,
    possible,
    recovered,
    saves,
    snapshot,
    takes_snapshot,
    worst_luck,
)


def sweep(problem: int, lasts: bool, reads_too: bool) -> list[str]:
    """Run the steps of `STORY` once for each disk operation, which fails with this errno. Return the failed operations."""
    happened: list[str] = []
    number = 1
    while True:
        fault = FaultAt(number, problem, lasts, reads_too)
        disk = SimulatedDisk(fault=fault)
        storage = durable(disk)
        count = 0
        try:
            repeat_when_full(disk, 0, storage.recover)
            for count, step in enumerate(STORY):
                repeat_when_full(disk, count, partial(step, storage))
        except StorageFailed:
            stays_failed(storage)
            disk.fault = None
            for choose in (worst_luck, best_luck):
                assert essence(recovered(disk.after_crash(choose))) in possible(count), (number, fault.happened)
        else:
            disk.fault = None
            assert essence(recovered(disk.after_crash(worst_luck))) == expected(len(STORY)), (number, fault.happened)
        if not fault.happened:
            return happened
        happened += fault.happened[:1]
        number += 1


def repeat_when_full(disk: SimulatedDisk, count: int, call: Callable[[], object]) -> None:
    """What the service does: try the very same again once there is room."""
    try:
        call()
    except StorageFull:
        assert isinstance(disk.fault, FaultAt) and disk.fault.problem in (errno.ENOSPC, errno.EDQUOT), (
            "no room was not the problem"
        )
        disk.fault = None
        for choose in (worst_luck, best_luck):
            assert essence(recovered(disk.after_crash(choose))) in possible(count), count
        call()


def stays_failed(storage: Storage) -> None:
    """After a failure nothing is tried any more, not even what would work."""
    calls: list[Step] = [
        lambda storage: storage.recover(),
        saves(entry(99, 9), term=9),
        takes_snapshot(9, 9),
        lambda storage: storage.open_snapshot(),
        lambda storage: storage.receive_snapshot(snapshot(9, 9)),
        lambda storage: storage.read_snapshot(snapshot(9, 9)).__enter__(),
    ]
    for call in calls:
        try:
            call(storage)
        except (StorageFailed, ValueError):
            continue
        raise AssertionError("a failed storage went on")
    storage.close()


class SweepTests(TestCase):
    @pytest.mark.scenario("D3", "D4")
    def test_an_operation_that_found_no_room_can_be_repeated(self) -> None:
        """A disk that is full for one operation costs nothing but a repetition, unless it was an fsync that failed."""
        happened = sweep(errno.ENOSPC, lasts=False, reads_too=False)
        self.assertGreater(len(happened), 100)

    @pytest.mark.scenario("D3", "D4")
    def test_a_full_disk_loses_nothing(self) -> None:
        """A disk that is full from some operation on, the tidying up included, loses nothing."""
        self.assertGreater(len(sweep(errno.EDQUOT, lasts=True, reads_too=False)), 50)

    @pytest.mark.scenario("D1", "D2")
    def test_an_io_error_stops_the_storage(self) -> None:
        """After an I/O error at any operation, reads too, the storage refuses all; a start finds what was acknowledged."""
        happened = sweep(errno.EIO, lasts=False, reads_too=True)
        self.assertGreater(len(happened), 100)
        operations = {text.split()[0] for text in happened}
        self.assertLessEqual({"fdatasync", "fsync_directory", "rename", "remove", "write", "read"}, operations)
