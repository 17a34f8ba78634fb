"""The storage of one node: its log and its snapshots.

A snapshot is made durable before the log entries that it covers are removed. So after a crash, the log either continues the
newest snapshot or is replaced by it. docs/disk-format.md describes the recovery in both cases.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, suppress

import msgspec

from hraft import limits
from hraft.errors import LogCorrupted
from hraft.feature_level import FEATURE_LEVEL
from hraft.raft.types import ORIGIN, Configuration, Entry, EntryId, HardState, Save, Snapshot
from hraft.storage.commit_note import read_commit_note, write_commit_note
from hraft.storage.files import (
    FailStop,
    FileSystem,
    after_a_loss,
    is_full,
    sync_directory,
    unless_out_of_descriptors,
    wait_for_descriptor,
)
from hraft.storage.log import SEGMENT_BYTES, SEGMENT_PADDING_BYTES, FoundLog, Journal, read_log, repair
from hraft.storage.log_end import LogEnd, read_log_end, write_log_end
from hraft.storage.missing_files import missing_beginning, missing_end
from hraft.storage.snapshots import FoundSnapshots, ReceivedSnapshot, SnapshotFile, Snapshots, encode, snapshot_name

#: A cluster that must not repeat the indexes and revisions of an earlier one continues at the present time in this unit. No
#: cluster writes faster than this clock.
INDEX_NANOSECONDS = 10_000
#: A time in 2014, in that unit. Every clock that is set has passed it, and no cluster counts that far by itself.
PAST_TIME_INDEX = 2**47


def begin_cluster(
    file_system: FileSystem,
    path: str,
    cluster_id: str,
    index: int,
    voters: Mapping[str, str],
    lines: Iterable[bytes],
    term: int = 1,
) -> None:
    """Write the snapshot with which a new cluster begins, as after the entry at `index`. There must be no other data."""
    storage = Storage(file_system, path, cluster_id)
    storage.recover()
    storage.write_snapshot(Snapshot(index, term, Configuration(voters, feature_level=FEATURE_LEVEL)), lines)
    storage.close()


class Recovered(msgspec.Struct, frozen=True):
    """The state read from storage at startup.

    `entries` are contiguous and start after `base`. If there is a snapshot, `base.index <= snapshot.index`. `notes` are messages
    for the node's log, for example about a torn tail that was removed. `committed` is the entry passed to `Storage.note_commit`.
    """

    hard_state: HardState = HardState()
    snapshot: Snapshot | None = None
    base: EntryId = ORIGIN
    entries: Sequence[Entry] = ()
    notes: tuple[str, ...] = ()
    committed: EntryId = ORIGIN


class Storage:
    """The storage of one node. All methods may block, so call them from worker threads: `save` and `compact` from one thread.

    Methods raise StorageFull if nothing was changed and the same call may be repeated. After StorageFailed, it must not be.
    """

    def __init__(
        self,
        file_system: FileSystem,
        path: str,
        cluster_id: str,
        segment_bytes: int = SEGMENT_BYTES,
        padding_bytes: int = SEGMENT_PADDING_BYTES,
        pace: Callable[[Iterable[bytes]], Iterator[bytes]] = iter,
        start: int = 0,
    ) -> None:
        """`pace` wraps the iterators over a snapshot's lines. It can slow them down to leave CPU time for other threads.

        `start` is the result of `DataDirectory.count_start`.
        """
        self._start = start
        self._file_system = file_system
        self._path = path
        self._cluster_id = cluster_id
        self._log_path = f"{path}/log"
        self._segment_bytes = segment_bytes
        self._padding_bytes = padding_bytes
        self._pace = pace
        self._fail_stop = FailStop(path, lambda: 0 if self._journal is None else self._journal.last_index)
        self._snapshots = Snapshots(file_system, f"{path}/snapshots", cluster_id, self._fail_stop, pace)
        self._journal: Journal | None = None
        #: The segment that `log_end` names durably.
        self._noted_segment = ""

    def recover(self) -> Recovered:
        """Read the stored state and remove a torn tail durably. Call this once, before any other method.

        Everything is verified before anything is changed. Raises LogCorrupted, FormatUnknown.
        """
        with self._fail_stop:
            snapshots = self._snapshots.recover()
            newest = snapshots.newest
            covered_index = newest.index if newest else 0
            log = read_log(self._file_system, self._log_path, covered_index - limits.KEPT_ENTRIES_COUNT, covered_index)
            end = read_log_end(self._file_system, self._path, self._cluster_id)
            committed = read_commit_note(self._file_system, self._log_path)
            self._check_complete(log, snapshots, end, committed)
            notes = (*self._torn_notes(log), *self._covered_notes(log, covered_index), *self._damaged_notes(snapshots))
            # Only now: `mv` would put a folder that was moved away into the new one.
            self._file_system.make_directory(self._log_path)
            self._file_system.make_directory(f"{self._path}/snapshots")
            sync_directory(self._file_system, self._path)
            repair(self._file_system, self._log_path, log)
            self._snapshots.set_aside(snapshots)
            journal = self._journal = Journal(self._file_system, self._log_path, log, self._segment_bytes, self._padding_bytes)
            # Only what is durable may be noted or acknowledged.
            journal.sync()
            sync_directory(self._file_system, f"{self._path}/snapshots")
            self._note_end(journal, is_durable=True)
            if newest is None:
                found = Recovered(log.hard_state, None, ORIGIN, log.entries, notes)
            else:
                found = self._match_log_to_snapshot(journal, log, newest, notes)
                self._note_new_segment(journal)
            return msgspec.structs.replace(found, committed=committed)

    def save(self, save: Save) -> None:
        """Write the hard state (the term and the vote), entries and truncation durably.

        `save.install` installs the snapshot of a completed ReceivedSnapshot.
        """
        journal = self._opened()
        with self._fail_stop:
            if save.install is not None:
                self._snapshots.install(save.install.snapshot)
                if not save.install.keep_suffix:
                    journal.reset(save.hard_state, save.install.snapshot.index + 1, save.entries)
                    self._note_new_segment(journal)
                    return
            journal.append(save.hard_state, save.truncate_from, save.entries)
            self._note_new_segment(journal)

    def check_files(self) -> None:
        """Raise StorageFailed if a file was deleted, moved or replaced, so that a start would not find all that was saved.

        This also records how far the log has reached. Call it from the thread of `save`.
        """
        journal = self._opened()
        with self._fail_stop, unless_out_of_descriptors():
            try:
                journal.check_files()
                self._snapshots.check_files()
            except FileNotFoundError:
                # If the path leads to a copy now, this tells the next start whether that is complete.
                with suppress(OSError):
                    self._note_end(journal, is_durable=True)
                raise
            self._note_end(journal, is_durable=False)

    def note_commit(self, entry_id: EntryId) -> None:
        """Record that this entry of the log is committed; `recover` returns it. The record may be lost in a crash.

        This runs several times a second, so of all files it checks only the segment that takes the writes.
        """
        journal = self._opened()
        if not journal.is_at_path():
            self.check_files()
        with self._fail_stop:
            self._note_end(journal, is_durable=False)
            write_commit_note(self._file_system, self._log_path, entry_id)

    def compact(self, first_index: int) -> None:
        """Remove entries below `first_index` and old snapshots. Some of the entries may be kept."""
        journal = self._opened()
        newest = self._snapshots.newest
        with self._fail_stop:
            if newest is None:
                return
            journal.compact(min(first_index, newest.index + 1))
            self._snapshots.prune()

    def write_snapshot(self, snapshot: Snapshot, lines: Iterable[bytes]) -> None:
        """Write a snapshot durably. May run in another thread at the same time as `save`."""
        with self._fail_stop:
            self._snapshots.write(snapshot, self._pace(lines))

    def encode_snapshot(self, snapshot: Snapshot, lines: Iterable[bytes]) -> Iterator[bytes]:
        """Yield the bytes that `write_snapshot` would write, without accessing the disk."""
        return encode(snapshot, self._cluster_id, self._pace(lines))

    def read_snapshot(self, snapshot: Snapshot) -> AbstractContextManager[Iterator[bytes]]:
        """Open a snapshot and iterate over the state machine's lines, verifying them while reading. Raises LogCorrupted."""
        return self._snapshots.read(snapshot)

    def open_snapshot(self) -> SnapshotFile:
        """Open the newest durable snapshot for sending."""
        with self._fail_stop:
            return self._snapshots.open()

    def receive_snapshot(self, snapshot: Snapshot) -> ReceivedSnapshot:
        """Return a writer for a snapshot that a peer sends."""
        with self._fail_stop:
            return self._snapshots.receive(snapshot)

    def close(self) -> None:
        journal = self._journal
        if journal is None:
            return
        try:
            if not self._fail_stop.failed:
                with self._fail_stop, unless_out_of_descriptors():
                    self._note_end(journal, is_durable=True)
        finally:
            self._journal = None
            journal.close(trim=not self._fail_stop.failed)

    # --- the end of the log ----------------------------------------------------------------------

    def _note_new_segment(self, journal: Journal) -> None:
        """Note a new segment durably before anything in it is acknowledged. Other batches are noted later, without a sync."""
        if journal.last_segment != self._noted_segment:
            wait_for_descriptor(lambda: self._note_end(journal, is_durable=True))

    def _note_end(self, journal: Journal, is_durable: bool) -> None:
        newest = self._snapshots.newest
        snapshot = snapshot_name(newest.id) if newest else ""
        end = LogEnd(self._cluster_id, journal.last_batch, journal.last_segment, journal.first_segment, snapshot, self._start)
        try:
            write_log_end(self._file_system, self._path, end, is_durable)
        except OSError as error:
            # A log is valid without the note, so a node can start and delete keys on a full disk. But without both, a snapshot
            # would look as if its log was deleted.
            if not is_full(error) or (is_durable and not end.batch):
                raise
        else:
            if is_durable:
                self._noted_segment = end.segment

    # --- recovery --------------------------------------------------------------------------------

    def _check_complete(self, log: FoundLog, snapshots: FoundSnapshots, end: LogEnd | None, committed: EntryId) -> None:
        """Raise LogCorrupted if entries are missing at the beginning or at the end of the log."""
        path, covered_index = self._path, snapshots.newest.index if snapshots.newest else 0
        problem = missing_beginning(path, log, covered_index, end) or missing_end(path, log, covered_index, end, committed)
        if problem:
            raise LogCorrupted(". ".join((problem, *(damage for _, damage in snapshots.damaged), after_a_loss(path))))

    def _match_log_to_snapshot(self, journal: Journal, log: FoundLog, newest: Snapshot, notes: tuple[str, ...]) -> Recovered:
        """Return the entries that follow the snapshot. If the log conflicts with the snapshot, remove the whole log durably."""
        # If damage was skipped, the log may not contain the snapshot's last entry. Terms never decrease within a log, so if the
        # first entry has a lower term than the snapshot, the log conflicts with it. Otherwise the leader that created the first
        # entry already had the snapshot's last entry.
        if log.first_index == newest.index + 1 and (not log.entries or log.entries[0].term >= newest.term):
            return Recovered(log.hard_state, newest, newest.id, log.entries, notes)
        if log.first_index <= newest.index < log.next_index and log.entry(newest.index).term == newest.term:
            return Recovered(log.hard_state, newest, log.entries[0].id, log.entries[1:], notes)
        # The snapshot came from a leader of its term or a later one. This node cannot have voted in that term without having
        # saved it, so a vote of None is correct.
        hard_state = log.hard_state if log.hard_state.term >= newest.term else HardState(newest.term)
        journal.reset(hard_state, newest.index + 1)
        if log.entries:
            note = (
                f"{self._log_path}: removed entries {log.first_index} to {log.next_index - 1}, because the snapshot at entry "
                f"{newest.index} of term {newest.term}, which was being installed when the node stopped, replaces them"
            )
            notes = (*notes, note)
        return Recovered(hard_state, newest, newest.id, (), notes)

    def _torn_notes(self, log: FoundLog) -> Iterator[str]:
        if log.torn is not None:
            yield (
                f"{self._log_path}/{log.torn.name}: removed the incomplete last batch {log.torn.batch}, because the node or its "
                f"machine stopped before it was acknowledged (byte {log.torn.end} to {log.torn.size})"
            )

    def _covered_notes(self, log: FoundLog, covered_index: int) -> Iterator[str]:
        for problem in log.covered:
            yield (
                f"{problem}; ignored, because the snapshot at entry {covered_index} contains all that was lost. Check this disk, "
                "unless the directory was copied over an older one, as with rsync without --delete"
            )

    def _damaged_notes(self, snapshots: FoundSnapshots) -> Iterator[str]:
        for name, problem in snapshots.damaged:
            yield f"{problem}; renamed to {name}.damaged, because the log contains all entries since the previous snapshot"

    def _opened(self) -> Journal:
        if self._journal is None:
            raise ValueError(f"the storage in {self._path} is not open: call recover() first, and nothing after close()")
        return self._journal
