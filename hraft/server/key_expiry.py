"""Expires keys that have a time to live (TTL).

The store keeps the deadlines of these keys. It reads no clock, but has its own time, which the leader
advances by writing `AdvanceTime` entries to the log.

The store's time must never pass faster than real time, or a key would expire early. The time in an entry was read from the
leader's clock before any node applied that entry. So each node can safely take the last time that it applied, and count on from
there with its own clock. A new leader therefore loses only the delay with which it applied that entry. A restarted node also
loses the time between the last `AdvanceTime` and its restart.

A leader keeps counting from the same starting point for its whole term. If it started over from each entry that it applied, it
would lose the duration of each commit.
"""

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

#: While any key has a deadline, the leader writes the current time to the log at least this often. So a restart of all nodes
#: delays the expiry of a key by at most this much, plus the time in which the cluster could not commit entries.
LONGEST_INTERVAL_SECONDS = 2.0
#: The minimum interval at which the leader writes the current time to the log for new keys or for the next deadline, however many
#: keys there are.
SHORTEST_INTERVAL_SECONDS = 0.1
RETRY_SECONDS = 0.5

_log = Logger()


class KeyExpiry:
    """Tracks the store's time, by which keys with a TTL expire, and advances that time while the node is the leader.

    It registers as an observer of the node, which then calls `leading` and `applied`.
    """

    def __init__(self, clock: IReactorTime, node: NodeService, store: Callable[[], KeyValueStore]) -> None:
        self._clock = clock
        self._node = node
        self._store = store
        self._term: int | None = None
        #: The last `AdvanceTime` command from which `_origin_seconds` was computed.
        self._time: AdvanceTime | None = None
        #: The reading of this node's clock that corresponds to time 0 of the store.
        self._origin_seconds = 0.0
        self._changes_count = -1
        self._next: IDelayedCall | None = None
        self._is_proposing = False
        self._proposed_at = self._not_before = -inf
        node.observe(self)

    def remaining_seconds(self, lease: Lease) -> float:
        """Return the seconds until a lease expires. Only for leases of keys with a TTL, whose deadlines are in the store."""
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
        """Return when to propose the next `AdvanceTime` entry, by this node's clock, or None if no key has a deadline."""
        deadlines = self._store().deadlines
        next_ms = deadlines.next_ms
        soonest = self._proposed_at + SHORTEST_INTERVAL_SECONDS
        # Some keys are overdue, because the last entry could not expire all of them. Propose the next entry immediately.
        if next_ms is not None and next_ms < deadlines.time.time_ms:
            return -inf
        if deadlines.has_unstarted:
            return soonest
        if next_ms is None:
            return None
        # Add 2 ms: one because a key expires in the millisecond after its deadline, and one to allow for rounding.
        expires_at = self._origin_seconds + (next_ms + 2) / 1000
        return max(soonest, min(expires_at, self._proposed_at + LONGEST_INTERVAL_SECONDS))

    def _schedule(self) -> None:
        """Set the timer for the next `AdvanceTime` proposal. While a proposal is pending, leave that to `_proposed`."""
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
        if self._due_at() is None:  # The last key with a TTL was deleted, or lost its TTL, after the timer was set.
            return
        self._is_proposing, self._proposed_at = True, self._clock.seconds()
        command = AdvanceTime(int((self._proposed_at - self._origin_seconds) * 1000))
        # Use `propose`, because `submit` could forward the command to a new leader. A time that this leader measured must not
        # enter the log in another leader's term.
        self._node.propose(encode_command(command)).addBoth(self._proposed, self._term)

    def _proposed(self, outcome: Applied | Failure, term: int | None) -> None:
        if term != self._term:
            return
        self._is_proposing = False
        if isinstance(outcome, Failure):
            self._not_before = self._clock.seconds() + RETRY_SECONDS
            if not outcome.check(HraftError):
                _log.failure("internal error in the expiry of keys", outcome)
        self._schedule()
