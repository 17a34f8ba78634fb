"""Wakes calls that wait for changes of some keys. Unlike a watch, they need no leader, and read the store after a gap."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TypeAlias, cast

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime

from hraft.kv.history import Event
from hraft.kv.store import KeyValueStore
from hraft.long_work import LongWork, Steps
from hraft.node import NodeService
from hraft.turn_share import LOCKS_TURN_SECONDS
from hraft.web.store.watch_hub import Interests

#: Events that are kept for a subscription that is busy.
KEPT_EVENTS_COUNT = 64
#: Events of the history that are read in one step.
STEP_EVENTS_COUNT = 256

_Range: TypeAlias = tuple[bytes, bytes | None]
_Events: TypeAlias = deque[Event | None]


def _add(events: _Events, event: Event | None) -> None:
    if len(events) >= KEPT_EVENTS_COUNT:
        events.clear()
        event = None
    events.append(event)


class Subscription:
    """The changes of some keys since it began."""

    def __init__(self) -> None:
        self._events: _Events = deque()
        self._waiting: Deferred[None] | None = None

    async def next(self) -> Event | None:
        """Return the next event. None stands for any number of events that were missed."""
        if not self._events:
            self._waiting = Deferred()
            await self._waiting
        return self._events.popleft()

    def deliver(self, events: _Events) -> None:
        """Add events, and let the call continue that waits for them."""
        for event in events:
            _add(self._events, event)
        waiting, self._waiting = self._waiting, None
        if waiting is not None and not waiting.called:
            waiting.callback(None)


class KeyChanges:
    """All subscriptions of one node, which it observes. A change costs one look-up, however many there are."""

    def __init__(self, node: NodeService, clock: IReactorTime) -> None:
        self._node = node
        self._subscriptions: dict[_Range, dict[Subscription, None]] = {}
        self._interests: Interests[_Range] = Interests()
        #: The last revision that was read from the history.
        self._position = 0
        self.delivering = LongWork(clock, LOCKS_TURN_SECONDS)
        node.observe(self)

    @property
    def _store(self) -> KeyValueStore:
        return cast(KeyValueStore, self._node.state_machine)

    @contextmanager
    def of(self, *ranges: _Range) -> Iterator[Subscription]:
        """Subscribe to different ranges as in `hraft.kv.commands`. The first events may be older than the subscription."""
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
        """Deliver the changes later, because the calls that continue then use the node."""
        if self._subscriptions and not self.delivering.jobs_count:
            self.delivering.start(self._deliver())

    def leading(self, term: int | None) -> None:
        """Do nothing: it does not matter which node leads."""

    def _deliver(self) -> Steps[None]:
        """Deliver in rounds, each with all changes that have come during the last one. So fast changes cause no backlog."""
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
        """Add the next events of the history to the ranges that contain their keys."""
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
