"""The data directory: made, locked, and marked with whose it is."""

import errno
import os
import re
import shutil
import stat
import subprocess
import sys
import tempfile
from pathlib import Path
from unittest import TestCase
from unittest.mock import patch
from zlib import crc32

import pytest

from hraft.errors import DirectoryUnusable, FormatUnknown, LogCorrupted, StorageFailed, StorageFull
from hraft.operating_system.files import HAS_MODES
from hraft.simulation.machine.disk import PowerCut, SimulatedDisk
from hraft.storage.directory import DataDirectory, Identity, read_identity, write_identity
from hraft.storage.files import LocalFileSystem
from tests.storage.storage_samples import FaultAt, disk_with, lucks

WHO = Identity("cluster-a", 'node"0')


class DirectoryTests(TestCase):
    def setUp(self) -> None:
        parent = tempfile.mkdtemp()
        self.addCleanup(shutil.rmtree, parent)
        self.path = Path(parent) / "data"

    def opened(self, node_id: str | None = None) -> DataDirectory:
        directory = DataDirectory(str(self.path))
        directory.open(node_id)
        self.addCleanup(directory.close)
        return directory

    def mode(self, *names: str) -> int:
        return stat.S_IMODE(os.stat(self.path.joinpath(*names)).st_mode)

    @pytest.mark.scenario("M12")
    def test_a_removal_is_remembered_after_a_restart(self) -> None:
        """A damaged removed.json counts as missing, because the other members will report the removal again."""
        directory = self.opened()
        self.assertIsNone(directory.removed_index)
        directory.remember(WHO)
        directory.remember_removal(17)
        directory.close()
        self.assertEqual(17, self.opened().removed_index)
        (self.path / "removed.json").write_bytes(b'{"removed_index":')
        self.assertIsNone(directory.removed_index)

    def test_starts_are_counted(self) -> None:
        """Also those of a node whose earlier directory was deleted: its first start has a higher number."""
        directory = self.opened()
        self.assertEqual([1000, 1001, 1002], [directory.count_start(1000) for _ in range(3)])
        directory.close()
        again = self.opened()
        self.assertEqual(1003, again.count_start(0))
        (self.path / "start.json").write_bytes(b'{"start":')
        self.assertEqual(5000, again.count_start(5000))
        with patch.object(LocalFileSystem, "create", side_effect=OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))):
            self.assertIsNone(again.count_start(5000))

    def test_a_copy_is_not_started_again(self) -> None:
        """It could take the place of the original while that restarts. The message has the way out."""
        directory = self.opened()
        directory.remember(Identity("c1", "n2 (4f9c2a1b)"))
        directory.count_start(1000)
        directory.remember_copy("node 'n2' runs at host2:12000")
        with self.assertRaisesRegex(DirectoryUnusable, "a copy .*host2:12000.*`hraft members replace n2`") as caught:
            directory.count_start(2000)
        self.assertNotIn("start.json", str(caught.exception))

    def test_a_directory_that_another_process_has_taken_over(self) -> None:
        """On shared storage, the lock of a node that was cut off expires. When it returns, it is the one that is out of date."""
        directory, successor = self.opened(), DataDirectory(str(self.path))
        directory.count_start(1000)
        successor.count_start(2000)
        directory.remember_copy("it was started again since")
        self.assertEqual(1002, successor.count_start(3000))

    def test_a_restart_finds_the_identity_of_the_directory(self) -> None:
        """The directory is for its owner alone, and a restart finds whose it is."""
        directory = self.opened("anybody")
        self.assertIsNone(directory.identity)
        if HAS_MODES:
            self.assertEqual((0o700, 0o600), (self.mode(), self.mode("lock")))
        directory.remember(WHO)
        directory.remember(WHO)
        self.assertEqual((WHO, 0o600 if HAS_MODES else 0o666), (directory.identity, self.mode("node.json")))
        directory.close()
        directory.close()
        self.assertEqual(WHO, self.opened(WHO.node_id).identity)

    def test_another_node_cannot_use_the_directory(self) -> None:
        """Data of one node are never used under another's id; the message names both."""
        directory = self.opened()
        directory.remember(WHO)
        with self.assertRaisesRegex(DirectoryUnusable, "node\"0.*cannot be used for.*'node1'"):
            directory.remember(Identity("cluster-a", "node1"))
        directory.close()
        with self.assertRaisesRegex(DirectoryUnusable, "contains the data of node 'node\"0', not of 'node1'"):
            self.opened("node1")
        # Refused is not held.
        self.opened(WHO.node_id)

    @pytest.mark.scenario("D22")
    def test_a_directory_has_one_user_at_a_time(self) -> None:
        """A second user of the directory is refused with its path; it is free when the first is gone, also by kill -9."""
        first = self.opened()
        with self.assertRaisesRegex(DirectoryUnusable, f"{re.escape(str(self.path))} is in use by another process"):
            self.opened()
        first.close()
        program = (
            "import sys; from hraft.storage.directory import DataDirectory\n"
            "directory = DataDirectory(sys.argv[1]); directory.open(); print('open', flush=True); sys.stdin.read()"
        )
        process = subprocess.Popen(
            [sys.executable, "-c", program, str(self.path)],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            cwd=Path(__file__).resolve().parents[2],
        )
        with process:
            self.assertEqual(b"open", process.stdout.readline().strip())  # type: ignore[union-attr]
            with self.assertRaisesRegex(DirectoryUnusable, "in use"):
                self.opened()
            process.kill()
        self.opened()

    def test_paths_that_cannot_be_a_data_directory_are_refused(self) -> None:
        """What cannot be a data directory is refused in words that name it."""
        self.path.write_text("")
        with self.assertRaisesRegex(DirectoryUnusable, f"{re.escape(str(self.path))} is not a directory"):
            self.opened()
        self.path.unlink()
        self.path.mkdir()
        (self.path / "lock").mkdir()
        with self.assertRaisesRegex(DirectoryUnusable, f"{re.escape(str(self.path))} cannot be used as a data directory"):
            self.opened()

    @pytest.mark.scenario("D19")
    def test_a_log_without_identity_is_refused(self) -> None:
        """A log that belongs to nobody known is not adopted."""
        (self.path / "log").mkdir(parents=True)
        self.opened().close()
        (self.path / "log" / "1.jsonl").write_text("")
        with self.assertRaisesRegex(DirectoryUnusable, r"contains data, but node\.json is missing"):
            self.opened()

    def test_a_damaged_identity_is_refused(self) -> None:
        """A damaged node.json is refused, and the lock given back."""
        directory = self.opened()
        directory.remember(WHO)
        directory.close()
        (self.path / "node.json").write_bytes(b"{}")
        for _ in range(2):
            with self.assertRaisesRegex(LogCorrupted, r"node\.json is damaged"):
                self.opened()


class IdentityTests(TestCase):
    def file(self) -> bytes:
        disk = SimulatedDisk()
        write_identity(disk, "node", WHO)
        return disk.contents()["node/node.json"]

    def test_the_identity_has_the_documented_bytes(self) -> None:
        """The bytes of docs/internals/disk-format.md, so that no change of the code changes the format unnoticed."""
        self.assertEqual(b'{"format":2,"cluster_id":"cluster-a","node_id":"node\\"0","crc":"77499c8d"}\n', self.file())

    @pytest.mark.scenario("D8", "D21")
    def test_no_damage_creates_another_identity(self) -> None:
        """No flipped bit, and no cut, makes another identity of it."""
        data = self.file()
        flips = []
        for bit in range(len(data) * 8):
            flipped = bytearray(data)
            flipped[bit // 8] ^= 1 << bit % 8
            flips.append(bytes(flipped))
        for damaged in (*flips, *(data[:cut] for cut in range(len(data))), data + b"\n", data + data):
            with self.assertRaises((LogCorrupted, FormatUnknown), msg=repr(damaged)):
                read_identity(disk_with({"node/node.json": damaged}), "node")

    def test_an_invalid_name_with_a_valid_checksum_is_refused(self) -> None:
        """Edited by somebody who knew how to make the checksum: refused like any other damage, and not by a traceback."""
        for name in (rb"\u12", rb"\x", b"\xff", rb"\ud800", b"\x01"):
            head = b'{"format":1,"cluster_id":"c","node_id":"%b"' % name
            with self.assertRaisesRegex(LogCorrupted, r"node\.json", msg=repr(name)):
                read_identity(disk_with({"node/node.json": b'%b,"crc":"%08x"}\n' % (head, crc32(head))}), "node")

    @pytest.mark.scenario("D21")
    def test_a_later_format_is_refused(self) -> None:
        """A directory of a newer hraft is refused with both formats."""
        with self.assertRaisesRegex(FormatUnknown, "has format 3, but this version of hraft reads formats up to 2"):
            read_identity(disk_with({"node/node.json": b'{"format":3,"name":"new"}\n'}), "node")

    @pytest.mark.scenario("D12")
    def test_a_crash_leaves_the_old_or_the_new_identity(self) -> None:
        """A crash at any operation leaves the old identity, none if there was none, or the new: never a part."""
        old = Identity("cluster-a", "old")
        for before in (None, old):
            acknowledged = False
            number = 0
            while not acknowledged:
                number += 1
                disk = SimulatedDisk()
                if before is not None:
                    write_identity(disk, "node", before)
                disk.fault = FaultAt(number)
                try:
                    write_identity(disk, "node", WHO)
                    acknowledged = True
                except PowerCut:
                    pass
                for choose in lucks(seeds=10):
                    found = read_identity(disk.after_crash(choose), "node")
                    self.assertIn(found, (WHO,) if acknowledged else (before, WHO))
            self.assertEqual(6, number)

    @pytest.mark.scenario("D1")
    def test_a_failed_sync_is_an_error(self) -> None:
        """A directory that cannot be synced is a failure, not an identity."""
        disk = SimulatedDisk(fault=FaultAt(5, problem=5))
        with self.assertRaisesRegex(StorageFailed, "fsync of the directory"):
            write_identity(disk, "node", WHO)


def test_a_lack_of_descriptors_does_not_hide_the_mark_of_a_copy(tmp_path):
    with patch("builtins.open", side_effect=OSError(errno.EMFILE, "Too many open files")), pytest.raises(StorageFull):
        DataDirectory(str(tmp_path)).mark()
