"""The state machine: applying committed entries, taking snapshots, and restoring received ones.

Entries are applied in order, for a few milliseconds per turn of the reactor, so that a long log does not delay heartbeats. A
received snapshot is loaded in another thread; entries that are committed meanwhile wait.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator

import msgspec
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IDelayedCall
from twisted.python.failure import Failure

from hraft.errors import FormatUnknown, StorageFull, in_words
from hraft.metrics import Histogram
from hraft.node.environment import Environment, RunInThread
from hraft.node.events import EventLog
from hraft.node.interface import StateMachine
from hraft.node.proposals import Proposals
from hraft.node.results import OwnResults
from hraft.raft.node import RaftNode
from hraft.raft.types import Configuration, Entry, EntryId, EntryKind, Snapshot
from hraft.turn_share import APPLY_TURN_SECONDS

#: A node with more committed entries than this left to apply after a reactor turn does not campaign.
BACKLOG_ENTRIES_COUNT = 10
#: The limit for one reactor turn, beside APPLY_TURN_SECONDS.
APPLY_TURN_ENTRIES_COUNT = 2_000
SNAPSHOT_RETRY_SECONDS = 10.0
#: Entries that are kept in addition while a follower needs them: one that receives a snapshot also needs what was written since.
NEEDED_ENTRIES_COUNT = 400_000


class Applier:
    """Owns the state machine and applies committed entries to it."""

    def __init__(
        self,
        environment: Environment,
        state_machine: StateMachine,
        proposals: Proposals,
        applied: Callable[[], None],
        events: EventLog,
    ) -> None:
        """Call `applied` after each turn in which entries were applied or a snapshot was restored."""
        self._environment = environment
        self._clock = environment.clock
        self._policy = environment.snapshot_policy
        self._proposals = proposals
        self._applied = applied
        self._events = events
        self.state_machine = state_machine
        self.own_results = OwnResults()
        #: The last applied entry, and the configuration as of it.
        self.applied_id = EntryId(0, 0)
        self.configuration = Configuration()
        #: What was applied since the last snapshot, whether that was taken here or received, and whether the next one is due.
        self.entries_since_snapshot_count = 0
        self.bytes_since_snapshot = 0
        self.is_snapshot_due = False
        self._snapshot_state_bytes = 0
        #: Call `_at_mark` after this entry is applied, see `mark`.
        self._marked_index = 0
        self._at_mark: Callable[[], None] = _do_nothing
        #: Committed entries that are not yet applied.
        self.queue: deque[Entry] = deque()
        self._next_batch: IDelayedCall | None = None
        #: The received snapshot that replaces the state machine before the queue is applied, and whether its file is installed.
        self._restore: Snapshot | None = None
        self._is_restore_installed = False
        self.is_loading = False
        self._is_stopped = False

    @property
    def is_restoring(self) -> bool:
        return self._restore is not None

    @property
    def is_behind(self) -> bool:
        """Whether this node could not serve clients soon: it must load a snapshot, or apply a backlog of entries."""
        return self._restore is not None or len(self.queue) > BACKLOG_ENTRIES_COUNT

    def mark(self, index: int, reached: Callable[[], None]) -> None:
        """Call `reached` after that entry is applied and before the next one. Replaces an earlier mark; 0 removes it."""
        self._marked_index, self._at_mark = index, reached

    # --- entries ---------------------------------------------------------------------------------

    def committed(self, entries: tuple[Entry, ...]) -> None:
        """Apply these entries, each exactly once and in order (L19)."""
        self.queue.extend(entries)
        if self._next_batch is None:
            self._apply_batch()

    def _apply_batch(self) -> None:
        """Apply entries for a few milliseconds."""
        self._next_batch = None
        queue = self.queue
        if self._restore is not None or self._is_stopped or not queue:
            return
        try:
            deadline = self._clock.seconds() + APPLY_TURN_SECONDS
            for _ in range(APPLY_TURN_ENTRIES_COUNT):
                self._apply(queue.popleft())
                # Check the time after each entry, since one entry may cost 10,000 times as much as another.
                if not queue or self._restore is not None or self._is_stopped or self._clock.seconds() >= deadline:
                    break
            if queue and self._restore is None and not self._is_stopped:
                self._next_batch = self._clock.callLater(0, self._apply_batch)
            self._applied()
        except FormatUnknown as error:
            self._environment.halt(str(error))
        except Exception as error:  # The state machine must not raise, so its state can no longer be trusted.
            self._events.defect(Failure())
            self._environment.halt(f"applying failed after entry {self.applied_id.index}: {error!r}")

    def _apply(self, entry: Entry) -> None:
        assert entry.index == self.applied_id.index + 1, (self.applied_id, entry.id)
        result = None
        if entry.kind is EntryKind.COMMAND:
            try:
                result = self.state_machine.apply(entry.index, entry.command)
            except FormatUnknown:
                # All nodes of hraft 0.1 skipped what they did not support, such as a wrong command of a program.
                if self.configuration.feature_level:
                    raise
            if self.own_results.commands:
                self.own_results.applied(entry, result)
        applied_id = self.applied_id = EntryId(entry.term, entry.index)
        self.entries_since_snapshot_count += 1
        self.bytes_since_snapshot += len(entry.line)
        policy = self._policy
        if self.entries_since_snapshot_count >= policy.entries_count or (
            self.bytes_since_snapshot >= policy.log_bytes and self._has_log_outgrown_state()
        ):
            self.is_snapshot_due = True
        if entry.configuration is not None:
            self._use_configuration(entry.configuration)
            is_member = entry.configuration.is_member(self._environment.node_id)
            self._events.configuration_committed(entry.configuration, entry.index, entry.term, is_member=is_member)
        if self._proposals.pending:
            self._proposals.applied(applied_id, result)
        if applied_id.index == self._marked_index:
            self._at_mark()

    def _has_log_outgrown_state(self) -> bool:
        """Return whether a snapshot is worth its cost. At a fixed interval, filling a store would take quadratic time."""
        # The present size counts, too, so that deleting keys soon makes room on the disk.
        state_bytes = min(self._snapshot_state_bytes, self._state_bytes())
        return self.bytes_since_snapshot >= min(state_bytes, self._environment.precautions.longest_log_bytes)

    def _state_bytes(self) -> int:
        quota = self._environment.precautions.quota
        return 0 if quota is None else quota.size_bytes(self.state_machine)

    def _use_configuration(self, configuration: Configuration) -> None:
        self.configuration = configuration
        use_feature_level = getattr(self.state_machine, "use_feature_level", None)
        if use_feature_level is not None:
            self._events.repaired(use_feature_level(configuration.feature_level))

    # --- snapshots -------------------------------------------------------------------------------

    def restore_now(self, snapshot: Snapshot) -> None:
        """Restore the state machine at the start, before anything is served (R8). Blocks. Raises LogCorrupted."""
        self.state_machine = self._read(snapshot)
        self._continue_after(snapshot)

    def expect_restore(self, snapshot: Snapshot) -> None:
        """Stop applying, because this snapshot replaces the state and all queued entries. Its file is not yet installed."""
        self._restore, self._is_restore_installed = snapshot, False
        self.queue.clear()
        self._proposals.fail_until(snapshot.index, "a snapshot from another leader replaced the log")

    def restore(self, snapshot: Snapshot) -> None:
        """Load the expected snapshot, whose file is installed now. Only one is loaded at a time (S13)."""
        if snapshot is self._restore:
            self._is_restore_installed = True
            self._load_next()

    def _load_next(self) -> None:
        """Load the expected snapshot, unless it is not yet installed, or another one is still being loaded.

        A newer snapshot may replace the expected one meanwhile. Its file has no name on the disk until its save is done.
        """
        snapshot = self._restore
        if snapshot is None or self.is_loading or not self._is_restore_installed:
            return
        self.is_loading = True
        self._environment.run_in_background(self._read, snapshot).addCallbacks(
            self._loaded, self._not_loaded, callbackArgs=(snapshot,), errbackArgs=(snapshot,)
        )

    def _read(self, snapshot: Snapshot) -> StateMachine:
        with self._environment.storage.read_snapshot(snapshot) as lines:
            return self.state_machine.restored(lines)

    def _loaded(self, state_machine: StateMachine, snapshot: Snapshot) -> None:
        self.is_loading = False
        if self._is_stopped:
            return
        if snapshot is not self._restore:
            self._load_next()
            return
        self.state_machine = state_machine
        self._continue_after(snapshot)
        self._restore = None
        self._events.snapshot_installed(snapshot)
        self._apply_batch()
        self._applied()

    def _not_loaded(self, failure: Failure, snapshot: Snapshot) -> None:
        self.is_loading = False
        if self._is_stopped:
            return
        if snapshot is not self._restore:
            self._load_next()
            return
        self._environment.halt(f"the received snapshot as of entry {snapshot.index} cannot be read: {failure.value!r}")

    def _continue_after(self, snapshot: Snapshot) -> None:
        self.applied_id = snapshot.id
        self._use_configuration(snapshot.configuration)
        self.snapshot_taken()
        if snapshot.index == self._marked_index:
            self._at_mark()

    def snapshot_taken(self) -> None:
        """Count from here until the next snapshot."""
        self.entries_since_snapshot_count = self.bytes_since_snapshot = 0
        self.is_snapshot_due = False
        self._snapshot_state_bytes = self._state_bytes()

    def stop(self) -> None:
        """Apply no more entries."""
        self._is_stopped = True
        if self._next_batch is not None:
            self._next_batch.cancel()
            self._next_batch = None


def _do_nothing() -> None:
    pass


class Compaction:
    """Takes snapshots, so that the log does not grow without limit (Section 5.1). One at a time.

    The state machine makes a shallow copy at once, which another thread writes to disk. Log entries are dropped only when the
    snapshot is on disk (S2). Some are kept for followers that are slightly behind, or that receive an older snapshot.
    """

    def __init__(self, environment: Environment, node: RaftNode, applier: Applier, events: EventLog) -> None:
        self._environment = environment
        self._clock = environment.clock
        self._node = node
        self._applier = applier
        self._events = events
        self._is_busy = False
        self._is_stopped = False
        self._not_before = 0.0
        #: The time that it took to write each snapshot.
        self.seconds = Histogram()
        self._began_at = 0.0

    def tick(self) -> None:
        """Take a snapshot if one is due."""
        applier = self._applier
        if not applier.is_snapshot_due or self._is_busy or self._is_stopped or applier.is_restoring:
            return
        if self._clock.seconds() < self._not_before:
            return
        snapshot = Snapshot(applier.applied_id.index, applier.applied_id.term, applier.configuration)
        lines = applier.state_machine.snapshot()
        applier.snapshot_taken()
        self._is_busy = True
        self._began_at = self._clock.seconds()
        writing = self._environment.run_in_background(self._environment.storage.write_snapshot, snapshot, lines)
        writing.addCallback(self._written, snapshot)
        writing.addErrback(self._failed)
        writing.addCallback(self._finished)

    def _written(self, _: object, snapshot: Snapshot) -> object:
        """Drop log entries, unless a newer snapshot was received meanwhile (S15)."""
        self.seconds.observe(self._clock.seconds() - self._began_at)
        node, policy = self._node, self._environment.snapshot_policy
        if self._is_stopped or snapshot.index <= node.status().snapshot_index:
            return None
        first_index = node.first_index_to_keep(policy.kept_entries_count, policy.kept_bytes, snapshot.index)
        needed_bytes = self._environment.precautions.needed_log_bytes
        needed_index = node.first_index_needed(snapshot.index, NEEDED_ENTRIES_COUNT, needed_bytes)
        node.compacted(snapshot, min(first_index, needed_index))
        self._events.snapshot_taken(snapshot)
        # The core keeps more entries if they are not yet persisted.
        return self._environment.run_in_writer(self._environment.storage.compact, node.status().first_index)

    def _failed(self, failure: Failure) -> None:
        if self._is_stopped:
            return
        if not failure.check(StorageFull):
            self._environment.halt(f"taking a snapshot failed: {in_words(failure.value)}")
            return
        self._not_before = self._clock.seconds() + SNAPSHOT_RETRY_SECONDS
        self._applier.is_snapshot_due = True
        self._events.snapshot_not_taken(str(failure.value))

    def _finished(self, _: object) -> None:
        self._is_busy = False

    def stop(self) -> None:
        """Take no more snapshots, and ignore the one that is being written."""
        self._is_stopped = True


class Backup(msgspec.Struct, frozen=True):
    """A backup in progress: the bytes of a snapshot file with the state after entry `snapshot.index`.

    The state was copied shallowly, so the node can continue. The file is encoded part by part in another thread.
    """

    snapshot: Snapshot
    parts: Iterator[bytes]
    run_in_background: RunInThread

    def next_part(self) -> Deferred[bytes]:
        """Return the next bytes of the file, empty at its end. Call this only after the previous Deferred has fired."""
        return self.run_in_background(next, self.parts, b"")
