"""The small files that earlier releases wrote are converted when a node opens its directory."""

import errno
import json
import os
from contextlib import closing
from unittest.mock import patch

import pytest

from hraft.errors import DirectoryUnusable, StorageFailed
from hraft.storage.directory import DataDirectory, Identity, RestoreRecord, write_identity
from hraft.storage.files import LocalFileSystem

UNCERTAIN_COPY = b'{"start":7,"copied":"another process is running as node \'n2\', and serves HTTP at h:1"}\n'
CERTAIN_COPY = b'{"start":7,"copied":"this process has an old copy of the data of node \'n2\'"}\n'
PROVISIONAL_SHUTDOWN = b'{"by":"the cluster at n2:11000"}\n'


@pytest.fixture
def directory(tmp_path):
    """Return a directory that is not open yet, and in which three files need a conversion."""
    write_identity(LocalFileSystem(), str(tmp_path), Identity("c1", "n1", format=1))
    (tmp_path / "lock").touch()
    (tmp_path / "start.json").write_bytes(UNCERTAIN_COPY)
    (tmp_path / "restored.json").write_bytes(b'{"cluster_id":"c1","last_index":4711}\n')
    with closing(DataDirectory(str(tmp_path))) as made:
        yield made


def files_in(folder):
    return {path.name: path.read_bytes() for path in folder.glob("*.json")}


def assert_is_migrated(folder):
    files = files_in(folder)
    assert 2 == json.loads(files["node.json"])["format"]
    assert b'{"start":7}\n' == files["start.json"]
    assert b'{"cluster_id":"c1","last_index":4711,"restored_at_seconds":null}\n' == files["restored.json"]


def test_opening_converts_the_files(directory, tmp_path):
    directory.open()
    assert_is_migrated(tmp_path)
    assert Identity("c1", "n1", format=2) == directory.identity
    assert 8 == directory.count_start(2000)


def test_a_migrated_directory_is_not_written_again(directory):
    directory.open()
    directory.close()
    with patch.object(LocalFileSystem, "create") as create:
        directory.open()
    create.assert_not_called()


def test_reading_converts_the_files_only_in_memory(directory, tmp_path):
    before = files_in(tmp_path)
    directory.identity = Identity("c1", "n1")
    assert directory.mark() is None
    assert RestoreRecord("c1", 4711, None) == directory.restore_record
    assert before == files_in(tmp_path)


def test_a_directory_opens_on_a_full_disk(directory, tmp_path):
    before = files_in(tmp_path)
    with patch.object(LocalFileSystem, "create", side_effect=OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))):
        directory.open()
    assert before == files_in(tmp_path)
    assert 8 == directory.count_start(2000)


@pytest.mark.parametrize("name", ["start.json", "restored.json", "node.json"])
def test_the_next_start_completes_an_interrupted_migration(directory, tmp_path, name):
    rename = LocalFileSystem.rename

    def fail_at_name(file_system, source, target):
        if target.endswith(name):
            raise OSError(errno.EIO, os.strerror(errno.EIO))
        rename(file_system, source, target)

    with patch.object(LocalFileSystem, "rename", fail_at_name), pytest.raises(StorageFailed):
        directory.open()
    with closing(DataDirectory(str(tmp_path))) as restarted:
        restarted.open()
    assert_is_migrated(tmp_path)


def test_a_certain_copy_stays_unchanged_and_does_not_start(directory, tmp_path):
    (tmp_path / "start.json").write_bytes(CERTAIN_COPY)
    before = files_in(tmp_path)
    directory.open(has_join=False)
    with pytest.raises(DirectoryUnusable, match="is a copy"):
        directory.count_start(2000)
    assert before == files_in(tmp_path)


def test_the_directory_of_another_node_stays_unchanged(directory, tmp_path):
    (tmp_path / "superseded.json").write_bytes(PROVISIONAL_SHUTDOWN)
    before = files_in(tmp_path)
    with pytest.raises(DirectoryUnusable):
        directory.open("n2", has_join=False)
    assert before == files_in(tmp_path)


@pytest.mark.parametrize(
    ("content", "has_join", "is_kept"),
    [
        pytest.param(PROVISIONAL_SHUTDOWN, False, False, id="without --join"),
        pytest.param(PROVISIONAL_SHUTDOWN, True, True, id="with --join"),
        pytest.param(b'{"by', False, True, id="damaged"),
    ],
)
def test_a_shutdown_record_of_0_6_is_removed_only_by_a_start_without_join(directory, tmp_path, content, has_join, is_kept):
    (tmp_path / "superseded.json").write_bytes(content)
    assert directory.mark() is not None
    directory.open(has_join=has_join)
    assert is_kept == (directory.mark() is not None)


@pytest.mark.parametrize(
    ("fields", "written_at_seconds", "expected"),
    [
        pytest.param('"last_index":179800000012345', 1_798_000_002, 1_798_000_000, id="index is a time"),
        pytest.param('"last_index":179800000012345', 1_797_990_000, None, id="clock was behind the old cluster"),
        pytest.param('"last_index":1000004711', 1_798_000_000, None, id="clock was not set"),
        pytest.param('"last_index":4711', 1_798_000_000, None, id="application"),
        pytest.param('"last_index":179800000012345,"restored_at_seconds":null', 1_798_000_002, None, id="recorded as unknown"),
    ],
)
def test_a_restore_record_without_a_time_gets_it_from_its_index(directory, tmp_path, fields, written_at_seconds, expected):
    path = tmp_path / "restored.json"
    path.write_text(f'{{"cluster_id":"c1","recovered_from":"c0",{fields}}}\n')
    os.utime(path, (written_at_seconds, written_at_seconds))
    directory.open()
    assert expected == json.loads(path.read_bytes())["restored_at_seconds"]
    assert "c0" == directory.restore_record.recovered_from
