"""Finds keys in the queue of a lock or an election by their create revision.

The store sorts keys by name, but a queue is ordered by age. A short queue is simply read in full. For a long queue, all calls
share one cached copy that is sorted by create revision.
"""

from collections import OrderedDict
from collections.abc import Callable, Iterator
from itertools import islice
from typing import TypeAlias

from sortedcontainers import SortedList

from hraft import limits
from hraft.kv.ranges import prefix_end
from hraft.kv.records import Record
from hraft.kv.store import KeyValueStore
from hraft.steps import Steps

#: A queue with at most this many keys is not cached. Each search reads all its keys.
SHORT_QUEUE_KEYS_COUNT = 32
#: The number of keys or history events to read before yielding, so that the event loop is not blocked.
STEP_KEYS_COUNT = 256
#: The maximum number of queues for which a sorted copy (`_SortedQueue`) is cached.
ORDERS_COUNT = 256
#: The maximum number of keys in all cached copies together, enforced when a copy is added. Each waiter has a lease, and the
#: number of leases is limited, so a key range with more keys than this cannot be a real queue. Such a range is scanned without a
#: cached copy.
ORDERED_KEYS_COUNT = 2 * limits.LEASES_COUNT

Queued: TypeAlias = tuple[bytes, Record]


def queue_of(name: bytes) -> tuple[bytes, bytes]:
    """Return the (start, end) key range that holds the queue of the lock or election `name`."""
    return name + b"/", prefix_end(name + b"/")


def present_record(store: KeyValueStore, key: bytes, create_revision: int) -> Record | None:
    """Return the record of `key`, or None if the key is missing or was deleted and created again since `create_revision`."""
    record = store.get(key)
    return record if record is not None and record.create_revision == create_revision else None


class _SortedQueue:
    """A sorted copy of one queue, as it was at the store revision `revision`.

    `entries` holds a (create revision, key) pair for every key that was in the queue at that revision. The only pairs that may be
    missing are those of keys that have been deleted since.
    """

    def __init__(self, name: bytes) -> None:
        self._start, self._end = queue_of(name)
        self.revision = -1
        self.entries = SortedList()
        #: While the copy is being rebuilt from the store: the keys that remain to be read. None at other times.
        self._unread: Iterator[Queued] | None = None
        #: The entries that the rebuild has read so far.
        self._read = SortedList()
        #: The store revision that the rebuild is reading.
        self._read_revision = 0

    def advance(self, store: KeyValueStore, keys_count: int) -> None:
        """Do a bounded amount of work to bring this copy closer to the store's current revision.

        `keys_count` is the length of the queue when the search began. The progress is stored in this object, so any call can
        continue the work, and nothing is wasted if a call is cancelled.
        """
        if self._unread is None:
            # Replay the history if it reaches back far enough and is short. If there are more revisions to replay than keys in
            # the queue, it is cheaper to reread the keys.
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
        """Return the newest entry created before the revision `before`, or the oldest entry if `before` is None.

        Return None if there is no such entry.
        """
        place = 0 if before is None else self.entries.bisect_left((before,)) - 1
        return self.entries[place] if 0 <= place < len(self.entries) else None


class QueueIndex:
    """Searches the lock and election queues on one node, and caches sorted copies of the long ones.

    `store` is a function that returns the node's current store, because installing a snapshot replaces the store with one at a
    later revision.
    """

    def __init__(self, store: Callable[[], KeyValueStore]) -> None:
        self._store = store
        #: The sorted copy of each cached queue, by queue name. The least recently used comes first.
        self._orders: OrderedDict[bytes, _SortedQueue] = OrderedDict()

    def find(self, name: bytes, before: int | None) -> Steps[Queued | None]:
        """Return the newest key in the queue `name` that was created before the revision `before`, with its record.

        If `before` is None, return the oldest key. Return None if there is no such key. `before` must not be greater than the
        store's revision.

        The store can change whenever this generator yields. The result is correct for the store at the moment of the return.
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
            # The store may have changed during the search: keys may have been deleted, and any added keys are newer than all
            # others. If the search found no key older than the revision `before`, that result is therefore still valid. A key
            # that it did find must be checked again.
            if found is None and before is not None:
                return None
            if found is not None and (record := present_record(self._store(), found[0], found[1].create_revision)) is not None:
                return found[0], record
            yield

    def _order_of(self, name: bytes, keys_count: int) -> _SortedQueue:
        orders = self._orders
        if name not in orders:
            keys_count += sum(len(order.entries) for order in orders.values())
            while len(orders) >= ORDERS_COUNT or keys_count > ORDERED_KEYS_COUNT:
                keys_count -= len(orders.popitem(last=False)[1].entries)
            orders[name] = _SortedQueue(name)
        orders.move_to_end(name)
        return orders[name]

    def _search(self, order: _SortedQueue, keys_count: int, before: int | None) -> Steps[Queued | None]:
        # First bring the sorted copy up to the revision `before`, or to the current revision if `before` is None. An older copy
        # could lack a key that is ahead of the caller's key, and the lock would then have two holders.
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
