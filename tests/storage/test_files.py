"""The real file system under the real storage."""

import errno
import os
import shutil
import stat
import tempfile
from pathlib import Path
from unittest import TestCase
from unittest.mock import patch

import pytest

from hraft.errors import StorageFailed
from hraft.metrics import DiskCounters
from hraft.operating_system.files import HAS_MODES, posix_calls
from hraft.storage.files import FailStop, LocalFileSystem, disk_use
from hraft.storage.log import SEGMENT_PADDING_BYTES
from hraft.storage.storage import Storage
from tests.cli.offline_samples import IDENTITY, Made
from tests.storage.storage_samples import CLUSTER, STORY, essence, expected, lines, snapshot
from tests.support.requirements import needs_posix


class LocalTests(TestCase):
    def setUp(self) -> None:
        self.path = Path(tempfile.mkdtemp())
        self.addCleanup(shutil.rmtree, self.path)

    def started(self) -> Storage:
        storage = Storage(LocalFileSystem(), str(self.path), CLUSTER, segment_bytes=400)
        self.addCleanup(storage.close)
        return storage

    def test_the_storage_works_on_a_real_disk(self) -> None:
        """What holds on the simulated disk holds on a real one; every file is for its owner alone."""
        storage = self.started()
        storage.recover()
        for step in STORY:
            step(storage)
        storage.close()
        self.assertEqual(expected(len(STORY)), essence(self.started().recover()))
        for path in self.path.rglob("*") if HAS_MODES else ():
            self.assertEqual(0o700 if path.is_dir() else 0o600, stat.S_IMODE(path.stat().st_mode), path)

    def test_a_clean_stop_removes_the_padding(self) -> None:
        """While a node runs its last segment has padding; a clean stop, and the beginning of the next segment, remove it."""
        storage = self.started()
        storage.recover()
        STORY[0](storage)
        (segment,) = self.path.glob("log/*")
        self.assertGreater(segment.stat().st_size, SEGMENT_PADDING_BYTES)
        storage.close()
        self.assertEqual(2, segment.read_bytes().count(b"\n"))

    @needs_posix
    def test_all_files_are_closed(self) -> None:
        """Each file that is opened is closed, refusals included."""
        before = len(os.listdir("/dev/fd"))
        storage = Storage(LocalFileSystem(), str(self.path), CLUSTER, segment_bytes=400)
        storage.recover()
        for step in STORY:
            step(storage)
        storage.write_snapshot(snapshot(52, 6), lines(52))
        with storage.read_snapshot(snapshot(52, 6)):
            pass
        storage.open_snapshot().close()
        storage.receive_snapshot(snapshot(60, 6)).abort()
        storage.close()
        self.assertEqual(before, len(os.listdir("/dev/fd")))

    def test_disk_use_has_the_size_of_the_files_and_the_free_space(self) -> None:
        """Both directories' files, and the room left."""
        for name, size_bytes in (("log/a", 5), ("log/b", 7), ("snapshots/c", 11)):
            (self.path / name).parent.mkdir(exist_ok=True)
            (self.path / name).write_bytes(b"x" * size_bytes)
        use = disk_use(str(self.path))
        self.assertEqual((12, 11), (use.log_bytes, use.snapshots_bytes))
        self.assertGreater(use.free_bytes, 0)

    @needs_posix
    def test_a_file_system_without_a_size_is_not_full(self) -> None:
        silent = os.statvfs_result((4096, 4096, 0, 0, 0, 0, 0, 0, 0, 255))
        with patch("os.statvfs", return_value=silent), self.assertRaisesRegex(OSError, "does not report its size"):
            disk_use(str(self.path))

    def test_writes_syncs_and_errors_are_counted(self) -> None:
        """Bytes and syncs, by the clock given; and what the system refuses."""
        now = [0.0]
        tally = DiskCounters(lambda: now[0])
        file = LocalFileSystem(tally).create(f"{self.path}/file")
        file.write(0, b"12345")
        with patch("hraft.storage.files.fdatasync", lambda descriptor: now.append(now.pop() + 0.02)):
            file.fdatasync()
        self.assertEqual((5, 1, 0.02, 0), (tally.written_bytes, tally.syncs.count, tally.syncs.sum, tally.errors_count))
        with patch.object(posix_calls, "pwrite", side_effect=OSError(28, "full")), self.assertRaises(OSError):
            file.write(5, b"6")
        self.assertEqual((5, 1), (tally.written_bytes, tally.errors_count))
        file.close()

    def test_reads_stop_at_the_end_of_the_file(self) -> None:
        """Reads stop at the end of the file, and at nothing else."""
        file_system = LocalFileSystem()
        file = file_system.create(f"{self.path}/file")
        file.write(0, b"0123456789")
        self.assertEqual((b"345", b"89", b"", 10), (file.read(3, 3), file.read(8, 9), file.read(10, 1), file.size()))
        file.fsync()
        file.truncate(4)
        file.close()
        file.close()
        file = file_system.open(f"{self.path}/file")
        self.assertEqual(b"0123", file.read(0, 100))
        file.close()

    @needs_posix
    def test_a_missing_directory_cannot_be_synced(self) -> None:
        with self.assertRaises(FileNotFoundError):
            LocalFileSystem().fsync_directory(f"{self.path}/none")


def test_an_error_without_a_file_name_names_the_directory():
    with pytest.raises(StorageFailed, match=r"data/node0: .*Input/output error"), FailStop("data/node0"):
        raise OSError(errno.EIO, "Input/output error")


@pytest.mark.parametrize(("number", "errors_count"), [(errno.ENOSPC, 1), (errno.EMFILE, 0)])
def test_a_file_that_finds_no_free_inode_is_a_disk_error(tmp_path: Path, number: int, errors_count: int) -> None:
    """The disk has free space then, so only this count shows `hraft doctor` and the alerts that snapshots fail."""
    counters = DiskCounters(lambda: 0.0)
    with patch.object(posix_calls, "open", side_effect=OSError(number, "no")), pytest.raises(OSError, match="no"):
        LocalFileSystem(counters).create(str(tmp_path / "snapshot"))
    assert errors_count == counters.errors_count


def test_a_segment_that_a_copy_has_left_behind_is_not_only_blamed_on_the_disk(tmp_path: Path) -> None:
    first_segment = Path(Made(tmp_path / "older", last=20).segments()[0])
    newer = Made(tmp_path / "newer", last=40, snapshot_index=38, compact=True)
    shutil.copy(first_segment, f"{newer.path}/log")
    storage = Storage(LocalFileSystem(), newer.path, IDENTITY.cluster_id)
    [note] = storage.recover().notes
    storage.close()
    assert "rsync without --delete" in note


def test_the_message_about_a_lost_file_names_no_entry_before_the_log_is_open():
    for fail_stop in (FailStop("node"), Storage(LocalFileSystem(), "node", "c0")._fail_stop):
        with pytest.raises(StorageFailed, match=r"before you start the node again$"), fail_stop:
            raise FileNotFoundError(errno.ENOENT, "No such file", "node/log")
