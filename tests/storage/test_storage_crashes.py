"""The power fails at every operation on the file system in turn; nothing that was acknowledged may be lost."""

from unittest import TestCase

import pytest

from hraft.errors import LogCorrupted, StorageFailed
from hraft.raft.types import HardState
from hraft.simulation.machine.disk import PowerCut, SimulatedDisk
from hraft.storage.log import read_log
from tests.storage.storage_samples import (
    STORY,
    FaultAt,
    best_luck,
    check_shape,
    durable,
    entry,
    essence,
    expected,
    lucks,
    possible,
    recovered,
    save,
    worst_luck,
)

pytestmark = pytest.mark.integration


def run_until_power_cut(number: int) -> tuple[SimulatedDisk, int] | None:
    """Run the steps of `STORY`, and cut the power at the disk operation with this number.

    Return the disk and the number of acknowledged steps, which is -1 if the first recovery did not finish. Return None if all
    steps finished before the power cut.
    """
    disk = SimulatedDisk(fault=FaultAt(number))
    count = -1
    try:
        storage = durable(disk)
        storage.recover()
        count = 0
        for step in STORY:
            step(storage)
            count += 1
            storage.check_files()
        storage.close()
    except PowerCut:
        return disk, count
    return None


def cuts() -> list[tuple[int, SimulatedDisk, int]]:
    found = []
    number = 1
    while (cut := run_until_power_cut(number)) is not None:
        found.append((number, *cut))
        number += 1
    return found


class CrashTests(TestCase):
    """Crash tests in the style of the tool ALICE (D13): unsynced data is lost, kept, torn or reordered."""

    @classmethod
    def setUpClass(cls) -> None:
        cls.cuts = cuts()

    @pytest.mark.scenario("D1", "D11", "D13", "D14", "D18", "E10", "M5", "S1", "S2", "S4")
    def test_a_crash_at_any_operation_loses_nothing_acknowledged(self) -> None:
        """Wherever the power fails, a start finds all acknowledged steps, and of the one under way all or nothing."""
        self.assertGreater(len(self.cuts), 100)
        for number, disk, count in self.cuts:
            for luck, choose in enumerate(lucks(seeds=8)):
                found = recovered(disk.after_crash(choose))
                check_shape(found)
                self.assertIn(essence(found), possible(max(count, 0)), f"operation {number}, luck {luck}, step {count}")

    @pytest.mark.scenario("D13")
    def test_a_crash_leaves_no_damage_that_only_a_snapshot_makes_up_for(self) -> None:
        """A start would get past such damage, but it would warn about a sound disk, and depend on its newest snapshot."""
        for number, disk, _ in self.cuts:
            for luck, choose in enumerate(lucks(seeds=8)):
                crashed = disk.after_crash(choose)
                if any("/log/" in path for path in crashed.contents()):
                    found = read_log(crashed, "node/log", 0, covered_index=2**62)
                    self.assertEqual([], found.covered, f"operation {number}, luck {luck}")

    @pytest.mark.scenario("D13", "D5")
    def test_a_crash_during_a_start_loses_nothing(self) -> None:
        """A start that is itself cut short at any operation leaves what the next one can recover."""
        for number, disk, count in self.cuts:
            for luck, choose in enumerate(lucks(seeds=1)):
                crashed = disk.after_crash(choose)
                wanted = essence(recovered(crashed.after_crash(best_luck)))
                for again in range(1, 40):
                    second = crashed.after_crash(best_luck)
                    second.fault = FaultAt(again)
                    try:
                        durable(second).recover()
                    except PowerCut:
                        for choose_again in lucks(seeds=1):
                            found = essence(recovered(second.after_crash(choose_again)))
                            self.assertEqual(wanted, found, f"operation {number}, luck {luck}, step {count}, then {again}")
                    else:
                        break
                else:
                    self.fail("a recovery of this many operations is not swept to its end")

    @pytest.mark.scenario("D13", "D5", "D6")
    def test_saves_after_a_crash_are_durable(self) -> None:
        """After a crash and a start, new saves are as durable as ever: nothing of the torn one comes back."""
        for number, disk, count in self.cuts:
            for luck, choose in enumerate(lucks(seeds=2)):
                where = f"operation {number}, luck {luck}, step {count}"
                second = disk.after_crash(choose)
                storage = durable(second)
                found = storage.recover()
                last_index = essence(found)[3]
                term = found.hard_state.term + 1
                storage.save(save(HardState(term, "n1"), entry(last_index + 1, term)))
                storage.save(save(HardState(term, "n1"), entry(last_index + 2, term), entry(last_index + 3, term)))
                again = recovered(second.after_crash(worst_luck))
                self.assertEqual(HardState(term, "n1"), again.hard_state, where)
                self.assertEqual(found.snapshot, again.snapshot, where)
                kept = [item for item in found.entries if item.index > again.base.index]
                new = [entry(last_index + ahead, term) for ahead in (1, 2, 3)]
                self.assertEqual([*kept, *new], list(again.entries), where)

    @pytest.mark.scenario("D24")
    def test_a_power_cut_after_a_kill_and_a_start_loses_nothing_that_was_found(self) -> None:
        """A start sees what the killed process has not synced. It notes that and may acknowledge it, so it must be durable."""
        for number, disk, _ in cuts():
            disk.fault = None
            storage = durable(disk)
            wanted = essence(storage.recover())
            storage.check_files()
            for luck, choose in enumerate(lucks(seeds=2)):
                self.assertEqual(wanted, essence(recovered(disk.after_crash(choose))), f"operation {number}, luck {luck}")

    @pytest.mark.scenario("D24")
    def test_a_segment_that_is_deleted_after_a_power_cut_is_missed(self) -> None:
        for count in range(1, len(STORY) + 1):
            disk = SimulatedDisk()
            storage = durable(disk)
            storage.recover()
            for step in STORY[:count]:
                step(storage)
            crashed = disk.after_crash(worst_luck)
            newest = max(path for path in crashed.contents() if "/log/0" in path)
            crashed.remove(newest)
            self.assertRaisesRegex(LogCorrupted, newest, recovered, crashed)

    @pytest.mark.scenario("D24")
    def test_an_older_copy_of_the_segment_is_refused_after_the_storage_has_noticed_it_and_the_power_has_failed(self) -> None:
        disk = SimulatedDisk()
        storage = durable(disk)
        storage.recover()
        storage.save(save(HardState(1, "n1"), entry(1, 1)))
        [(segment, older_copy)] = [(path, data) for path, data in disk.contents().items() if "/log/0" in path]
        storage.save(save(HardState(1, "n1"), entry(2, 1)))
        disk.put(segment, older_copy)
        self.assertRaises(StorageFailed, storage.check_files)
        self.assertRaisesRegex(LogCorrupted, segment, recovered, disk.after_crash(worst_luck))

    def test_the_steps_cover_all_kinds_of_saves(self) -> None:
        """The story goes through rotation, truncation into an earlier segment, compaction and both kinds of install."""
        disk = SimulatedDisk()
        storage = durable(disk)
        storage.recover()
        segments = []
        for count, step in enumerate(STORY):
            step(storage)
            segments.append({path for path in disk.contents() if "/log/" in path})
            with self.subTest(step=count):
                self.assertEqual(expected(count + 1), essence(recovered(disk.after_crash(worst_luck))))
        # Rotated; removed by compaction; all replaced by one at a reset.
        self.assertGreater(len(segments[7]), 1)
        self.assertGreater(len(segments[12] - segments[13]), 1)
        self.assertEqual(1, len(segments[17]))
        self.assertEqual(set(), segments[17] & segments[16])
