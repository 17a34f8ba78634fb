"""The facts that a node records in its data directory."""

import errno
import os
from unittest.mock import Mock, patch

import pytest
from twisted.internet.task import Clock

from hraft.errors import DirectoryUnusable
from hraft.server.directory_records import DirectoryRecords
from hraft.storage.directory import DataDirectory
from hraft.storage.files import LocalFileSystem


@pytest.fixture
def directory(tmp_path):
    opened = DataDirectory(str(tmp_path / "data"))
    opened.open(None)
    yield opened
    opened.close()


@pytest.mark.scenario("M12")
@pytest.mark.parametrize(("is_stopped", "removed_index"), [(False, 17), (True, None)])
def test_a_removal_is_recorded_when_the_disk_has_room_again_unless_the_node_has_stopped(directory, is_stopped, removed_index):
    clock = Clock()
    end_streams = Mock()
    records = DirectoryRecords(clock, directory, lambda: "n1", end_streams, refuse=pytest.fail)
    records.startService()
    with patch.object(LocalFileSystem, "create", side_effect=OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))):
        records.removed(17)
        clock.pump([1.0] * 3)
    assert directory.removed_index is None
    end_streams.assert_called_once()
    if is_stopped:
        records.stopService()
    clock.advance(1.0)
    assert removed_index == directory.removed_index


@pytest.mark.scenario("M16")
def test_a_copy_ends_the_process_and_is_refused_from_then_on(directory):
    reasons = []
    records = DirectoryRecords(Clock(), directory, lambda: "n1", Mock(), refuse=reasons.append)
    records.copied("node 'n2' runs at host2:12000")
    assert ["the data directory of this node is a copy: node 'n2' runs at host2:12000"] == reasons
    with pytest.raises(DirectoryUnusable):
        directory.count_start(1)
