"""The watch history: the recent changes, which watchers receive.

The history is part of the replicated state and of snapshots, so it is the same on all nodes and after a restart. Its size is
limited. The oldest changes are removed first, always whole revisions.
"""

from bisect import bisect_right
from collections.abc import Iterable, Iterator, Sequence
from itertools import groupby
from operator import attrgetter

import msgspec

from hraft.kv.commands import TO_THE_LAST
from hraft.kv.records import Record
from hraft.limits import DEFAULTS, StoreLimits

#: A compaction keeps up to this many of the newest compacted events in memory, for watchers that have not received them yet.
_KEPT_EVENTS_COUNT = 1_000
#: The size limit of the overflow buffer, as a multiple of the history limits. Sending a change to thousands of watchers takes
#: time, and meanwhile new writes can push unsent events out of the history. The overflow buffer keeps these events for the
#: watchers that read fast enough.
OVERFLOW_FACTOR = 2
#: Estimated memory of an event in addition to its key and values.
EVENT_BYTES = 256
#: The number of events that a search for a key range examines in one step, before other work can run.
STEP_EVENTS_COUNT = 2_000
#: The number of consecutive events in a block. Each block can have an index by key, which speeds up `History.next_event`.
BLOCK_EVENTS_COUNT = 256
_revision_of = attrgetter("revision")


class Event(msgspec.Struct, frozen=True, gc=False):
    """The change of one key. `record` is None if the key was deleted, and `previous` is None if it was created."""

    key: bytes
    record: Record | None
    previous: Record | None
    revision: int

    @property
    def size_bytes(self) -> int:
        record, previous = self.record, self.previous
        return EVENT_BYTES + len(self.key) + (len(record.value) if record else 0) + (len(previous.value) if previous else 0)


class Change(msgspec.Struct, frozen=True):
    """All events of one revision, in order."""

    revision: int
    events: tuple[Event, ...]


class History:
    """The most recent events, up to the limits in `StoreLimits`.

    The events are in one list, oldest first. Two kinds of events have left the replicated history, but are still available to the
    watchers of this node through `changes_after`: the newest compacted events (see `compact`), and dropped events that the
    watchers have not received yet (see `hold`).
    """

    def __init__(
        self,
        events: Iterable[Event] = (),
        oldest_revision: int = 0,
        store_limits: StoreLimits = DEFAULTS,
    ) -> None:
        #: The history contains all changes after this revision.
        self.oldest_revision = oldest_revision
        #: `_events` contains all changes after this revision. After a compaction, this revision can be lower than
        #: `oldest_revision`. Unlike the history itself, it is not replicated.
        self._kept_revision = oldest_revision
        #: The last revision that was delivered to the watchers, or None if there are no watchers. See `hold`.
        self._held_revision: int | None = None
        #: The overflow buffer: events that were dropped from the history before the watchers received them. It contains the
        #: events after `_overflow_revision`, and `_overflow_bytes` is their total size.
        self._overflow: list[Event] = []
        self._overflow_revision = self._overflow_bytes = 0
        #: Whether `compact` was ever called. `oldest_revision` does not always show this, because `compact(0)` leaves it at 0.
        #: This flag is not saved in snapshots.
        self.was_compacted = False
        #: All events, oldest first. The list is only appended to or replaced by a new list, so a reader can keep a reference to
        #: the list, and positions in it stay valid.
        self._events = list(events)
        #: An index for each full block of `BLOCK_EVENTS_COUNT` events, by the block's start position in `_events`. An index maps
        #: each key to its first event in the block. Reads build the indexes on demand, so that writes are not slowed down.
        self._blocks: dict[int, dict[bytes, Event]] = {}
        #: The events before this position in `_events` have been dropped from the history. They are removed from the list later,
        #: many at a time, because each removal copies the list.
        self._first = 0
        self.size_bytes = sum(event.size_bytes for event in self._events)
        self._limits = store_limits

    def __len__(self) -> int:
        return len(self._events) - self._index_after(self.oldest_revision)

    @property
    def kept_revision(self) -> int:
        """The lowest revision that may be passed to `changes_after`. All changes after this revision are still in memory."""
        return self._overflow_revision if self._overflow else self._kept_revision

    def add(self, events: Sequence[Event]) -> None:
        """Add all events of one revision, and drop the oldest revisions that exceed the limits."""
        self._events += events
        for event in events:
            self.size_bytes += event.size_bytes
        while len(self._events) - self._first > self._limits.history_events_count or self.size_bytes > self._limits.history_bytes:
            self._drop_revision()

    def hold(self, revision: int | None) -> None:
        """Keep the changes after `revision` available for watchers, even if the history drops them.

        `revision` is the last revision that was delivered to the watchers, or None if there are no watchers.

        A large deletion or a burst of writes can push undelivered changes out of the history. `changes_after` still returns these
        changes, up to `OVERFLOW_FACTOR` times the history limits plus one revision.
        """
        self._held_revision = revision
        if self._overflow and revision is None:
            self._overflow = []
        elif self._overflow and revision is not None and revision > self._overflow_revision:
            count = bisect_right(self._overflow, revision, key=_revision_of)
            if count < len(self._overflow):
                self._overflow_bytes -= sum(event.size_bytes for event in self._overflow[:count])
            self._overflow, self._overflow_revision = self._overflow[count:], revision

    def compact(self, revision: int) -> None:
        """Remove the changes up to and including `revision` from the history.

        The newest of the removed changes stay available through `changes_after`, for watchers that have not received them yet.
        """
        while self._index_after(revision) - self._first > _KEPT_EVENTS_COUNT:
            self._drop_revision()
        self.oldest_revision = max(self.oldest_revision, revision)
        self.was_compacted = True

    def next_event(self, revision: int, key: bytes) -> Event | None:
        """Return the first event of a key after `revision`, which must not be below `oldest_revision`."""
        events, place = self._events, self._index_after(revision)
        while place < len(events):
            end = place - place % BLOCK_EVENTS_COUNT + BLOCK_EVENTS_COUNT
            if place % BLOCK_EVENTS_COUNT or end > len(events):
                for event in events[place:end]:
                    if event.key == key:
                        return event
            else:
                if place not in self._blocks:
                    self._blocks[place] = {event.key: event for event in reversed(events[place:end])}
                if key in self._blocks[place]:
                    return self._blocks[place][key]
            place = end
        return None

    def parts_after(self, revision: int, start: bytes, end: bytes) -> Iterator[list[Event]]:
        """Return an iterator over the events after `revision` for the keys in `[start, end)`, in order.

        The iterator yields lists of events. Each list takes a bounded amount of work, so the caller can pause between lists.

        `revision` must not be below `oldest_revision`. The iterator stays valid while the history changes.
        """
        events, last, is_endless = self._events, len(self._events), end == TO_THE_LAST
        places = range(self._index_after(revision), last, STEP_EVENTS_COUNT)
        parts = (events[place : min(place + STEP_EVENTS_COUNT, last)] for place in places)
        # The range check is inlined to avoid a function call for each event, because thousands of client-side caches (mirrors)
        # may request this search at once.
        return ([event for event in part if start <= event.key and (is_endless or event.key < end)] for part in parts)

    def changes_after(self, revision: int) -> Iterator[Change]:
        """Yield the changes after `revision` in order.

        `revision` must not be below `kept_revision`. The iterator becomes invalid as soon as the history is modified.
        """
        for found, events in groupby(self._after(revision), key=_revision_of):
            yield Change(found, tuple(events))

    def events(self) -> list[Event]:
        """Return a list of all events, oldest first."""
        return self._events[self._index_after(self.oldest_revision) :]

    def _index_after(self, revision: int) -> int:
        return bisect_right(self._events, revision, lo=self._first, key=_revision_of)

    def _after(self, revision: int) -> Iterator[Event]:
        for number in range(bisect_right(self._overflow, revision, key=_revision_of), len(self._overflow)):
            yield self._overflow[number]
        for number in range(self._index_after(revision), len(self._events)):
            yield self._events[number]

    def _drop_revision(self) -> None:
        """Drop all events of the oldest revision, because a watcher could not detect that a revision is incomplete."""
        events, first, size_bytes, earlier_revision = self._events, self._first, self.size_bytes, self._kept_revision
        self._kept_revision = events[self._first].revision
        self.oldest_revision = max(self.oldest_revision, self._kept_revision)
        while self._first < len(events) and events[self._first].revision == self._kept_revision:
            self.size_bytes -= events[self._first].size_bytes
            self._first += 1
        if self._held_revision is not None and self._kept_revision > self._held_revision:
            self._add_overflow(earlier_revision, events[first : self._first], size_bytes - self.size_bytes)
        if self._first * 2 > len(events):
            self._events, self._blocks, self._first = events[self._first :], {}, 0

    def _add_overflow(self, earlier_revision: int, events: list[Event], size_bytes: int) -> None:
        is_full = (
            len(self._overflow) >= OVERFLOW_FACTOR * self._limits.history_events_count
            or self._overflow_bytes >= OVERFLOW_FACTOR * self._limits.history_bytes
        )
        if is_full or not self._overflow:
            self._overflow, self._overflow_revision, self._overflow_bytes = [], earlier_revision, 0
        self._overflow += events
        self._overflow_bytes += size_bytes
