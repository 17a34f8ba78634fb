"""The slow tests that belong to tests/storage/test_snapshots.py."""

from __future__ import annotations

from unittest import TestCase

import pytest

from hraft.errors import FormatUnknown, LogCorrupted
from tests.storage.snapshots_cases import NEWER, built
from tests.storage.storage_samples import (
    disk_with,
    essence,
    recovered,
    snapshot,
)


class FlipTests(TestCase):
    def outcomes(self, files: dict[str, bytes], name: str) -> dict[str, int]:
        """Flip every bit of one file; count what a start makes of it."""
        counts: dict[str, int] = {}
        for bit in range(len(files[name]) * 8):
            flipped = bytearray(files[name])
            flipped[bit // 8] ^= 1 << bit % 8
            disk = disk_with({**files, name: bytes(flipped)})
            try:
                found = recovered(disk)
            except (LogCorrupted, FormatUnknown) as error:
                outcome = type(error).__name__
            else:
                outcome = f"snapshot {found.snapshot.index if found.snapshot else 0}, {len(found.notes)} notes"
                self.assertEqual(12, essence(found)[3])
                self.assertEqual(bytes(flipped), disk.contents().get(f"{name}.damaged", flipped))
            counts[outcome] = counts.get(outcome, 0) + 1
        return counts

    @pytest.mark.scenario("D8", "S1")
    def test_a_damaged_newest_snapshot_gives_way_to_the_previous_one(self) -> None:
        """A damaged newest snapshot gives way to the one before it, since the log reaches back to that; the start says so."""
        counts = self.outcomes(built(4, 8), NEWER)
        self.assertEqual({"snapshot 4, 1 notes", "FormatUnknown"}, set(counts))
        self.assertLess(counts["FormatUnknown"], 8)

    @pytest.mark.scenario("D8", "S1", "S3")
    def test_damage_is_refused_if_the_log_is_compacted(self) -> None:
        """When the log does not reach back, damage is refused, even though an older snapshot is there."""
        self.assertEqual({"LogCorrupted", "FormatUnknown"}, set(self.outcomes(built(4, 8, compact=True), NEWER)))

    @pytest.mark.scenario("D8", "S1")
    def test_a_whole_log_needs_no_snapshot(self) -> None:
        """A whole log needs no snapshot at all."""
        self.assertEqual({"snapshot 0, 1 notes", "FormatUnknown"}, set(self.outcomes(built(8), NEWER)))


class ChoiceTests(TestCase):
    @pytest.mark.scenario("S1", "D4")
    def test_an_incomplete_snapshot_is_never_used(self) -> None:
        """A part of a file under a snapshot's name, empty ones too, is never chosen."""
        files = built(4, 8)
        for cut in range(len(files[NEWER])):
            disk = disk_with({**files, NEWER: files[NEWER][:cut]})
            found = recovered(disk)
            self.assertEqual((snapshot(4, 1), 1), (found.snapshot, len(found.notes)), f"cut at {cut}")
            self.assertIn("the log contains all entries since", found.notes[0])
            # Told of once: it is out of the way now.
            self.assertEqual((snapshot(4, 1), ()), (recovered(disk).snapshot, recovered(disk).notes))
