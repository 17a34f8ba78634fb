"""Expiry of keys with a time to live: the leader tells the store the time, and the store keeps the deadlines.

The time of the store must never pass faster than real time, or a key would end early. A node knows that a time was read from a
leader's clock before this node applied it. So it continues from the last time that it has applied, by its own clock, and a new
leader loses nothing. Only after a restart does it lose the time since the last `AdvanceTime`. A leader keeps its own count for
the whole term, because it would lose the duration of each commit otherwise.
"""

from __future__ import annotations

from collections.abc import Callable
from math import inf

from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.logger import Logger
from twisted.python.failure import Failure

from hraft.errors import HraftError
from hraft.kv.commands import AdvanceTime, encode_command
from hraft.kv.deadlines import NOT_STARTED
from hraft.kv.leases import Lease
from hraft.kv.store import KeyValueStore
from hraft.node import Applied, NodeService

#: While there are deadlines, the time is written at least this often. A restart of all nodes loses at most that much.
LONGEST_INTERVAL_SECONDS = 2.0
#: It is not written more often than this for new keys or the next deadline, however many there are.
SHORTEST_INTERVAL_SECONDS = 0.1
RETRY_SECONDS = 0.5

_log = Logger()


class KeyExpiry:
    """Follows the time of the store on every node, and advances it while its node leads. Observes the node."""

    def __init__(self, clock: IReactorTime, node: NodeService, store: Callable[[], KeyValueStore]) -> None:
        self._clock = clock
        self._node = node
        self._store = store
        self._term: int | None = None
        #: The last time of the store, and what this node's clock showed when that time was 0.
        self._time: AdvanceTime | None = None
        self._origin_seconds = 0.0
        self._changes_count = -1
        self._next: IDelayedCall | None = None
        self._is_proposing = False
        self._proposed_at = self._not_before = -inf
        node.observe(self)

    def remaining_seconds(self, lease: Lease) -> float:
        """Return the time that is left of a lease whose deadline the store keeps."""
        if lease.deadline_ms == NOT_STARTED:
            return float(lease.ttl_seconds)
        seconds = self._origin_seconds + lease.deadline_ms / 1000 - self._clock.seconds()
        return min(max(0.0, seconds), float(lease.ttl_seconds))

    # --- notifications ---------------------------------------------------------------------------

    def leading(self, term: int | None) -> None:
        self._follow()
        self._term, self._is_proposing = term, False
        if self._next is not None:
            self._next.cancel()
            self._next = None
        if term is not None:
            self._schedule()

    def applied(self) -> None:
        if self._term is None:
            self._follow()
        elif self._changes_count != (changes_count := self._store().lease_changes_count):
            self._changes_count = changes_count
            self._schedule()

    def _follow(self) -> None:
        time = self._store().deadlines.time
        if time is not self._time:
            self._time, self._origin_seconds = time, self._clock.seconds() - time.time_ms / 1000

    # --- the leader ------------------------------------------------------------------------------

    def _due_at(self) -> float | None:
        """Return when the store needs the time next, by this node's clock; None if it has no deadlines."""
        store = self._store()
        deadlines, next_ms = store.deadlines, store.deadlines.next_ms
        soonest = self._proposed_at + SHORTEST_INTERVAL_SECONDS
        if next_ms is not None and next_ms < deadlines.time.time_ms:  # One entry could not end them all.
            return -inf
        if deadlines.has_unstarted and store.keeps_deadlines:
            return soonest
        if next_ms is None:
            return None
        # A key expires in the millisecond after its deadline, and one more covers the rounding.
        expires_at = self._origin_seconds + (next_ms + 2) / 1000
        return max(soonest, min(expires_at, self._proposed_at + LONGEST_INTERVAL_SECONDS))

    def _schedule(self) -> None:
        """Schedule the next time, unless one is being proposed, which will schedule it."""
        due_at = None if self._is_proposing else self._due_at()
        if due_at is None:
            return
        due_at = max(due_at, self._not_before, self._clock.seconds())
        if self._next is not None:
            if self._next.getTime() <= due_at:
                return
            self._next.cancel()
        self._next = self._clock.callLater(max(0.0, due_at - self._clock.seconds()), self._propose)

    def _propose(self) -> None:
        self._next = None
        if self._due_at() is None:  # The last key was deleted meanwhile.
            return
        self._is_proposing, self._proposed_at = True, self._clock.seconds()
        command = AdvanceTime(int((self._proposed_at - self._origin_seconds) * 1000))
        # Not `submit`: the time of one leader must not reach the log in the term of another.
        self._node.propose(encode_command(command, self._node.feature_level)).addBoth(self._proposed, self._term)

    def _proposed(self, outcome: Applied | Failure, term: int | None) -> None:
        if term != self._term:
            return
        self._is_proposing = False
        if isinstance(outcome, Failure):
            self._not_before = self._clock.seconds() + RETRY_SECONDS
            if not outcome.check(HraftError):
                _log.failure("internal error in the expiry of keys", outcome)
        self._schedule()
