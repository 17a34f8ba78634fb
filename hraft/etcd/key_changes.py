"""Wakes up lock and election calls when the keys that they wait for change.

Unlike a watch, a subscription works without a leader, and it may miss events. After missed events, the subscriber reads the
current state from the store.
"""

from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TypeAlias, cast

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime

from hraft.cooperative_scheduler import CooperativeScheduler
from hraft.execution.watch_hub import SubscriptionIndex
from hraft.kv.history import Event
from hraft.kv.store import KeyValueStore
from hraft.node import NodeService
from hraft.steps import Steps
from hraft.time_budget import LOCKS_TURN_SECONDS

#: The maximum number of events that are queued for a busy subscriber. On overflow, they are replaced by a single None.
KEPT_EVENTS_COUNT = 64
#: The number of history events to read before yielding, so that the event loop is not blocked.
STEP_EVENTS_COUNT = 256

_Range: TypeAlias = tuple[bytes, bytes | None]
_Events: TypeAlias = deque[Event | None]


def _add(events: _Events, event: Event | None) -> None:
    if len(events) >= KEPT_EVENTS_COUNT:
        events.clear()
        event = None
    events.append(event)


class Subscription:
    """A queue of the changes to the subscribed keys since the subscription began, or since slightly earlier."""

    def __init__(self) -> None:
        self._events: _Events = deque()
        self._waiting: Deferred[None] | None = None

    async def next(self) -> Event | None:
        """Wait for the next event and return it. None means that an unknown number of events were missed."""
        if not self._events:
            self._waiting = Deferred()
            await self._waiting
        return self._events.popleft()

    def deliver(self, events: _Events) -> None:
        """Queue the events, and wake up the coroutine that is waiting in `next`, if there is one."""
        for event in events:
            _add(self._events, event)
        waiting, self._waiting = self._waiting, None
        if waiting is not None and not waiting.called:
            waiting.callback(None)


class KeyChanges:
    """Delivers the changes that one node applies to all subscriptions on that node.

    Finding the subscriptions for a changed key takes one lookup, regardless of the number of subscriptions.
    """

    def __init__(self, node: NodeService, clock: IReactorTime) -> None:
        self._node = node
        self._subscriptions: dict[_Range, dict[Subscription, None]] = {}
        self._interests: SubscriptionIndex[_Range] = SubscriptionIndex()
        #: The last revision that was read from the history.
        self._position = 0
        self.delivering = CooperativeScheduler(clock, LOCKS_TURN_SECONDS)
        node.observe(self)

    @property
    def _store(self) -> KeyValueStore:
        return cast(KeyValueStore, self._node.state_machine)

    @contextmanager
    def of(self, *ranges: _Range) -> Iterator[Subscription]:
        """Subscribe to changes in the given key ranges for the duration of a `with` block.

        Each range is a (start, end) pair as in `hraft.kv.commands`, and no range may be given twice. The first events that are
        delivered may have happened before the subscription began.
        """
        if not self._subscriptions:
            self._position = self._store.revision
        subscription = Subscription()
        for keys in ranges:
            if keys not in self._subscriptions:
                self._subscriptions[keys] = {}
                self._interests.add(*keys, keys)
            self._subscriptions[keys][subscription] = None
        try:
            yield subscription
        finally:
            for keys in ranges:
                del self._subscriptions[keys][subscription]
                if not self._subscriptions[keys]:
                    del self._subscriptions[keys]
                    self._interests.remove(*keys, keys)
            if not self._subscriptions:
                self.delivering.stop()

    def applied(self) -> None:
        """Schedule the delivery of new changes. The node calls this method after it has applied log entries.

        Delivery happens in a later event loop iteration, because the subscribers that it wakes up call back into the node.
        """
        if self._subscriptions and not self.delivering.jobs_count:
            self.delivering.start(self._deliver())

    def leading(self, term: int | None) -> None:
        """Ignore a leadership change. Subscriptions work the same on leaders and followers."""

    def _deliver(self) -> Steps[None]:
        """Deliver changes in rounds until the subscriptions have caught up with the store.

        Each round delivers all changes that arrived during the previous round, so a high write rate builds up no backlog.
        """
        while self._position < (revision := self._store.revision):
            changed: dict[_Range, _Events] = {}
            self._read_some(changed)
            while self._position < revision:
                yield
                self._read_some(changed)
            for keys, events in changed.items():
                for subscription in list(self._subscriptions.get(keys, ())):
                    subscription.deliver(events)
                    yield

    def _read_some(self, changed: dict[_Range, _Events]) -> None:
        """Read the next batch of history events, and add each to `changed` under every subscribed range containing its key."""
        store, events_count = self._store, 0
        if store.kept_revision > self._position:
            changed.update((keys, deque([None])) for keys in self._subscriptions)
        else:
            for change in store.changes_after(self._position):
                for event in change.events:
                    for keys in self._interests.at(event.key):
                        _add(changed.setdefault(keys, deque()), event)
                events_count += len(change.events)
                if events_count >= STEP_EVENTS_COUNT:
                    self._position = change.revision
                    return
        self._position = store.revision
