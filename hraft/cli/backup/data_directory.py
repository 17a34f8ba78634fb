"""Reads a data directory that may be damaged, and diagnoses the damage.

This module reads the snapshots and the valid part of the log. It changes nothing on disk, except that `held` can create the lock
file. The section "What a start does" in docs/internals/disk-format.md describes how a starting node handles the same damage.
"""

import os
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from glob import escape, glob

from hraft.cli.backup.snapshot_files import ReadOnlyFileSystem, has_store, opened, read_store
from hraft.errors import BadCommand, Compacted, DirectoryUnusable, FormatUnknown, LogCorrupted, format_error
from hraft.kv.commands import decode_command
from hraft.kv.store import KeyValueStore
from hraft.raft.types import ORIGIN, Configuration, Entry, EntryId, EntryKind, Snapshot
from hraft.storage.commit_hint import read_commit_hint
from hraft.storage.directory import (
    DataDirectory,
    Identity,
    has_data,
    lock_directory,
    missing_identity,
    missing_log,
    read_identity,
)
from hraft.storage.files import File, FileSystem, LocalFile, LocalFileSystem, data_loss_advice, names_in, unreadable_as_damage
from hraft.storage.log import SEGMENT_NAME, FoundLog, LogDamaged, read_log
from hraft.storage.log_end import read_log_end
from hraft.storage.missing_files import missing_beginning, missing_end
from hraft.storage.snapshots import SNAPSHOT_NAME, read_lines, snapshot_name, verified

_BLOCK_BYTES = 4096


class _SalvagingFileSystem(LocalFileSystem):
    """Opens files read-only, and reads them only up to their first unreadable block, so that the data before it can be used."""

    def __init__(self) -> None:
        super().__init__()
        #: A description of the problem for each file that has an unreadable block, by path.
        self.unreadable: dict[str, str] = {}

    def open(self, path: str) -> File:
        return _SalvagedFile(path, self.unreadable)


class _SalvagedFile(LocalFile):
    def __init__(self, path: str, unreadable: dict[str, str]) -> None:
        super().__init__(path, os.O_RDONLY)
        self._unreadable = unreadable

    def read(self, offset: int, length: int) -> bytes:
        data = bytearray()
        end = offset + length
        try:
            with unreadable_as_damage(self.path):
                for start in range(offset, end, _BLOCK_BYTES):
                    data += super().read(start, min(_BLOCK_BYTES, end - start))
        except LogCorrupted as error:
            self._unreadable[self.path] = str(error)
        return bytes(data)


@contextmanager
def held(directory: str, to_change: bool = False, advice: str = "") -> Iterator[str]:
    """Lock an existing data directory, so that no node can use it, and yield its absolute path. Raises DirectoryUnusable.

    If the lock file is missing, no node is running. The file is then created only if `to_change` is true, which means that the
    caller will write to the directory. `advice` is added to the error if a node is running.
    """
    path = os.path.abspath(os.path.expanduser(directory))
    if not os.path.isdir(path):
        raise DirectoryUnusable(f"{path} is not a directory; pass the data directory of a node")
    lock = None
    try:
        lock = lock_directory(path, os.O_CREAT | os.O_RDWR if to_change else os.O_RDONLY)
    except FileNotFoundError:
        pass
    except DirectoryUnusable as error:
        raise DirectoryUnusable(f"{error}{advice}") from error.__cause__
    except OSError as error:
        raise DirectoryUnusable(f"{path} cannot be used: {format_error(error)}") from error
    try:
        yield path
    finally:
        if lock is not None:
            os.close(lock)


# --- contents ---------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class FoundSnapshot:
    """A snapshot file. If it is damaged, `snapshot` is None and `problem` describes the damage."""

    name: str
    size_bytes: int
    snapshot: Snapshot | None
    problem: str = ""


@dataclass(frozen=True, slots=True)
class FoundSegment:
    """A log segment, or the valid part of a damaged one."""

    name: str
    size_bytes: int
    batches_count: int
    last_index: int


@dataclass(frozen=True, slots=True)
class Contents:
    """Everything that could be read from a data directory."""

    path: str
    identity: Identity
    #: The log, up to the `damage` if there is any.
    log: FoundLog
    damage: LogDamaged | None
    segments: tuple[FoundSegment, ...]
    snapshots: tuple[FoundSnapshot, ...]
    #: A description of the entries that are missing between the newest valid snapshot and the log; empty if there are none.
    gap: str
    #: A description of the entries that are missing at the end of the log; empty if no loss is detected, or if `damage` is set.
    lost_end: str
    #: A description of each file with an unreadable block, except for snapshots. A node cannot start with such a file.
    unreadable: tuple[str, ...]

    @property
    def newest(self) -> Snapshot | None:
        """The newest valid snapshot."""
        return self.snapshot_at(None)

    def snapshot_at(self, index: int | None) -> Snapshot | None:
        """Return the newest valid snapshot whose index is at most `index`, or None. An `index` of None means no limit."""
        sound = [found.snapshot for found in self.snapshots if found.snapshot is not None]
        return max((each for each in sound if index is None or each.index <= index), key=lambda each: each.index, default=None)

    def entries_after(self, snapshot: Snapshot | None) -> Sequence[Entry]:
        """Return the log entries that follow `snapshot`, or the entries from index 1 on if `snapshot` is None.

        The result is empty if the log does not continue from that point.
        """
        log, index = self.log, snapshot.index if snapshot else 0
        if log.first_index == index + 1 and (not snapshot or not log.entries or log.entries[0].term >= snapshot.term):
            return log.entries
        if snapshot and log.first_index <= index < log.next_index and log.entry(index).term == snapshot.term:
            return log.entries[index + 1 - log.first_index :]
        return ()


def read_contents(path: str, identity: Identity | None = None) -> Contents:
    """Read and verify all files of a data directory. If `identity` is given, it is used instead of node.json.

    Raises DirectoryUnusable if `path` is not a data directory, and DirectoryUnusable or OSError if a file cannot be used. Raises
    LogCorrupted if node.json is missing or damaged, or if the file names are inconsistent. Raises FormatUnknown if node.json or a
    snapshot has an unsupported format.
    """
    files = _SalvagingFileSystem()
    identity = identity or identity_of(path)
    if identity is None and has_data(path):
        raise LogCorrupted(missing_identity(path))
    if identity is None:
        raise DirectoryUnusable(
            f"{path} is not the data directory of a node: node.json is missing; pass the path that the node was started with"
        )
    try:
        snapshots = _snapshots(ReadOnlyFileSystem(), f"{path}/snapshots", identity.cluster_id)
        covered_index = max((each.snapshot.index for each in snapshots if each.snapshot is not None), default=0)
        log, damage = _read_log(files, f"{path}/log", covered_index)
        segments = _segments(files, f"{path}/log", log)
        end, committed = read_log_end(files, path, identity.cluster_id), read_commit_hint(files, f"{path}/log")
    except OSError as error:
        raise DirectoryUnusable(f"{path} cannot be read: {format_error(error)}") from error
    lost_end = "" if damage else missing_end(path, log, covered_index, end, committed)
    gap = missing_beginning(path, log, covered_index, end)
    return Contents(path, identity, log, damage, segments, snapshots, gap, lost_end, tuple(files.unreadable.values()))


def identity_of(path: str) -> Identity | None:
    """Read node.json, or return None if it is missing. Raises LogCorrupted if it is damaged or unreadable, and FormatUnknown."""
    with unreadable_as_damage(f"{path}/node.json"):
        return read_identity(ReadOnlyFileSystem(), path)


def guess_cluster_id(path: str) -> str:
    """Return the cluster id of a directory that has lost its node.json, as found in its other files; "" if none has it."""
    for name in sorted(glob(f"{escape(path)}/snapshots/*.jsonl"), reverse=True):
        with suppress(LogCorrupted), opened(name) as (_, layout):
            return layout.cluster_id
    end = read_log_end(_SalvagingFileSystem(), path, None)
    return "" if end is None else end.cluster_id


def _read_log(files: FileSystem, directory: str, covered_index: int) -> tuple[FoundLog, LogDamaged | None]:
    try:
        return read_log(files, directory, 0, covered_index), None
    except FileNotFoundError:
        return FoundLog(), None
    except LogDamaged as damage:
        return damage.found, damage


def _segments(files: FileSystem, directory: str, log: FoundLog) -> tuple[FoundSegment, ...]:
    if not log.segments:
        return ()
    first_batches = [int(SEGMENT_NAME.fullmatch(segment.name).group(1)) for segment in log.segments]  # type: ignore[union-attr]
    ends = [*first_batches[1:], log.last_batch + 1]
    return tuple(
        FoundSegment(segment.name, _size_bytes(files, f"{directory}/{segment.name}"), end - begin, segment.last_index)
        for segment, begin, end in zip(log.segments, first_batches, ends, strict=True)
    )


def _snapshots(files: LocalFileSystem, directory: str, cluster_id: str) -> tuple[FoundSnapshot, ...]:
    names = [name for name in names_in(files, directory) if SNAPSHOT_NAME.fullmatch(name)]
    return tuple(_snapshot(files, directory, name, cluster_id) for name in names)


def _snapshot(files: FileSystem, directory: str, name: str, cluster_id: str) -> FoundSnapshot:
    path = f"{directory}/{name}"
    size_bytes = _size_bytes(files, path)
    try:
        snapshot = verified(files, path, cluster_id)
    except FormatUnknown:
        raise
    except LogCorrupted as error:
        return FoundSnapshot(name, size_bytes, None, str(error))
    if snapshot_name(snapshot.id) != name:
        return FoundSnapshot(name, size_bytes, None, f"{path} contains the snapshot {snapshot_name(snapshot.id)}")
    return FoundSnapshot(name, size_bytes, snapshot)


def _size_bytes(files: FileSystem, path: str) -> int:
    file = files.open(path)
    try:
        return file.size()
    finally:
        file.close()


# --- replaying --------------------------------------------------------------------------------------
#
# A single data directory does not show which of its last log entries were committed. So replaying applies all of them, committed
# or not.


#: Enough of a snapshot's state to match `STORE_START`.


@dataclass(frozen=True, slots=True)
class State:
    """The key-value store and the cluster membership that result from replaying the log up to the entry `last`."""

    store: KeyValueStore
    last: EntryId
    configuration: Configuration
    #: The entries that were not applied, because this version does not support their commands.
    skipped: tuple[Entry, ...]
    #: A message for each repair that was made to old data while replaying.
    repairs: tuple[str, ...]


def state_at(contents: Contents, index: int | None = None) -> State:
    """Replay the log, and return the state after the entry `index`, or after the last entry if `index` is None.

    Raises Compacted if the snapshots and the log in the directory do not cover that entry.
    """
    snapshot = contents.snapshot_at(index)
    entries = contents.entries_after(snapshot)
    last = snapshot.id if snapshot else ORIGIN
    newest_index = entries[-1].index if entries else last.index
    if index is not None and not last.index <= index <= newest_index:
        raise Compacted(_out_of_reach(contents, index))
    if snapshot is None and not entries:
        raise Compacted(
            f"{contents.path} contains no usable state: no valid snapshot, and no log that begins with entry 1; use another "
            "member, `hraft restore` with a backup, or an empty directory for a new cluster"
        )
    store = _restored(contents, snapshot) if snapshot else KeyValueStore()
    configuration = snapshot.configuration if snapshot else Configuration()
    skipped, repairs = [], store.use_feature_level(configuration.feature_level)
    for entry in entries:
        if index is not None and entry.index > index:
            break
        if entry.kind is EntryKind.COMMAND:
            try:
                store.apply(entry.index, entry.command)
            except FormatUnknown:
                skipped.append(entry)
        if entry.configuration is not None:
            configuration = entry.configuration
            repairs += store.use_feature_level(configuration.feature_level)
        last = entry.id
    return State(store, last, configuration, tuple(skipped), tuple(repairs))


def _restored(contents: Contents, snapshot: Snapshot) -> KeyValueStore:
    return read_store(_path_of(contents, snapshot))[1]


def _path_of(contents: Contents, snapshot: Snapshot) -> str:
    return f"{contents.path}/snapshots/{snapshot_name(snapshot.id)}"


@contextmanager
def lines_of(contents: Contents, snapshot: Snapshot) -> Iterator[Iterator[bytes]]:
    """Open a snapshot, and yield an iterator over the state machine's lines. The iterator may raise LogCorrupted."""
    with opened(_path_of(contents, snapshot)) as (file, layout):
        yield read_lines(file.read, layout, file.path)


def is_of_an_application(contents: Contents) -> bool | None:
    """Return whether the directory holds an application's own state machine instead of the key-value store.

    Return None if there is no valid snapshot to tell from.
    """
    return None if contents.newest is None else not has_store(_path_of(contents, contents.newest))


def _out_of_reach(contents: Contents, index: int) -> str:
    shown = [(0, contents.entries_after(None))]
    shown += [(found.snapshot.index, contents.entries_after(found.snapshot)) for found in contents.snapshots if found.snapshot]
    spans = [(begin or 1, entries[-1].index if entries else begin) for begin, entries in shown if begin or entries]
    told = ", ".join(f"{first} to {last}" if first < last else f"{first}" for first, last in spans) or "none"
    return f"{contents.path} does not contain the state at entry {index}; available entries: {told}"


# --- diagnosis --------------------------------------------------------------------------------------


_TORN = "the last write was interrupted and was probably never acknowledged; the next start removes it"
_COVERED = "a valid snapshot contains all lost entries, so the next start ignores this; check the disk"
_SET_ASIDE = "the log still has the entries that this snapshot covers; the next start renames the snapshot file"


@dataclass(frozen=True, slots=True)
class Diagnosis:
    """A problem in a data directory.

    If `is_damage` is true, a node cannot start with the directory. Otherwise the node repairs or ignores the problem when it
    starts.
    """

    problem: str
    advice: str
    is_damage: bool


def diagnose_contents(contents: Contents) -> tuple[Diagnosis, ...]:
    """Diagnose how the directory differs from that of a cleanly stopped node.

    The problems that prevent a node from starting come first.
    """
    checks = (_of_directory, _of_log, _of_snapshots, _of_state, _of_commands)
    found = [verdict for check in checks for verdict in check(contents)]
    return tuple(sorted(found, key=lambda verdict: not verdict.is_damage))


def _of_directory(contents: Contents) -> list[Diagnosis]:
    """Find the reasons why a node would refuse to start with this directory even if all its files are valid."""
    directory = DataDirectory(contents.path)
    directory.identity = contents.identity
    mark = directory.mark()
    found = [] if mark is None else [Diagnosis(*mark, True)]
    is_explained = contents.damage or contents.lost_end or contents.unreadable or directory.is_founding
    if contents.newest is None and contents.log.next_index == 1 and not is_explained:
        found.append(Diagnosis(*missing_log(contents.path, contents.identity), True))
    return found


def _of_log(contents: Contents) -> list[Diagnosis]:
    log, path = contents.log, contents.path
    found = [Diagnosis(problem, data_loss_advice(path), True) for problem in contents.unreadable]
    if contents.damage is not None:
        found.append(Diagnosis(contents.damage.problem, data_loss_advice(path), True))
    for problem in log.covered:
        # The reader first tries to start again at the damaged segment. If that fails, it has recorded the same problem twice.
        if contents.damage is None or problem != contents.damage.problem:
            found.append(Diagnosis(problem, _COVERED, False))
    if log.torn is not None and not contents.lost_end and not contents.unreadable and not _of_directory(contents):
        problem = f"{path}/log/{log.torn.name}, byte {log.torn.end} of {log.torn.size}: batch {log.torn.batch} is incomplete"
        found.append(Diagnosis(problem, _TORN, False))
    found += [Diagnosis(problem, data_loss_advice(path), True) for problem in (contents.gap, contents.lost_end) if problem]
    newest = contents.newest
    is_void = newest is not None and log.segments and log.next_index != newest.index + 1 and not contents.entries_after(newest)
    has_lost_entries = contents.damage is not None or contents.gap or contents.lost_end
    if newest is not None and is_void and not has_lost_entries and not _ends_with(contents):
        problem = f"{path}/log ends with entry {log.next_index - 1}, before the snapshot of entry {newest.index}"
        found.append(
            Diagnosis(problem, "the installation of a snapshot was interrupted; the next start begins a new log after it", False)
        )
    return found


def _ends_with(contents: Contents) -> bool:
    """Return whether the last log entry is also the last entry that the newest snapshot covers."""
    newest, log = contents.newest, contents.log
    return newest is not None and bool(log.entries) and log.entries[-1].id == newest.id


def _of_snapshots(contents: Contents) -> list[Diagnosis]:
    found = []
    newest_index = contents.newest.index if contents.newest else 0
    for each in contents.snapshots:
        if each.snapshot is not None:
            continue
        is_newer = int(each.name[:20]) > newest_index
        if is_newer and contents.gap:
            found.append(Diagnosis(each.problem, data_loss_advice(contents.path), True))
        elif is_newer:
            found.append(Diagnosis(each.problem, _SET_ASIDE, False))
        else:
            found.append(Diagnosis(each.problem, "a newer snapshot exists, so this one is not needed", False))
    return found


def _of_state(contents: Contents) -> list[Diagnosis]:
    """If the newest snapshot contains the key-value store, load it as a node would, and return a diagnosis if that fails."""
    newest = contents.newest
    if newest is None:
        return []
    path = _path_of(contents, newest)
    try:
        if has_store(path):
            read_store(path)
    except LogCorrupted as error:
        return [Diagnosis(str(error), data_loss_advice(contents.path), True)]
    return []


def _of_commands(contents: Contents) -> list[Diagnosis]:
    """Report the first unsupported command after the newest snapshot that would make a key-value node stop."""
    newest = contents.newest
    level = newest.configuration.feature_level if newest else 0
    supported_count, stopping = 0, []
    for entry in contents.entries_after(newest):
        if entry.configuration is not None:
            level = entry.configuration.feature_level
        if entry.kind is EntryKind.COMMAND:
            try:
                decode_command(entry.command)
                supported_count += 1
            except BadCommand:
                stopping += [entry] if level else []  # At feature level 0, nodes skip an unsupported command instead of stopping.
    if not stopping:
        return []
    # Report nothing if the log belongs to an application with its own state machine, because the store cannot decode its commands
    # anyway. A snapshot shows whose log it is. Without a snapshot, assume that it is the store's if the supported commands are at
    # least as many as those in `stopping`.
    is_store = has_store(_path_of(contents, newest)) if newest else supported_count >= len(stopping)
    if not is_store:
        return []
    advice = (
        "if a later version of hraft wrote it, use that version; otherwise this command stops every member, and "
        f"`hraft recover --skip-unsupported {contents.path}` shows what a new cluster without it would contain"
    )
    return [Diagnosis(f"{contents.path}/log contains the unsupported {shown_entry(stopping[0])}", advice, True)]


def shown_entry(entry: Entry) -> str:
    """Return the index of an entry and the beginning of its command, for a message."""
    return f"command of entry {entry.index}, {entry.command[:80]!r}"
