"""The simulated disk must lose whatever a real disk may lose."""

import errno
from random import Random
from unittest import TestCase

import pytest

from hraft.simulation.machine.disk import Choose, SimulatedDisk

pytestmark = pytest.mark.integration


def worst_luck(low: int, high: int) -> int:
    return low


def best_luck(low: int, high: int) -> int:
    return high - 1


def middling_luck(low: int, high: int) -> int:
    return 1


class CrashTests(TestCase):
    def setUp(self) -> None:
        self.disk = SimulatedDisk("d")
        self.file = self.disk.create("d/file")
        self.file.write(0, b"old")
        self.file.fdatasync()

    def found(self, choose: Choose) -> dict[str, bytes]:
        return self.disk.after_crash(choose).contents()

    def test_new_file_needs_a_directory_sync(self) -> None:
        """A synced file in an unsynced directory may have no name after a crash."""
        self.assertEqual({}, self.found(worst_luck))
        self.assertEqual({"d/file": b"old"}, self.found(best_luck))
        self.disk.fsync_directory("d")
        self.assertEqual({"d/file": b"old"}, self.found(worst_luck))

    def test_renames_are_atomic_and_need_a_directory_sync(self) -> None:
        """Renames and removals are atomic, and durable after the fsync of the directory."""
        self.disk.fsync_directory("d")
        self.disk.rename("d/file", "d/name")
        self.assertEqual({"d/file": b"old"}, self.found(worst_luck))
        self.assertEqual({"d/name": b"old"}, self.found(best_luck))
        self.disk.fsync_directory("d")
        self.disk.remove("d/name")
        self.assertEqual({"d/name": b"old"}, self.found(worst_luck))
        self.assertEqual({}, self.found(best_luck))
        self.disk.fsync_directory("d")
        self.assertEqual({}, self.found(worst_luck))

    def test_unsynced_directory_may_be_lost(self) -> None:
        """A directory may be lost with its files until its parent is synced."""
        self.disk.make_directory("d/log")
        self.disk.make_directory("d/log")
        self.disk.create("d/log/a").fsync()
        self.disk.fsync_directory("d/log")
        self.assertEqual({}, self.found(worst_luck))
        self.disk.fsync_directory("d")
        self.assertEqual(["d/file", "d/log/a"], sorted(self.found(worst_luck)))

    def test_write_without_fsync_may_be_lost(self) -> None:
        """A write without fsync is lost, leaves zeros, or survives."""
        self.disk.fsync_directory("d")
        self.file.write(1, b"new!")
        self.assertEqual({"d/file": b"onew!"}, self.disk.contents())
        self.assertEqual(b"old", self.found(worst_luck)["d/file"])
        self.assertEqual(b"old\0\0", self.found(middling_luck)["d/file"])
        self.assertEqual(b"onew!", self.found(best_luck)["d/file"])
        self.file.fsync()
        self.assertEqual(b"onew!", self.found(worst_luck)["d/file"])

    def test_fsync_after_a_failed_one_does_not_write_the_old_data(self) -> None:
        """After a failed fsync, the next one succeeds without writing the old data (D1)."""
        self.disk.fsync_directory("d")
        self.file.write(0, b"new")

        def fault(operation: str, path: str) -> None:
            raise OSError(errno.EIO, "it failed")

        self.disk.fault = fault
        self.assertRaises(OSError, self.file.fdatasync)
        self.disk.fault = None
        self.assertEqual((b"old", b"new"), (self.found(worst_luck)["d/file"], self.found(best_luck)["d/file"]))
        self.file.write(3, b"er")
        self.file.fdatasync()
        self.assertEqual(b"newer", self.disk.contents()["d/file"])
        self.assertEqual(b"older", self.found(worst_luck)["d/file"])

    def test_large_write_is_torn_between_sectors(self) -> None:
        """A large write may be torn between any sectors."""
        self.disk.fsync_directory("d")
        self.file.write(500, b"x" * 1500)
        seen = set()
        for seed in range(200):
            data = self.found(Random(seed).randrange)["d/file"]
            parts = data[500:512], data[512:1024], data[1024:1536], data[1536:2000]
            self.assertTrue(all(len(set(part)) <= 1 for part in parts), data)
            seen.add(tuple(b"x" in part for part in parts))
        self.assertEqual(16, len(seen))

    def test_truncation_may_be_lost_alone(self) -> None:
        """A truncation may be lost although a later write survives."""
        self.disk.fsync_directory("d")
        self.file.truncate(1)
        self.file.truncate(2)
        self.assertEqual((b"old", b"o\0"), (self.found(worst_luck)["d/file"], self.found(best_luck)["d/file"]))
        self.assertEqual(b"o\0", self.disk.contents()["d/file"])
        self.disk.create("d/file").write(0, b"N")
        self.assertEqual((b"old", b"N"), (self.found(worst_luck)["d/file"], self.found(best_luck)["d/file"]))

    def test_after_crash_returns_a_copy(self) -> None:
        """`after_crash` returns independent copies."""
        self.disk.fsync_directory("d")
        self.file.write(0, b"new")
        first = self.disk.after_crash(best_luck)
        first.open("d/file").write(0, b"1st")
        self.assertEqual(b"new", self.found(best_luck)["d/file"])
        self.assertEqual(b"new", first.after_crash(worst_luck).contents()["d/file"])


class RefusalTests(TestCase):
    def test_full_disk_accepts_what_fits(self) -> None:
        """A full disk accepts the part of a write that fits. Overwriting needs no space."""
        disk = SimulatedDisk("d")
        file = disk.create("d/file")
        disk.capacity_bytes = 5
        self.assertEqual(3, file.write(0, b"123"))
        self.assertEqual(2, file.write(3, b"456"))
        with self.assertRaises(OSError) as caught:
            file.write(5, b"6")
        self.assertEqual(errno.ENOSPC, caught.exception.errno)
        self.assertEqual(5, file.write(0, b"abcdef"))
        self.assertEqual({"d/file": b"abcde"}, disk.contents())

    def test_missing_files_raise_errors_of_the_operating_system(self) -> None:
        """Missing files and directories raise the errors of the operating system."""
        disk = SimulatedDisk("d")
        for call in (
            lambda: disk.open("d/none"),
            lambda: disk.remove("d/none"),
            lambda: disk.rename("d/none", "d/some"),
            lambda: disk.listdir("e"),
            lambda: disk.create("e/file"),
        ):
            with self.assertRaises(FileNotFoundError):
                call()
        disk.make_directory("d/e")
        disk.create("d/file")
        with self.assertRaises(OSError):
            disk.rename("d/file", "d/e/file")
