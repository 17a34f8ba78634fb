"""The history of recent changes, which watchers receive.

The history is part of the replicated state and of snapshots, so it is the same on all nodes and after a restart. Its size is
limited. The oldest changes are removed first, always whole revisions.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable, Iterator, Sequence
from itertools import groupby
from operator import attrgetter

import msgspec

from hraft.kv.commands import TO_THE_LAST
from hraft.kv.records import Record
from hraft.limits import DEFAULTS, StoreLimits

#: The last compacted events stay in memory for watchers that have not received them yet.
_KEPT_EVENTS_COUNT = 1_000
#: Watchers that keep up may fall behind the history by so many times its limits, while a change is sent to thousands of them.
OVERFLOW_FACTOR = 2
#: Estimated memory of an event in addition to its key and values.
EVENT_BYTES = 256
#: Events that are searched in one step for the keys of a range, and events that share an index of their keys.
STEP_EVENTS_COUNT = 2_000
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
    """The most recent events, up to the limits in StoreLimits."""

    def __init__(
        self,
        events: Iterable[Event] = (),
        oldest_revision: int = 0,
        store_limits: StoreLimits = DEFAULTS,
    ) -> None:
        #: The history contains all changes after this revision.
        self.oldest_revision = oldest_revision
        #: The revision before the first event in the list, which may be lower. Unlike the rest, it is not replicated.
        self._kept_revision = oldest_revision
        #: The last revision that the watchers have received, if there are any. See `hold`.
        self._held_revision: int | None = None
        #: The events after `_overflow_revision` that were dropped before the watchers had them, and their size.
        self._overflow: list[Event] = []
        self._overflow_revision = self._overflow_bytes = 0
        #: Whether `compact` was called, which `oldest_revision` does not show for revision 0. It is not part of a snapshot.
        self.was_compacted = False
        #: Only grows, or is replaced. So a reader can keep the list and its positions.
        self._events = list(events)
        #: The first event of each key in a full block, by the position of the block. Reads fill this, so that writes pay nothing.
        self._blocks: dict[int, dict[bytes, Event]] = {}
        #: Events before this position were dropped. They are deleted together later, because deleting copies the list.
        self._first = 0
        self.size_bytes = sum(event.size_bytes for event in self._events)
        self._limits = store_limits

    def __len__(self) -> int:
        return len(self._events) - self._place_after(self.oldest_revision)

    @property
    def kept_revision(self) -> int:
        """`changes_after` returns all changes after this revision."""
        return self._overflow_revision if self._overflow else self._kept_revision

    def add(self, events: Sequence[Event]) -> None:
        """Add all events of one revision, and drop the oldest revisions that exceed the limits."""
        self._events += events
        for event in events:
            self.size_bytes += event.size_bytes
        while len(self._events) - self._first > self._limits.history_events_count or self.size_bytes > self._limits.history_bytes:
            self._drop_revision()

    def hold(self, revision: int | None) -> None:
        """Tell up to which revision the watchers have received the changes; None if there are no watchers.

        A large deletion, or fast writers, can push later changes out of the history. `changes_after` then still has them, up to
        OVERFLOW_FACTOR times the limits of the history and one more revision.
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
        """Remove the changes up to and including `revision` from the history. The last ones stay available to `changes_after`."""
        while self._place_after(revision) - self._first > _KEPT_EVENTS_COUNT:
            self._drop_revision()
        self.oldest_revision = max(self.oldest_revision, revision)
        self.was_compacted = True

    def next_event(self, revision: int, key: bytes) -> Event | None:
        """Return the first event of a key after `revision`, which must not be below `oldest_revision`."""
        events, place = self._events, self._place_after(revision)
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
        """Return the events of the keys in `[start, end)` after `revision` in order, in parts that take one step each.

        `revision` must not be below `oldest_revision`. The iterator stays valid while the history changes.
        """
        events, last, is_endless = self._events, len(self._events), end == TO_THE_LAST
        places = range(self._place_after(revision), last, STEP_EVENTS_COUNT)
        parts = (events[place : min(place + STEP_EVENTS_COUNT, last)] for place in places)
        # Thousands of mirrors may ask at once, so there is no call for each event.
        return ([event for event in part if start <= event.key and (is_endless or event.key < end)] for part in parts)

    def changes_after(self, revision: int) -> Iterator[Change]:
        """Yield the changes after `revision` in order.

        `revision` must not be below `kept_revision`. The iterator is invalid after the next change.
        """
        for found, events in groupby(self._after(revision), key=_revision_of):
            yield Change(found, tuple(events))

    def events(self) -> list[Event]:
        """Return a list of all events, oldest first."""
        return self._events[self._place_after(self.oldest_revision) :]

    def _place_after(self, revision: int) -> int:
        return bisect_right(self._events, revision, lo=self._first, key=_revision_of)

    def _after(self, revision: int) -> Iterator[Event]:
        for number in range(bisect_right(self._overflow, revision, key=_revision_of), len(self._overflow)):
            yield self._overflow[number]
        for number in range(self._place_after(revision), len(self._events)):
            yield self._events[number]

    def _drop_revision(self) -> None:
        """Drop the oldest revision as a whole: a watcher could not detect missing events."""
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
