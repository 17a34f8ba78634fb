"""A leader whose snapshot file is damaged has it replaced, and sends nothing until the new file is written."""

from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from twisted.internet.defer import maybeDeferred
from twisted.internet.task import Clock

from hraft.errors import LogCorrupted
from hraft.node.snapshot_transfer import SNAPSHOT_RESEND_SECONDS, SnapshotSender
from hraft.peers.interface import SnapshotChunkResponse
from hraft.raft.types import Configuration, Role, Snapshot
from tests.support.node_clusters import environment_for

SNAPSHOT = Snapshot(9, 1, Configuration())


class Leader:
    """Sends a file of one chunk, which the follower refuses. The method `failing` of the file reports damage."""

    def __init__(self, failing):
        file = Mock(snapshot=SNAPSHOT, size_bytes=1)
        file.read.return_value = b"x"
        if failing:
            getattr(file, failing).side_effect = LogCorrupted("damaged")
        self.clock = Clock()
        self.node = Mock(role=Role.LEADER, current_term=1)
        self.node.status().snapshot_index = SNAPSHOT.index
        self.compaction = Mock(is_pending=True)
        storage = SimpleNamespace(open_snapshot=lambda: file)
        environment = environment_for(clock=self.clock, storage=storage, transport=Mock(), run_in_transfers=maybeDeferred)
        self.sender = SnapshotSender(environment, self.node, Mock(), Mock(), self.compaction)
        self.sender.start("follower", 1)
        self.sender.receive("follower", SnapshotChunkResponse(1, SNAPSHOT.index, 0, "damaged"))

    def retries(self):
        self.clock.advance(SNAPSHOT_RESEND_SECONDS)
        self.sender.tick()
        return self.node.snapshot_failed.called


@pytest.mark.parametrize("failing", ["read", "verify"])
def test_a_damaged_file_is_not_sent_again_before_it_is_replaced(failing):
    leader = Leader(failing)
    leader.compaction.replace.assert_called_once_with(SNAPSHOT)
    assert not leader.retries()
    leader.compaction.is_pending = False
    assert leader.retries()


def test_the_retry_does_not_wait_for_further_snapshots():
    leader = Leader("verify")
    leader.node.status().snapshot_index += 1
    assert leader.retries()


def test_an_intact_file_is_sent_again_without_waiting_for_a_snapshot():
    assert Leader(None).retries()
