"""An unreadable block is damage in a snapshot, but a failed disk in the log."""

import shutil
from contextlib import closing
from pathlib import Path

import pytest

from hraft.errors import LogCorrupted, StorageFailed, StorageFull
from hraft.raft.types import HardState
from hraft.storage.files import LocalFileSystem
from hraft.storage.storage import Storage
from tests.storage.storage_samples import CLUSTER, entries, entry, save, snapshot
from tests.support.bad_blocks import BLOCK_BYTES, make_unreadable
from tests.support.requirements import needs_posix

NEWEST = snapshot(8, 1)
LINES = [b"x" * BLOCK_BYTES] * 4


def new_storage(path):
    return Storage(LocalFileSystem(), str(path), CLUSTER, padding_bytes=0)


def restarted(path):
    with closing(new_storage(path)) as storage:
        return storage.recover()


def newest_file(path):
    return max(path.glob("snapshots/*.jsonl"))


@pytest.fixture
def storage(tmp_path):
    with closing(new_storage(tmp_path)) as storage:
        storage.recover()
        storage.save(save(HardState(1, "n1"), *entries(1, 9, 1)))
        storage.write_snapshot(snapshot(4, 1), LINES)
        storage.write_snapshot(NEWEST, LINES)
        yield storage


@pytest.mark.parametrize("block", [0, 2, 4])
def test_a_start_sets_an_unreadable_snapshot_aside(storage, tmp_path, monkeypatch, block):
    storage.close()
    path = newest_file(tmp_path)
    make_unreadable(monkeypatch, path, block * BLOCK_BYTES)
    found = restarted(tmp_path)
    assert snapshot(4, 1) == found.snapshot
    assert entry(9, 1) == found.entries[-1]
    assert f"{tmp_path}/snapshots/{path.name} has an unreadable block" in found.notes[0]
    assert Path(f"{path}.damaged").exists()


def test_the_periodic_check_reports_a_snapshot_with_an_unreadable_end(storage, tmp_path, monkeypatch):
    assert storage.check_files() is None
    make_unreadable(monkeypatch, newest_file(tmp_path), 4 * BLOCK_BYTES)
    assert NEWEST == storage.check_files()


def test_an_unreadable_snapshot_is_written_again(storage, tmp_path, monkeypatch):
    make_unreadable(monkeypatch, newest_file(tmp_path), 2 * BLOCK_BYTES)
    storage.write_snapshot(NEWEST, LINES)
    with storage.read_snapshot(NEWEST) as lines:
        assert LINES == list(lines)


def test_sending_an_unreadable_snapshot_does_not_stop_the_storage(storage, tmp_path, monkeypatch):
    make_unreadable(monkeypatch, newest_file(tmp_path), 2 * BLOCK_BYTES)
    with closing(storage.open_snapshot()) as file, pytest.raises(LogCorrupted, match="jsonl has an unreadable block"):
        file.read(0, file.size_bytes)
    storage.save(save(HardState(2, None)))


def test_an_unreadable_last_block_of_the_log_stops_the_start_and_drops_nothing(storage, tmp_path, monkeypatch):
    """The error may be temporary, and neither log-end.json nor commit.json shows yet that the batch was complete."""
    recorded_end = (tmp_path / "log-end.json").read_bytes()
    last = entry(11, 1, size=2 * BLOCK_BYTES)
    storage.save(save(HardState(1, "n1"), entry(10, 1), last))
    storage.close()
    (tmp_path / "log-end.json").write_bytes(recorded_end)
    [segment] = tmp_path.glob("log/*.jsonl")
    with monkeypatch.context() as patch:
        make_unreadable(patch, segment, segment.stat().st_size - 1)
        with pytest.raises(StorageFailed, match=segment.name):
            restarted(tmp_path)
    assert last == restarted(tmp_path).entries[-1]


def test_an_unreadable_last_block_of_the_log_stops_a_running_storage(storage, tmp_path, monkeypatch):
    [segment] = tmp_path.glob("log/*.jsonl")
    make_unreadable(monkeypatch, segment)
    with pytest.raises(StorageFailed, match=segment.name):
        storage.check_files()


def test_a_snapshot_is_written_although_its_directory_was_just_deleted(storage, tmp_path):
    shutil.rmtree(tmp_path / "snapshots")
    storage.write_snapshot(snapshot(9, 1), LINES)
    assert storage.check_files() is None


@needs_posix
def test_a_snapshot_that_is_deleted_while_it_is_written_can_be_retried(storage, tmp_path):
    """Windows refuses to delete a directory while one of its files is open."""

    def deleting_lines():
        shutil.rmtree(tmp_path / "snapshots")
        yield from LINES

    with pytest.raises(StorageFull, match="was deleted"):
        storage.write_snapshot(snapshot(9, 1), deleting_lines())
    storage.write_snapshot(snapshot(9, 1), LINES)
    assert storage.check_files() is None
