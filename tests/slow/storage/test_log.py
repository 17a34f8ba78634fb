"""The slow tests that belong to tests/storage/test_log.py."""

from __future__ import annotations

import re
from unittest import TestCase

import pytest

from hraft.errors import LogCorrupted
from hraft.raft.codec import new_entry
from hraft.raft.types import EntryKind, HardState, Save
from hraft.storage.log import encode_batch
from hraft.storage.storage import Recovered
from tests.storage.log_cases import COVERED_SAVES, CutCase, HoleCase, built, files_with, headers, segments
from tests.storage.storage_samples import (
    check_shape,
    disk_with,
    durable,
    entries,
    entry,
    essence,
    recovered,
    save,
)

#: Enough for a flip of every bit: two segments, two batches in each, a vote and a truncation.
FEW_SAVES: tuple[Save, ...] = (
    save(HardState(1, "n1"), *entries(1, 3, 1)),
    save(HardState(2, None), entry(2, 2), truncate_from=2),
    save(HardState(3, "n1")),
    save(HardState(3, "n1"), entry(3, 3)),
)


class CutTests(CutCase):
    @pytest.mark.scenario("D7")
    def test_a_cut_in_an_earlier_segment_is_corruption(self) -> None:
        """A segment that is cut short while a later one exists was whole once: refused, and nothing is changed."""
        for position, name in enumerate(self.names[:-1]):
            for cut in range(len(self.files[name])):
                files = {**self.files, name: self.files[name][:cut]}
                disk = disk_with(files)
                with self.assertRaises(LogCorrupted, msg=f"segment {position}, cut at {cut}"):
                    recovered(disk)
                self.assertEqual(files, disk.contents())


class FlipTests(TestCase):
    def outcome(self, found: Recovered, whole: object, without_last: object) -> str:
        self.assertEqual(1, len(found.notes))
        if essence(found) == whole:
            return "padding"
        self.assertEqual(without_last, essence(found))
        return "last dropped"

    @pytest.mark.scenario("D8", "D9")
    def test_a_flipped_bit_is_never_unnoticed(self) -> None:
        """A flipped bit before the last save is refused. One in the last save is refused, or reported as a torn write."""
        files = built(padding_bytes=20, given=FEW_SAVES).contents()
        self.assertEqual(2, len(files))
        last = sorted(files)[-1]
        last_start = headers(files[last])[-1]
        whole, without_last = (essence(recovered(built(given=given))) for given in (FEW_SAVES, FEW_SAVES[:-1]))
        last_end = len(files[last].rstrip(b"\n")) + 1
        outcomes: dict[str, int] = {}
        for name, data in files.items():
            for bit in range(len(data) * 8):
                flipped = bytearray(data)
                flipped[bit // 8] ^= 1 << bit % 8
                in_last = name == last and bit // 8 >= last_start
                try:
                    found = recovered(disk_with({**files, name: bytes(flipped)}))
                except LogCorrupted:
                    outcome = "refused"
                else:
                    outcome = self.outcome(found, whole, without_last)
                    self.assertTrue(in_last, f"{name}, byte {bit // 8}: {outcome}")
                    self.assertEqual(bit // 8 >= last_end, outcome == "padding", f"byte {bit // 8}")
                outcomes[outcome] = outcomes.get(outcome, 0) + 1
        self.assertEqual({"refused", "last dropped", "padding"}, set(outcomes))


class HoleTests(HoleCase):
    @pytest.mark.scenario("D5", "D7")
    def test_a_command_cannot_look_like_a_header(self) -> None:
        """Nothing that a client writes can make a torn tail look like corruption, or like a batch."""
        fake = encode_batch(99, HardState(9, "evil"), None, ())[:-1]
        escaped = b'"' + fake.replace(b"\\", b"\\\\").replace(b'"', b'\\"') + b'"'
        for command in (fake, escaped, b"[" + fake + b"]", b'{"value":' + fake + b"}"):
            disk = built()
            storage = durable(disk, 10_000, 0)
            storage.recover()
            given = (new_entry(index, 5, EntryKind.COMMAND, command) for index in (12, 13))
            storage.save(save(HardState(5, "n1"), *given))
            name = segments(disk)[-1]
            data = disk.contents()[name]
            start = len(built().contents()[name])
            for cut in range(start + 1, len(data)):
                for torn in (data[:cut], data[:start] + b"\n" * (cut - start) + data[cut:]):
                    if torn[start:].strip(b"\n"):
                        found = recovered(disk_with({**disk.contents(), name: torn}))
                        self.assertEqual((HardState(4, "n3"), 11), essence(found)[::3], f"{command!r} cut at {cut}")
                        self.assertEqual(1, len(found.notes))


@pytest.mark.scenario("D8")
@pytest.mark.parametrize("segment_bytes", [1, 400])
@pytest.mark.parametrize(("index", "term"), [(3, 2), (5, 3), (8, 3)])
def test_damage_that_a_snapshot_covers_loses_nothing(index: int, term: int, segment_bytes: int) -> None:
    """A segment may be damaged if a later one continues the snapshot. Otherwise a start is refused, or finds what was there."""
    files = files_with(index, term, segment_bytes)
    whole = essence(recovered(disk_with(files)))
    for name, data in files.items():
        if "/log/" not in name:
            continue
        is_covered = any(int(later[-26:-6]) <= index + 1 for later in files if "/log/" in later and later > name)
        batches = [(found.start(), int(found[1])) for found in re.finditer(rb'\{"batch":(\d+)', data)]
        for position in range(0, len(data), 5):
            number = max(number for start, number in batches if start <= position)
            damaged = bytearray(data)
            damaged[position] ^= 1 << position % 8
            where = f"{name}, byte {position}, batch {number}"
            disk = disk_with({**files, name: bytes(damaged)})
            try:
                found = recovered(disk)
            except LogCorrupted:
                assert not is_covered, where
                continue
            check_shape(found)
            assert found.notes, where
            if number < len(COVERED_SAVES):
                assert whole == essence(found), where
