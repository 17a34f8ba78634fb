"""Expiry of leases: the store contains the leases, and the leader measures by its own clock when each one expires.

On the leader, every lease has a deadline: its TTL after it was granted, after this node was elected, or after the last
keep-alive. The leader ends expired leases with an entry of the log (`ExpireLeases`), so all nodes end them at the same index.

After a successful keep-alive, a lease exists for at least its TTL from the time of the request, even if the leader changes:

- The leader first confirms its leadership with a round of heartbeats that begins after the request arrived, and only then
  responds. If another leader had been elected before, the round would not be confirmed.
- A later leader starts with new deadlines for all leases, counted from its first entry, which is later than the request.
- Entries of earlier leaders that end leases come before that first entry. They were applied already, or never will be. A lease
  that this leader is ending cannot be kept alive; it is either gone, or ended again a moment later.
- A deposed leader may still propose to end leases, but its entries are never committed, and it drops all deadlines.

The leases of keys with a time to live end by the time of the store instead (`hraft.server.key_expiry`), from feature level 2 on.
docs/http-api.md#leases describes how late a lease may end.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from functools import partial
from heapq import heappop, heappush
from typing import cast

import msgspec
from twisted.internet.defer import Deferred, fail
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.logger import Logger
from twisted.python.failure import Failure

from hraft.errors import BadCommand, HraftError, LeaseNotFound, NotLeader, OutcomeUnknown, ProposalDropped, ReadFailed
from hraft.kv.commands import ExpireLeases, RenewLease, encode_command
from hraft.kv.leases import Lease
from hraft.kv.results import NotDone
from hraft.kv.store import KeyValueStore
from hraft.long_work import LongWork, Steps
from hraft.node import Applied, NodeService, ReadLevel
from hraft.server.key_expiry import KeyExpiry
from hraft.turn_share import APPLY_TURN_SECONDS

#: Leases that one entry ends.
LEASES_ENDED_COUNT = 1_000
LEASE_RETRY_SECONDS = 0.5


_log = Logger()
#: How many deadlines of revoked leases may accumulate before they are removed.
_REVOKED_COUNT = 1_000
#: With more leases than this, a check that has found nothing is not repeated within this time.
_MANY_LEASES_COUNT, _CHECK_SECONDS = 1_000, 0.05


class LeaseTimes(msgspec.Struct, frozen=True):
    """The time of a lease, as measured by the leader. `remaining_seconds` is 0 while it is being ended."""

    lease: int
    ttl_seconds: int
    remaining_seconds: float


class _KeepAlive(msgspec.Struct, frozen=True, tag_field="ask", tag="keep_alive"):
    lease: int


class _Times(msgspec.Struct, frozen=True, tag_field="ask", tag="times"):
    lease: int


_Question = _KeepAlive | _Times
_questions: msgspec.json.Decoder[_Question] = msgspec.json.Decoder(_Question)
_answers = msgspec.json.Decoder(LeaseTimes)


class _Leadership:
    """The deadlines in one term of this leader. `due` contains each lease once, at its deadline or an earlier one."""

    __slots__ = ("changes_count", "deadlines", "due", "ending", "is_forgetting", "newest", "not_before", "undecided")

    def __init__(self) -> None:
        self.deadlines: dict[int, float] = {}
        self.due: list[tuple[float, int]] = []
        #: Leases whose end was proposed.
        self.ending: set[int] = set()
        #: Those of them for which an entry is in the log that may be committed at any time.
        self.undecided: set[int] = set()
        #: The last known lease. Later ones have higher ids.
        self.newest = 0
        #: Whether `_forget_ended` is in progress, and has a part of `due`.
        self.is_forgetting = False
        #: `KeyValueStore.lease_changes_count` when the deadlines were last updated.
        self.changes_count = -1
        #: The earliest time of the next check.
        self.not_before = 0.0

    def is_running(self, lease: int) -> bool:
        return lease in self.deadlines and lease not in self.ending


class LeaseClock:
    """Ends expired leases while its node leads. Observes the node."""

    def __init__(
        self,
        clock: IReactorTime,
        node: NodeService,
        store: Callable[[], KeyValueStore] | None = None,
        *,
        after_renewals: Callable[[Callable[[], None]], None] = lambda function: function(),
    ) -> None:
        """`store` returns the node's present store. Needed only if its state machine wraps the store.

        `after_renewals` calls a function when the keep-alives that wait in this node have reached `keep_alive`.
        """
        self._after_renewals = after_renewals
        self._clock = clock
        self._node = node
        self._store = store or (lambda: cast(KeyValueStore, node.state_machine))
        self._leadership: _Leadership | None = None
        self._next_check: IDelayedCall | None = None
        self._is_proposing = False
        self.work = LongWork(clock, APPLY_TURN_SECONDS)
        self._key_expiry = KeyExpiry(clock, node, self._store)
        node.answer_questions(self._answer)
        node.observe(self)

    @property
    def clock(self) -> IReactorTime:
        """The clock that measures the leases."""
        return self._clock

    # --- for clients, on any node ----------------------------------------------------------------

    def keep_alive(self, lease: int) -> Deferred[LeaseTimes]:
        """Renew a lease for its whole TTL, counted from when the leader receives the request.

        Fails with LeaseNotFound; or with ProposalDropped while the lease is being ended, NotLeader, ReadFailed or OutcomeUnknown:
        then repeat it.
        """
        return self._ask(_KeepAlive(lease))

    def times(self, lease: int) -> Deferred[LeaseTimes]:
        """Return the remaining time of a lease. Fails as `keep_alive` does."""
        return self._ask(_Times(lease))

    def _ask(self, question: _Question) -> Deferred[LeaseTimes]:
        line = msgspec.json.encode(question)

        def repeat(failure: Failure) -> Deferred[bytes]:
            """Ask the next leader, if this one was lost before it responded. It does no harm to renew a lease twice."""
            failure.trap(OutcomeUnknown)
            return self._node.ask_leader(line)

        return self._node.ask_leader(line).addErrback(repeat).addCallback(_read)

    # --- the leader answers ----------------------------------------------------------------------

    def _answer(self, question: bytes) -> Deferred[bytes]:
        """Answer a request of this node or of a follower, while this node leads."""
        try:
            request = _questions.decode(question)
        except (msgspec.MsgspecError, UnicodeDecodeError) as error:
            return fail(BadCommand(f"invalid lease request: {error}"))
        arrived_at, leadership, lease = self._clock.seconds(), self._leadership, self._store().lease(request.lease)
        if isinstance(request, _KeepAlive) and lease is not None and leadership and leadership.is_running(request.lease):
            # The lease must not end during the round of heartbeats. To end later is always safe.
            leadership.deadlines[request.lease] = arrived_at + lease.ttl_seconds
        return self._node.confirm_read(ReadLevel.LINEARIZABLE).addCallback(self._confirmed, request, arrived_at)

    def _confirmed(self, _: int, request: _Question, arrived_at: float) -> bytes | Deferred[bytes]:
        """Answer, now that this node led after the request arrived and has applied everything acknowledged before."""
        leadership = self._leadership
        if leadership is None:
            raise ReadFailed("the leader changed during the request; try again")
        lease = self._store().lease(request.lease)
        if lease is None:
            raise LeaseNotFound(f"lease {request.lease} does not exist or has expired")
        if self._has_deadline(lease):
            if isinstance(request, _KeepAlive):
                command = encode_command(RenewLease(request.lease), self._node.feature_level)
                return self._node.propose(command).addCallback(_renewed)
            return msgspec.json.encode(LeaseTimes(request.lease, lease.ttl_seconds, self._key_expiry.remaining_seconds(lease)))
        self._add_new(leadership)
        if request.lease not in leadership.deadlines:
            self._add(leadership, request.lease)
        self._schedule(leadership)
        deadline = leadership.deadlines[request.lease]
        if isinstance(request, _KeepAlive):
            if request.lease in leadership.ending:
                raise ProposalDropped(f"lease {request.lease} is expiring; try again to see the outcome")
            deadline = leadership.deadlines[request.lease] = max(deadline, arrived_at + lease.ttl_seconds)
        remaining_seconds = 0.0 if request.lease in leadership.ending else max(0.0, deadline - self._clock.seconds())
        return msgspec.json.encode(LeaseTimes(request.lease, lease.ttl_seconds, remaining_seconds))

    def _has_deadline(self, lease: Lease) -> bool:
        """Return whether the store keeps the deadline of a lease, and not this leader."""
        return lease.ends_without_keys and self._store().keeps_deadlines

    def _leases_after(self, lease: int) -> list[int]:
        """Return the leases above this one whose time this leader measures."""
        store = self._store()
        return store.leases_after(lease, expiring_count=0 if store.keeps_deadlines else None)

    # --- notifications ---------------------------------------------------------------------------

    def leading(self, term: int | None) -> None:
        """Start or drop all deadlines. Those of an earlier term are not continued, because another leader may have moved them."""
        self._leadership = None
        self._is_proposing = False
        self.work.stop()
        if self._next_check is not None:
            self._next_check.cancel()
            self._next_check = None
        if term is not None:
            leadership = self._leadership = _Leadership()
            earlier = self._leases_after(0)
            leadership.newest = earlier[-1] if earlier else 0
            self._begin(self._add_earlier(leadership, earlier))

    def applied(self) -> None:
        """Give deadlines to new leases. Called for every write, so return early if no lease has changed."""
        leadership = self._leadership
        if leadership is None:
            return
        changes_count = self._store().lease_changes_count
        if changes_count == leadership.changes_count:
            return
        leadership.changes_count = changes_count
        self._add_new(leadership)
        self._schedule(leadership)
        if len(leadership.deadlines) > 2 * self._store().leases_count + _REVOKED_COUNT and not leadership.is_forgetting:
            leadership.is_forgetting = True
            self._begin(self._forget_ended(leadership))

    def _begin(self, steps: Steps[None]) -> None:
        """Run steps for as long as this node leads the present term."""
        self.work.begin(steps).addErrback(lambda failure: _log.failure("internal error in lease expiry", failure))

    def _add_earlier(self, leadership: _Leadership, leases: list[int]) -> Steps[None]:
        """Set the deadlines of leases from before this term."""
        for lease in leases:
            if lease not in leadership.deadlines and self._store().lease(lease) is not None:
                self._add(leadership, lease)
            yield
        self._schedule(leadership)

    def _add_new(self, leadership: _Leadership) -> None:
        """Set the deadlines of new leases."""
        for granted in self._leases_after(leadership.newest):
            self._add(leadership, granted)
            leadership.newest = granted

    def _add(self, leadership: _Leadership, granted: int) -> None:
        """Give a lease its whole time to live from now on."""
        lease = self._store().lease(granted)
        assert lease is not None
        leadership.deadlines[granted] = self._clock.seconds() + lease.ttl_seconds
        heappush(leadership.due, (leadership.deadlines[granted], granted))

    def _forget_ended(self, leadership: _Leadership) -> Steps[None]:
        """Remove the deadlines of leases that were revoked early."""
        unchecked, leadership.due = deque(leadership.due), []
        while unchecked:
            due = unchecked.popleft()
            if self._store().lease(due[1]) is None:
                del leadership.deadlines[due[1]]
            else:
                heappush(leadership.due, due)
            yield
        leadership.is_forgetting = False
        self._schedule(leadership)

    # --- ending ----------------------------------------------------------------------------------

    def _schedule(self, leadership: _Leadership) -> None:
        """Schedule the next check, unless a proposal is pending, which will schedule it."""
        has_ended_keys = self._store().ended_keys_count > 0
        if self._is_proposing or not (leadership.due or has_ended_keys):
            return
        at = max(0.0 if has_ended_keys else leadership.due[0][0], leadership.not_before)
        if self._next_check is not None:
            if self._next_check.getTime() <= at:
                return
            self._next_check.cancel()
        self._next_check = self._clock.callLater(max(0.0, at - self._clock.seconds()), self._check)

    def _check(self) -> None:
        self._next_check = None
        leadership = self._leadership
        assert leadership is not None
        self._is_proposing = True
        self._begin(self._end_expired(leadership))

    def _end_expired(self, leadership: _Leadership) -> Steps[None]:
        expired = yield from self._take_expired(leadership)
        if expired:
            self._after_renewals(partial(self._end_unless_renewed, leadership, expired, self._clock.seconds()))
            return
        if (
            len(leadership.due) > _MANY_LEASES_COUNT
            and leadership.due[0][0] > self._clock.seconds()
            and not self._store().ended_keys_count
        ):
            # Most deadlines have moved when they are due. With many leases, a turn of the reactor for each would add up.
            leadership.not_before = self._clock.seconds() + _CHECK_SECONDS
        self._end_unless_renewed(leadership, [], 0.0)

    def _end_unless_renewed(self, leadership: _Leadership, leases: list[int], expired_at: float) -> None:
        if leadership is not self._leadership:
            return
        self._is_proposing, expired = False, []
        for lease in filter(leadership.deadlines.__contains__, leases):
            if leadership.deadlines[lease] <= expired_at:
                expired.append(lease)
            else:
                heappush(leadership.due, (leadership.deadlines[lease], lease))
        if expired or self._store().ended_keys_count:
            self._end(leadership, expired)
        else:
            self._schedule(leadership)

    def _take_expired(self, leadership: _Leadership) -> Steps[list[int]]:
        """Return at most as many expired leases as one entry may end. They may have been renewed since."""
        store, now = self._store(), self._clock.seconds()
        expired: list[int] = []
        while leadership.due and leadership.due[0][0] <= now and len(expired) < LEASES_ENDED_COUNT:
            _, candidate = heappop(leadership.due)
            lease = store.lease(candidate)
            if lease is None or self._has_deadline(lease):  # The feature level may have been raised in this term.
                del leadership.deadlines[candidate]
            elif leadership.deadlines[candidate] > now:
                heappush(leadership.due, (leadership.deadlines[candidate], candidate))
            else:
                expired.append(candidate)
            yield
        return expired

    def _end(self, leadership: _Leadership, leases: list[int]) -> None:
        """Propose an entry that ends these leases, and removes the next keys of leases that ended before.

        From now on they cannot be kept alive, unless it is certain that the entry was dropped.
        """
        leadership.ending.update(leases)
        self._is_proposing = True
        proposing = self._node.propose(encode_command(ExpireLeases(tuple(leases)), self._node.feature_level))
        proposing.addBoth(self._proposed, leadership, leases)

    def _proposed(self, outcome: Applied | Failure, leadership: _Leadership, leases: list[int]) -> None:
        if leadership is not self._leadership:
            return  # The next leader decides.
        self._is_proposing = False
        if isinstance(outcome, Failure):
            leadership.not_before = self._clock.seconds() + LEASE_RETRY_SECONDS
            if not outcome.check(HraftError):
                _log.failure("internal error in lease expiry", outcome)
            if outcome.check(NotLeader, ProposalDropped):
                leadership.ending.difference_update(set(leases) - leadership.undecided)
            else:
                leadership.undecided.update(leases)
        for lease in leases:
            if self._store().lease(lease) is None:
                leadership.deadlines.pop(lease, None)
                leadership.ending.discard(lease)
                leadership.undecided.discard(lease)
            else:
                heappush(leadership.due, (leadership.deadlines[lease], lease))
        self._schedule(leadership)


def _renewed(applied: Applied) -> bytes:
    result = applied.result
    if isinstance(result, NotDone):
        raise result.error()
    return msgspec.json.encode(LeaseTimes(result.lease, result.ttl_seconds, result.ttl_seconds))


def _read(answer: bytes) -> LeaseTimes:
    try:
        return _answers.decode(answer)
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise OutcomeUnknown(f"cannot decode the leader's response: {error}") from error


__all__ = ["LeaseClock", "LeaseTimes"]
