"""Storage that loses a save or accepts damaged files must be detected."""

from random import Random
from unittest import TestCase
from unittest.mock import patch

import pytest
from msgspec.structs import replace

from hraft.raft.codec import new_entry
from hraft.raft.types import Entry, EntryId, EntryKind, HardState, Install, Save, Snapshot
from hraft.simulation.checks.disk_check import ExpectedDisk, check_damaged_copies, check_torn_save
from hraft.simulation.machine.disk import SimulatedDisk
from hraft.simulation.machine.trace import Violation
from hraft.simulation.machine.world_config import draw_shape
from hraft.storage.storage import Recovered, Storage

pytestmark = pytest.mark.integration

SEEDS_COUNT = 60


def entry(index: int, term: int) -> Entry:
    return new_entry(index, term, EntryKind.COMMAND, b"1")


def written() -> SimulatedDisk:
    """Return a disk with a log of many batches in several segments."""
    disk = SimulatedDisk("d")
    storage = Storage(disk, "d", "c", segment_bytes=500, padding_bytes=0)
    storage.recover()
    for index in range(1, 25):
        storage.save(Save(index, HardState(1, "a"), entries=(new_entry(index, 1, EntryKind.COMMAND, b'"%080d"' % index),)))
    storage.close()
    return disk


class DamagedCopiesTests(TestCase):
    def setUp(self) -> None:
        self.disk = written()

    def check(self) -> None:
        for seed in range(SEEDS_COUNT):
            check_damaged_copies(self.disk, "c", Random(seed))

    def test_empty_disk_has_nothing_to_damage(self) -> None:
        """An empty disk has nothing to damage."""
        self.disk = SimulatedDisk("d")
        self.check()

    def test_damaged_copies_are_refused(self) -> None:
        """Flipped bits and missing files are refused, and the disk itself does not change."""
        before = self.disk.contents()
        self.check()
        self.assertEqual(before, self.disk.contents())

    def test_missing_checksum_is_detected(self) -> None:
        """Without checksums, a flipped bit changes the entries."""
        with patch("hraft.storage.log.crc32", return_value=0):
            self.disk = written()
            self.assertRaisesRegex(Violation, "damaged files are detected", self.check)

    def test_damage_treated_as_an_incomplete_save_is_detected(self) -> None:
        """If damage is treated as a torn tail, acknowledged entries are lost."""
        without_note = patch("hraft.storage.storage.missing_end", return_value="")
        with patch("hraft.storage.log.find_other_header", return_value=None), without_note:
            self.assertRaisesRegex(Violation, "damaged files are detected", self.check)

    def test_unreadable_disk_is_detected(self) -> None:
        """An undamaged log that cannot be read is an error, too."""
        path = next(path for path in self.disk.contents() if "/log/" in path)
        self.disk.put(path, b"junk")
        self.assertRaisesRegex(Violation, "a start can read the disk after a crash", self.check)


@pytest.mark.parametrize("make_disk", [written, lambda: SimulatedDisk("d")], ids=["written", "empty"])
def test_saves_after_a_torn_save_survive_and_the_original_disk_does_not_change(make_disk) -> None:
    disk = make_disk()
    before = disk.contents()
    for seed in range(SEEDS_COUNT):
        check_torn_save(disk, "c", draw_shape(seed), Random(seed))
    assert before == disk.contents()


@pytest.mark.parametrize("seed", range(8))
def test_a_torn_batch_that_is_not_removed_is_detected(seed: int) -> None:
    with patch("hraft.storage.storage.repair"), pytest.raises(Violation, match="later segments follow"):
        check_torn_save(written(), "c", draw_shape(seed), Random(seed))


class ExpectedDiskTests(TestCase):
    def setUp(self) -> None:
        self.expected = ExpectedDisk()
        self.expected.save(Save(0, HardState(2, "a"), entries=(entry(1, 1), entry(2, 1), entry(3, 2))))
        self.found = Recovered(HardState(2, "a"), entries=(entry(1, 1), entry(2, 1), entry(3, 2)))

    def test_recovery_must_find_what_was_saved(self) -> None:
        """Recovery must find exactly what was saved."""
        self.assertTrue(self.expected.matches(self.found))
        for wrong in (
            replace(self.found, hard_state=HardState(2, None)),
            replace(self.found, entries=self.found.entries[:2]),
            replace(self.found, entries=(*self.found.entries, entry(4, 2))),
            replace(self.found, entries=(entry(1, 1), entry(2, 1), entry(3, 1))),
            Recovered(),
        ):
            self.assertFalse(self.expected.matches(wrong), wrong)

    def test_interrupted_save_may_be_found(self) -> None:
        """An interrupted save may be found completely or not at all."""
        save = Save(1, HardState(5), truncate_from=3, entries=(entry(3, 5), entry(4, 5)))
        after = Recovered(HardState(5), entries=(entry(1, 1), entry(2, 1), entry(3, 5), entry(4, 5)))
        self.expected.pending = save
        for found, is_possible in (
            (self.found, True),
            (after, True),
            (replace(after, entries=after.entries[:3]), False),
            (replace(after, hard_state=HardState(2, "a")), False),
            (replace(self.found, hard_state=HardState(5)), False),
        ):
            self.assertEqual(is_possible, self.is_possible(found), found)

    def is_possible(self, found: Recovered) -> bool:
        try:
            self.expected.check(found)
        except Violation:
            return False
        return True

    def test_snapshot_replaces_the_log_or_keeps_its_end(self) -> None:
        """A snapshot within the log keeps the later entries. Otherwise it replaces the log."""
        for snapshot, found in (
            (Snapshot(2, 1, None), Recovered(HardState(2, "a"), Snapshot(2, 1, None), EntryId(1, 2), (entry(3, 2),))),  # type: ignore[arg-type]
            (Snapshot(9, 2, None), Recovered(HardState(2, "a"), Snapshot(9, 2, None), EntryId(2, 9))),  # type: ignore[arg-type]
            (Snapshot(9, 4, None), Recovered(HardState(4), Snapshot(9, 4, None), EntryId(4, 9))),  # type: ignore[arg-type]
            (Snapshot(3, 4, None), Recovered(HardState(4), Snapshot(3, 4, None), EntryId(4, 3))),  # type: ignore[arg-type]
        ):
            expected = self.expected.copy()
            expected.save(Save(1, HardState(2, "a"), install=Install(snapshot, keep_suffix=True)))
            self.assertTrue(expected.matches(found), (expected, found))
            self.assertFalse(self.expected.matches(Recovered()))
