"""The log in memory, and the tracking of which entries are persisted and which cluster configurations the log contains.

    base          first_index                    last
    (term, idx)   idx + 1, ............., idx + n

`base` identifies the entry just before the first one that the log keeps. The log stores only the term and index of that entry;
its effect is contained in the snapshot.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Sequence
from operator import attrgetter

from hraft.errors import Compacted
from hraft.raft.types import (
    ORIGIN,
    Configuration,
    Entry,
    EntryId,
    HardState,
    Install,
    InvariantBroken,
    Save,
    Snapshot,
    require,
    size_of,
)

_term = attrgetter("term")


class Log:
    """The log entries in memory. Their indexes are consecutive, and their terms never decrease.

    `base` identifies the entry just before the first one in memory: the last compacted entry, or ORIGIN if nothing was compacted.
    """

    def __init__(self, base: EntryId = ORIGIN, entries: Sequence[Entry] = ()) -> None:
        self.base = base
        # `first_index` and `last_index` are attributes and not properties for speed: they are read several times per message.
        self.first_index = base.index + 1
        self.last_index = base.index
        self._entries: list[Entry] = []
        for entry in entries:
            self.append(entry)

    @property
    def last(self) -> EntryId:
        return self._entries[-1].id if self._entries else self.base

    def term_at(self, index: int) -> int:
        """Return the term of an entry. Raises Compacted below `base`, IndexError past the end."""
        if index == self.base.index:
            return self.base.term
        return self.entry_at(index).term

    def entry_at(self, index: int) -> Entry:
        """Return one entry. Raises Compacted at or below `base`, IndexError past the end."""
        if index < self.first_index:
            raise Compacted(f"entry {index} is no longer in the log, which begins at {self.first_index}")
        if index > self.last_index:
            raise IndexError(f"entry {index} is past the end of the log, {self.last_index}")
        return self._entries[index - self.first_index]

    def holds(self, entry_id: EntryId) -> bool:
        """Return whether the log has an entry with this index and term: the consistency check of Section 3.5.

        The last compacted entry, `base`, counts as part of the log.
        """
        if not self.base.index <= entry_id.index <= self.last_index:
            return False
        return self.term_at(entry_id.index) == entry_id.term

    def append(self, entry: Entry) -> None:
        previous = self._entries[-1] if self._entries else self.base
        if entry.index != previous.index + 1 or entry.term < previous.term:
            raise InvariantBroken(f"entry {entry.index}, term {entry.term}, cannot follow {previous.index}, term {previous.term}")
        self._entries.append(entry)
        self.last_index = entry.index

    def truncate_from(self, index: int) -> None:
        """Drop a conflicting suffix: the entry at `index` and all that follow it."""
        require(self.base.index < index <= self.last_index, f"cannot truncate {self.first_index}..{self.last_index} from {index}")
        del self._entries[index - self.first_index :]
        self.last_index = index - 1

    def compact(self, first_index: int) -> None:
        """Drop the entries before `first_index`. Does nothing if they are gone already."""
        if first_index <= self.first_index:
            return
        base = EntryId(self.term_at(first_index - 1), first_index - 1)
        del self._entries[: first_index - self.first_index]
        self.base, self.first_index = base, first_index

    def reset(self, base: EntryId) -> None:
        """Drop all entries, because a snapshot replaces the log up to `base`."""
        self._entries.clear()
        self.base, self.first_index, self.last_index = base, base.index + 1, base.index

    def slice(self, first_index: int, entries_count: int, size_bytes: int) -> tuple[Entry, ...]:
        """Return consecutive entries from `first_index` on: at most `entries_count` entries and `size_bytes` bytes.

        The first entry is returned even if it alone exceeds `size_bytes`, so that a large entry can still be sent.
        """
        start = first_index - self.first_index
        if start < 0:
            raise InvariantBroken("the entries are compacted away")
        taken = self._entries[start : start + entries_count]
        if size_of(taken) > size_bytes:
            room = size_bytes
            for count, entry in enumerate(taken):
                room -= entry.size_bytes
                if room < 0 and count > 0:
                    return tuple(taken[:count])
        return tuple(taken)

    def between(self, first_index: int, last_index: int) -> tuple[Entry, ...]:
        """Return the entries `first_index` to `last_index`, both included."""
        start = first_index - self.first_index
        if start < 0:
            raise InvariantBroken("the entries are compacted away")
        return tuple(self._entries[start : start + last_index - first_index + 1])

    def first_index_of_term_at(self, index: int) -> int:
        """Return the index of the first entry that has the same term as the entry at `index`.

        A follower sends this index as a hint when it rejects an AppendEntries (Section 3.5).
        """
        term = self.term_at(index)
        if index == self.base.index:
            return index
        return self.first_index + bisect_left(self._entries, term, hi=index - self.base.index, key=_term)

    def last_index_of_term(self, term: int, at_most: int) -> int | None:
        """Return the index of the last entry of `term` at or before the index `at_most`, or None if there is none.

        The leader uses this to find where to resend from, after a follower has reported a conflict in `term`. If `at_most` is
        before `base`, the index of `base` is used instead.
        """
        end = bisect_right(self._entries, term, hi=max(0, min(at_most, self.last_index) - self.base.index), key=_term)
        index = self.base.index + end
        return index if self.term_at(index) == term else None

    def first_index_to_keep(self, snapshot_index: int, entries_count: int, size_bytes: int) -> int:
        """Return the index of the first entry to keep when the log is compacted after a snapshot at `snapshot_index`.

        The log keeps some entries that the snapshot covers: at most `entries_count` entries and `size_bytes` bytes. A follower
        that lags slightly can then catch up without the snapshot (Section 5.1.3).
        """
        index = min(snapshot_index, self.last_index)
        lowest = max(self.base.index, index - entries_count)
        room = size_bytes
        while index > lowest:
            room -= self.entry_at(index).size_bytes
            if room < 0:
                break
            index -= 1
        return index + 1


class PersistenceTracker:
    """Tracks which log entries, term and vote still need saving, which are being saved, and which are on disk.

    Changes are written in batches (`Save`), and only one save is in flight at a time. Votes, acknowledgements and commits promise
    that data is durable. This tracker, never the log in memory, decides what counts as durable (Section 3.8).

    The log can be truncated while a save is in flight, which is an ABA problem:

    1. Entries 5 to 7 of term 1 are submitted to a slow disk.
    2. A new leader's entry 5 of term 2 replaces them in memory.
    3. The save completes. The disk holds the *old* entries 5 to 7, so only the entries up to 4 count as persisted.
    """

    def __init__(self, log: Log, hard_state: HardState) -> None:
        self._log = log
        self.persisted_index = log.last_index
        self.persisted_hard_state = hard_state
        self.in_flight: Save | None = None
        self.ticks_in_flight = 0
        self._number = 0
        #: The index of the last entry that has been submitted for saving. Its save may be in flight or complete.
        self.submitted_index = log.last_index
        self._submitted_hard_state = hard_state
        #: The index of the last entry that will count as persisted when the save in flight completes. Truncating the log lowers
        #: it, because the save then contains entries that are not in the log any more.
        self._confirmable_index = log.last_index
        self._truncate_from: int | None = None
        self._install: Install | None = None

    @property
    def is_installing(self) -> bool:
        """Whether a snapshot from the leader has been accepted, but its installation is not yet persisted."""
        return self._install is not None or (self.in_flight is not None and self.in_flight.install is not None)

    def is_idle(self, hard_state: HardState) -> bool:
        """Return whether the whole log and `hard_state` are persisted, and no save is in flight."""
        return self.in_flight is None and not self._is_dirty(hard_state)

    def covering_save_number(self, hard_state: HardState) -> int:
        """Return the number of the save after which the current log and `hard_state` will be on disk; 0 if they already are."""
        if self._is_dirty(hard_state):
            return self._number + 1
        return self._number if self.in_flight is not None else 0

    def truncated(self, index: int) -> None:
        """Record that the log dropped the entry at `index` and all that follow it."""
        if index <= self.submitted_index:
            # This overwrites any pending truncation point safely. The new index is always lower, because the earlier truncation
            # lowered `submitted_index` to just before its own index.
            self._truncate_from = index
            self.submitted_index = index - 1
        self._confirmable_index = min(self._confirmable_index, index - 1)
        self.persisted_index = min(self.persisted_index, index - 1)

    def installed(self, install: Install) -> None:
        """Record that a snapshot from the leader has replaced the start of the log in memory. The next save persists this."""
        self._install = install
        if not install.keep_suffix:
            self._truncate_from = None
            self.submitted_index = install.snapshot.index
            self._confirmable_index = 0
            self.persisted_index = 0

    def next_save(self, hard_state: HardState) -> Save | None:
        """Start a save: return all unsaved changes as one `Save`. Return None if there are none, or if a save is in flight."""
        if self.in_flight is not None or not self._is_dirty(hard_state):
            return None
        self._number += 1
        save = Save(
            number=self._number,
            hard_state=hard_state,
            truncate_from=self._truncate_from,
            entries=self._log.between(self.submitted_index + 1, self._log.last_index),
            install=self._install,
        )
        self.submitted_index = self._confirmable_index = self._log.last_index
        self._submitted_hard_state = hard_state
        self._truncate_from = self._install = None
        self.in_flight, self.ticks_in_flight = save, 0
        return save

    def saved(self, number: int) -> Save | None:
        """Record that the save with this number is on disk, and return that save. Return None if it is not the save in flight."""
        save = self.in_flight
        if save is None or save.number != number:
            return None
        self.in_flight = None
        self.persisted_hard_state = save.hard_state
        self.persisted_index = max(self.persisted_index, self._confirmable_index)
        return save

    def _is_dirty(self, hard_state: HardState) -> bool:
        return (
            self.submitted_index != self._log.last_index
            or self._submitted_hard_state != hard_state
            or self._truncate_from is not None
            or self._install is not None
        )


class ConfigurationHistory:
    """The cluster configurations in the log. The newest takes effect as soon as it is appended (Section 4.1).

    Truncating the log can remove the newest configuration, and the previous one then takes effect again. So older configurations
    are kept, back to the one in the snapshot.
    """

    def __init__(self, snapshot: Snapshot | None, entries: Iterable[Entry]) -> None:
        first = (0, Configuration()) if snapshot is None else (snapshot.index, snapshot.configuration)
        self._history: list[tuple[int, Configuration]] = [first]
        self.current_index, self.current = first
        for entry in entries:
            self.appended(entry)

    @property
    def previous(self) -> Configuration:
        """The configuration before `current`, or `current` itself if no earlier one is stored.

        The earlier configuration is always committed, because a change can only start after the previous change is committed.
        """
        return self._history[-2 if len(self._history) > 1 else -1][1]

    def appended(self, entry: Entry) -> None:
        """Record an entry that was appended to the log. It is ignored unless it holds a configuration newer than `current`."""
        if entry.configuration is not None and entry.index > self.current_index:
            self._set([*self._history, (entry.index, entry.configuration)])

    def truncated(self, index: int) -> None:
        """Drop the configurations at `index` and later, because the log was truncated. The last one left takes effect."""
        kept = [item for item in self._history if item[0] < index]
        require(bool(kept), f"truncation from {index} drops the last configuration known")
        self._set(kept)

    def at(self, index: int) -> Configuration:
        """Return the configuration in effect at log index `index`. Raises IndexError for an index before the snapshot."""
        for position, configuration in reversed(self._history):
            if position <= index:
                return configuration
        raise IndexError(f"no configuration is known as of entry {index}")

    def removal_index(self, node_id: str) -> int:
        """Return the index of the first stored configuration that lists this node as removed, or else `current_index`.

        This is the entry that removed the node, or the snapshot's index if the snapshot covers that entry.
        """
        return next((index for index, configuration in self._history if node_id in configuration.removed), self.current_index)

    def compacted(self, snapshot: Snapshot) -> None:
        """Drop the configurations that are older than the one in the snapshot."""
        later = [item for item in self._history if item[0] > snapshot.index]
        self._set([(snapshot.index, snapshot.configuration), *later])

    def reset(self, snapshot: Snapshot) -> None:
        """Keep only the snapshot's configuration, because the snapshot has replaced the whole log."""
        self._set([(snapshot.index, snapshot.configuration)])

    def _set(self, history: list[tuple[int, Configuration]]) -> None:
        self._history = history
        self.current_index, self.current = history[-1]
