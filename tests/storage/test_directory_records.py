"""The records of a data directory about a restore, a shutdown for another cluster, and an unfinished join."""

from contextlib import closing

import pytest

from hraft.errors import DirectoryUnusable
from hraft.raft.node import bootstrap_save
from hraft.storage.directory import DataDirectory, Identity, RestoreRecord, write_restored
from hraft.storage.files import LocalFileSystem
from hraft.storage.storage import Storage


@pytest.fixture
def directory(tmp_path):
    with closing(DataDirectory(str(tmp_path))) as made:
        made.open()
        made.remember(Identity("c1", "n1"))
        yield made


@pytest.mark.parametrize(("cluster_id", "expected"), [("c1", RestoreRecord("c1", 7, 9, "c0")), ("other", None)])
def test_a_restore_only_counts_for_its_own_cluster(directory, cluster_id, expected):
    assert directory.restore_record is None
    write_restored(LocalFileSystem(), directory.path, RestoreRecord(cluster_id, 7, 9, "c0"))
    assert expected == directory.restore_record


def test_a_shutdown_for_another_cluster_is_final(directory):
    directory.remember_superseded("cluster c2 at n2:11000")
    directory.close()
    directory.open(has_join=False)
    with pytest.raises(DirectoryUnusable, match="because of cluster c2 at n2:11000"):
        directory.count_start(1)


@pytest.mark.parametrize("state", ["empty", "entries", "entries since the last note", "no note", "removed", "contradicted"])
def test_a_node_has_never_joined_only_if_its_log_was_always_empty(directory, tmp_path, state):
    note = tmp_path / "log-end.json"
    with closing(Storage(LocalFileSystem(), directory.path, "c1")) as storage:
        storage.recover()
        first_note = note.read_bytes()
        if state.startswith("entries"):
            storage.save(bootstrap_save("n1", "n1:12000"))
    if state == "entries since the last note":
        note.write_bytes(first_note)
    elif state == "no note":
        note.unlink()
    elif state == "removed":
        directory.remember_removal(5)
    elif state == "contradicted":
        directory.remember_contradiction("a reason")
    assert (state == "empty") == directory.has_never_joined()


def test_a_directory_can_change_its_cluster_only_after_it_has_forgotten_the_first(directory):
    with pytest.raises(DirectoryUnusable):
        directory.remember(Identity("c2", "n1"))
    directory.forget_cluster()
    directory.remember(Identity("c2", "n1"))
    assert "c2" == directory.identity.cluster_id
