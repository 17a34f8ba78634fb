"""Backup files, and directories that several nodes share."""

import errno
import os

import pytest

from hraft.errors import StorageFailed
from hraft.raft.types import Configuration, Snapshot
from hraft.storage.backup import BackupDirectory
from hraft.storage.files import MemoryFileSystem
from hraft.storage.snapshots import encode, snapshot_name

SNAPSHOT = Snapshot(17, 4, Configuration(voters={"a": "h:1"}))


def write_backup(file_system):
    return BackupDirectory(file_system, "backups", "c1", "a", 3).write(SNAPSHOT, encode(SNAPSHOT, "c1", []))


def test_a_node_removes_only_its_own_unfinished_backups():
    file_system = MemoryFileSystem()
    name = snapshot_name(Snapshot(9, 4, SNAPSHOT.configuration).id)
    for node_id in ("a", "a.b"):
        file_system.create(f"backups/c1.{node_id}.{name}.writing")
    write_backup(file_system)
    assert [f"c1.a.b.{name}.writing"] == [each for each in file_system.listdir("backups") if each.endswith(".writing")]


def test_the_error_for_a_directory_that_cannot_be_synced_advises_a_local_file_system():
    class Share(MemoryFileSystem):
        def fsync_directory(self, path):
            raise OSError(errno.EINVAL, os.strerror(errno.EINVAL))

    with pytest.raises(StorageFailed, match="use a local file system"):
        write_backup(Share())


def test_a_new_backup_is_durable_before_an_old_one_is_removed():
    steps = []

    class Recording(MemoryFileSystem):
        def fsync_directory(self, path):
            steps.append(("sync", sorted(self.listdir(path))))

    file_system = Recording()
    old, new = (f"c1.a.{snapshot_name(each.id)}" for each in (Snapshot(9, 4, SNAPSHOT.configuration), SNAPSHOT))
    file_system.create(f"backups/{old}")
    BackupDirectory(file_system, "backups", "c1", "a", 1).write(SNAPSHOT, encode(SNAPSHOT, "c1", []))
    assert [("sync", [old, new]), ("sync", [new])] == steps
