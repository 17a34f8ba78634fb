"""Finds keys in the queues of locks and elections by their age. All calls for a long queue share one sorted copy of it."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Iterator
from itertools import islice
from typing import TypeAlias

from sortedcontainers import SortedList

from hraft import limits
from hraft.kv.ranges import prefix_end
from hraft.kv.records import Record
from hraft.kv.store import KeyValueStore
from hraft.long_work import Steps

#: A queue with at most so many keys is read by each call.
SHORT_QUEUE_KEYS_COUNT = 32
#: Keys or events that are read in one step.
STEP_KEYS_COUNT = 256
#: The orders that are kept, and their keys together. Each waiter has a lease, so a longer range is no queue.
ORDERS_COUNT = 256
ORDERED_KEYS_COUNT = 2 * limits.LEASES_COUNT

Queued: TypeAlias = tuple[bytes, Record]


def queue_of(name: bytes) -> tuple[bytes, bytes]:
    """Return the range of the keys of a lock or an election."""
    return name + b"/", prefix_end(name + b"/")


def present_record(store: KeyValueStore, key: bytes, create_revision: int) -> Record | None:
    """Return the record of a key, unless the key was deleted since this creation."""
    record = store.get(key)
    return record if record is not None and record.create_revision == create_revision else None


class _Order:
    """The create revisions and keys of a queue at `revision`. Only keys that were deleted since then can be missing."""

    def __init__(self, name: bytes) -> None:
        self._start, self._end = queue_of(name)
        self.revision = -1
        self.entries = SortedList()
        #: While the queue is read again: the keys that are left, those that were read, and their revision.
        self._unread: Iterator[Queued] | None = None
        self._read = SortedList()
        self._read_revision = 0

    def advance(self, store: KeyValueStore, keys_count: int) -> None:
        """Do one step towards the present revision. Any call may do the next one, so a cancelled call wastes nothing."""
        if self._unread is None:
            # With more changes than keys, it is cheaper to read the keys.
            if self.revision >= max(store.kept_revision, store.revision - keys_count):
                self._follow_history(store)
                return
            self._unread = store.range_as_of_now(self._start, self._end, store.count(self._start, self._end))
            self._read_revision = store.revision
        pairs = list(islice(self._unread, STEP_KEYS_COUNT))
        for key, record in pairs:
            self._read.add((record.create_revision, key))
        if len(pairs) < STEP_KEYS_COUNT:
            self.entries, self.revision = self._read, self._read_revision
            self._unread, self._read = None, SortedList()

    def _follow_history(self, store: KeyValueStore) -> None:
        events_count = 0
        for change in store.changes_after(self.revision):
            for event in change.events:
                if event.key.startswith(self._start):
                    if event.previous is not None:
                        self.entries.discard((event.previous.create_revision, event.key))
                    if event.record is not None:
                        self.entries.add((event.record.create_revision, event.key))
            events_count += len(change.events)
            if events_count >= STEP_KEYS_COUNT:
                self.revision = change.revision
                return
        self.revision = store.revision

    def entry(self, before: int | None) -> tuple[int, bytes] | None:
        """Return the last entry before a revision, or without a revision the first entry."""
        place = 0 if before is None else self.entries.bisect_left((before,)) - 1
        return self.entries[place] if 0 <= place < len(self.entries) else None


class QueueOrders:
    """Searches the queues of one node. `store` returns its present store, which a snapshot of a later revision can replace."""

    def __init__(self, store: Callable[[], KeyValueStore]) -> None:
        self._store = store
        #: By name, least recently used first.
        self._orders: OrderedDict[bytes, _Order] = OrderedDict()

    def find(self, name: bytes, before: int | None) -> Steps[Queued | None]:
        """Return the youngest key that was created before a revision, or without a revision the oldest key.

        The result is true at the last step. `before` must not be above the revision of the store.
        """
        start, end = queue_of(name)
        while True:
            pairs = self._store().range(start, end, SHORT_QUEUE_KEYS_COUNT + 1)
            if len(pairs) <= SHORT_QUEUE_KEYS_COUNT:
                self._orders.pop(name, None)
                return _chosen(pairs, before)
            keys_count = self._store().count(start, end)
            if keys_count <= ORDERED_KEYS_COUNT:
                found = yield from self._search(self._order_of(name, keys_count), keys_count, before)
            else:
                found = yield from _scan(self._store().range_as_of_now(start, end, keys_count), before)
            # Meanwhile, keys can have gone, and only younger ones can have come.
            if found is None and before is not None:
                return None
            if found is not None and (record := present_record(self._store(), found[0], found[1].create_revision)) is not None:
                return found[0], record
            yield

    def _order_of(self, name: bytes, keys_count: int) -> _Order:
        orders = self._orders
        if name not in orders:
            keys_count += sum(len(order.entries) for order in orders.values())
            while len(orders) >= ORDERS_COUNT or keys_count > ORDERED_KEYS_COUNT:
                keys_count -= len(orders.popitem(last=False)[1].entries)
            orders[name] = _Order(name)
        orders.move_to_end(name)
        return orders[name]

    def _search(self, order: _Order, keys_count: int, before: int | None) -> Steps[Queued | None]:
        # An order of an earlier revision could lack an older key, and then a lock would have two holders.
        needed_revision = self._store().revision if before is None else before
        while order.revision < needed_revision:
            order.advance(self._store(), keys_count)
            if order.revision < needed_revision:
                yield
        while (entry := order.entry(before)) is not None:
            create_revision, key = entry
            record = present_record(self._store(), key, create_revision)
            if record is not None:
                return key, record
            order.entries.remove(entry)
            yield
        return None


def _scan(pairs: Iterator[Queued], before: int | None) -> Steps[Queued | None]:
    found = None
    while some := list(islice(pairs, STEP_KEYS_COUNT)):
        found = _chosen(some if found is None else [found, *some], before)
        yield
    return found


def _chosen(pairs: list[Queued], before: int | None) -> Queued | None:
    if before is None:
        return min(pairs, key=_create_revision, default=None)
    return max((pair for pair in pairs if pair[1].create_revision < before), key=_create_revision, default=None)


def _create_revision(pair: Queued) -> int:
    return pair[1].create_revision
