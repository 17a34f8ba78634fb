"""Tracks whether a restarted node has reapplied all that it had applied before, so that stale reads miss no keys.

Raft does not persist the commit index with the log (Section 3.8). So after a restart, only the snapshot is known to be committed,
until a leader sends a newer commit index. To do better, the node periodically writes the id of its last committed entry to a
small file next to the log, the "commit note". With that note, a restarted node can reapply its log even without a quorum. Only a
leader can determine whether the entries after the noted one are committed.
"""

from twisted.python.failure import Failure

from hraft.errors import StorageFull, format_error
from hraft.node.environment import Environment
from hraft.node.reads import Staleness
from hraft.node.state_machine import Applier
from hraft.raft.node import RaftNode
from hraft.raft.types import EntryId, Role

#: The minimum time between two periodic writes of the commit index to disk. The stored index lets a restarted node reapply its
#: log and serve stale reads even without a quorum.
COMMIT_NOTE_SECONDS = 0.2


class CatchUp:
    """Tracks whether a node has caught up since startup, and periodically stores the commit index for the next restart."""

    def __init__(self, environment: Environment, node: RaftNode, applier: Applier, staleness: Staleness) -> None:
        self._environment = environment
        self._clock = environment.clock
        self._node = node
        self._applier = applier
        self._staleness = staleness
        #: The index of the last entry that may have changed the state machine before the restart. It does not cover entries that
        #: were applied before they reached this node's disk and were then lost in a crash.
        self._last_index = node.last_command_index
        self._is_done = False
        self._noted_index = node.commit_index
        self._is_writing = False
        self._is_stopped = False
        self._not_before = 0.0

    @property
    def is_done(self) -> bool:
        """Whether the node has reapplied everything that it had applied before the restart.

        For a new node, this becomes true only after contact with a leader, or after the node has become the leader itself.
        """
        if not self._is_done:
            applied_id, node = self._applier.applied_id, self._node
            # A leader that has applied an entry of its own term has applied everything that was committed before (Section 6.4).
            has_led = node.role is Role.LEADER and applied_id.term == node.current_term
            has_all = 0 < self._last_index <= applied_id.index
            self._is_done = has_all or has_led or self._staleness.age_seconds() is not None
        return self._is_done

    def tick(self) -> None:
        """Store the commit index if it has advanced, unless it was stored very recently or a write is still in progress."""
        if self._clock.seconds() >= self._not_before and not self._is_writing:
            self.note()

    def note(self) -> None:
        """Store on disk the id of the last entry that is both committed and persisted on this node, if it has advanced."""
        entry_id = self._node.last_committed_on_disk
        if self._is_stopped or entry_id.index <= self._noted_index:
            return
        self._is_writing = True
        self._not_before = self._clock.seconds() + COMMIT_NOTE_SECONDS
        self._environment.run_in_writer(self._environment.storage.note_commit, entry_id).addCallbacks(
            self._noted, self._not_noted, callbackArgs=(entry_id,)
        )

    def _noted(self, _: object, entry_id: EntryId) -> None:
        self._is_writing = False
        self._noted_index = entry_id.index

    def _not_noted(self, failure: Failure) -> None:
        self._is_writing = False
        if not self._is_stopped and not failure.check(StorageFull):
            self._environment.halt(f"storing the last committed index failed: {format_error(failure.value)}")

    def stop(self) -> None:
        """Stop storing the commit index."""
        self._is_stopped = True
