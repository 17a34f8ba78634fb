"""When HTTP requests are answered, within their share of a turn of the reactor (`hraft.turn_share`).

With many clients, a turn has three passes: receive all requests, answer them, and send all responses. After each system call,
Python finds little of its code in the caches of the processor, so it is faster to have none between two requests.

Small requests stop when they have used up their share, and continue in the next turns, in order. Expensive responses, such as
large pages, are rendered in steps (`hraft.long_work`). So they delay each other, but not small requests.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Any, Final, TypeVar

from twisted.internet.defer import Deferred, maybeDeferred
from twisted.internet.interfaces import IDelayedCall, IReactorTime

from hraft import limits
from hraft.errors import ProposalDropped
from hraft.http.messages import Request
from hraft.long_work import LongWork
from hraft.turn_share import (
    RENEWALS_TURN_SECONDS,
    REQUESTS_TURN_SECONDS,
    SLICE_SECONDS,
    DeferredCall,
    TurnShare,
)

#: A single client has no others to wait for, and waiting costs a fifth of a read. So after a turn with one response, the next
#: ones are sent immediately: twice as many after each such turn, up to this limit.
IMMEDIATE_COUNT: Final = 32
#: After a turn with this many responses, all requests of a turn are received before the first one is answered.
BATCH_COUNT: Final = 4
#: How long a regular renewal waits for others on a node with many clients.
GATHER_SECONDS: Final = 0.05

T = TypeVar("T")


class Scheduler(TurnShare):
    """Schedules the HTTP requests of one node."""

    def __init__(self, clock: IReactorTime, limit_seconds: float = REQUESTS_TURN_SECONDS) -> None:
        super().__init__(clock, limit_seconds)
        #: For expensive responses.
        self.long_work = LongWork(clock, SLICE_SECONDS, REQUESTS_TURN_SECONDS)
        #: For ending many connections, streams or watches. The slice is short: sockets are closed in the next turn.
        self.endings = LongWork(clock, SLICE_SECONDS)
        #: What the next turn will send.
        self._unsent: deque[Callable[[], object]] = deque()
        #: Number of responses that are sent immediately, and what it was after the last turn.
        self.immediate_count = self._last_immediate_count = 0
        #: Whether connections should answer new requests `later`, together with those of the other clients.
        self.is_batching = False

    def send(self, send: Callable[[], object]) -> None:
        """Send a response together with the others of this turn. The connection may be closed meanwhile."""
        if self.immediate_count:
            self.immediate_count -= 1
            send()
        else:
            self._unsent.append(send)
            if self._next_turn is None:
                self._wake()

    def _send_all(self) -> int:
        """Send the responses that wait, as far as there is time, and return their number."""
        unsent, count = self._unsent, len(self._unsent)
        if count == 1:  # Without the cost of the clock.
            unsent.popleft()()
        elif count:
            until_seconds = self.clock.seconds() + REQUESTS_TURN_SECONDS
            unsent.popleft()()
            while unsent and self.clock.seconds() < until_seconds:
                unsent.popleft()()
        return count

    def _has_work(self) -> bool:
        return bool(self._unsent or self._waiting)

    def _work(self) -> None:
        sent_count = self._send_all()
        if self._waiting:
            is_behind = bool(self._unsent)
            super()._work()
            if not is_behind:
                sent_count += self._send_all()
        if sent_count:
            count = min(max(2, 2 * self._last_immediate_count), IMMEDIATE_COUNT) if sent_count == 1 else 0
            self.immediate_count = self._last_immediate_count = count
            self.is_batching = sent_count >= BATCH_COUNT


class Renewals(Scheduler):
    """Schedules the renewals of leases. They have a queue and a share of their own, so they wait for no other request."""

    def __init__(self, clock: IReactorTime) -> None:
        super().__init__(clock, RENEWALS_TURN_SECONDS)
        self._gathered: dict[DeferredCall, None] = {}
        self._timer: IDelayedCall | None = None

    def gather(self, function: Callable[[], object]) -> DeferredCall:
        """Like `later`, but wait up to GATHER_SECONDS for others, to share the way to the leader and its round of heartbeats."""
        call = DeferredCall(self, function)
        self._gathered[call] = None
        if self._timer is None:
            self._timer = self.clock.callLater(GATHER_SECONDS, self.release)
        return call

    def release(self) -> None:
        """End the wait of the gathered calls."""
        if self._timer is not None and self._timer.active():
            self._timer.cancel()
        self._timer = None
        if self._gathered:
            self._waiting.update(self._gathered)
            self._gathered.clear()
            self._wake()

    def cancel(self, call: DeferredCall) -> None:
        self._gathered.pop(call, None)
        if not self._gathered:
            self.release()
        super().cancel(call)


# --- large requests ---------------------------------------------------------------------------------
#
# Entries are applied in order. If 64 clients write 1,000 keys each at the same moment, a small write would otherwise wait until
# all 64,000 keys are applied. So requests with large bodies wait for each other, and a small one waits for at most one of them.

#: Bodies of at least this size are large.
LARGE_BODY_BYTES = 1024
#: Estimated CPU time of the large requests that may be in progress at the same time.
LARGE_REQUESTS_MICROSECONDS = 20_000
#: For the estimate: CPU time per key and per byte, from receiving the request to applying its entry.
KEY_COST_MICROSECONDS = 15
BYTES_PER_MICROSECOND = 100


def estimated_microseconds(request: Request) -> int:
    """Estimate the CPU time that a node needs to read and apply a request. Keys cost far more than bytes."""
    # A key and its value have four quotation marks. The body of a PUT is a single value.
    keys_count = request.body.count(b'"') // 4 if request.method == b"POST" else 1
    return keys_count * KEY_COST_MICROSECONDS + len(request.body) // BYTES_PER_MICROSECOND


class _Waiting:
    """A queued request and the Deferred of its response."""

    __slots__ = ("answer", "answering", "arrived_at", "function", "microseconds", "request")

    def __init__(
        self, function: Callable[[Request], Any], request: Request, arrived_at: float, hung_up: Callable[[_Waiting], None]
    ) -> None:
        self.function = function
        self.request = request
        self.arrived_at = arrived_at
        self.microseconds = estimated_microseconds(request)
        self.answer: Deferred[Any] = Deferred(lambda _: hung_up(self))
        #: Set once it has started.
        self.answering: Deferred[Any] | None = None


class LargeRequests:
    """The queue of one node. Requests start in the order of their arrival, a few milliseconds of estimated work at a time."""

    def __init__(self, scheduler: Scheduler) -> None:
        self._scheduler = scheduler
        self._waiting: deque[_Waiting] = deque()
        self._in_progress_microseconds = 0
        self._next_turn: DeferredCall | None = None

    def answer(self, function: Callable[[Request], T | Deferred[T]], request: Request) -> Deferred[T]:
        """Call `function` when it is this request's turn.

        Fails as the function does, or with ProposalDropped if it had to wait for too long.
        """
        waiting = _Waiting(function, request, self._scheduler.clock.seconds(), self._hung_up)
        if self._waiting or not self._has_room(waiting, self._in_progress_microseconds):
            self._waiting.append(waiting)
        else:
            self._start(waiting)
        return waiting.answer

    def _has_room(self, waiting: _Waiting, busy_microseconds: int) -> bool:
        """Return whether this request may start now. A single request may always start, even above the limit."""
        return not busy_microseconds or busy_microseconds + waiting.microseconds <= LARGE_REQUESTS_MICROSECONDS

    def _hung_up(self, waiting: _Waiting) -> None:
        """Remove or cancel the request of a disconnected client. Its write may still take effect."""
        if waiting.answering is None:
            self._waiting.remove(waiting)
        else:
            waiting.answering.cancel()

    def _start_some(self) -> None:
        self._next_turn = None
        # Also count requests that are answered synchronously: parsing a rejected body takes time, too.
        busy_microseconds = self._in_progress_microseconds
        while self._waiting and self._has_room(self._waiting[0], busy_microseconds):
            waiting = self._waiting.popleft()
            busy_microseconds += waiting.microseconds
            self._start(waiting)
        self._wait_for_next_turn()

    def _wait_for_next_turn(self) -> None:
        if self._waiting and self._next_turn is None and self._has_room(self._waiting[0], self._in_progress_microseconds):
            self._next_turn = self._scheduler.later(self._start_some)

    def _start(self, waiting: _Waiting) -> None:
        waited_seconds = self._scheduler.clock.seconds() - waiting.arrived_at
        if waited_seconds > limits.PROPOSE_TIMEOUT_SECONDS:
            waiting.answer.errback(ProposalDropped(f"other large requests took {waited_seconds:.0f} s; try again later"))
            return
        self._in_progress_microseconds += waiting.microseconds
        waiting.answering = maybeDeferred(waiting.function, waiting.request)
        waiting.answering.addBoth(self._done, waiting)

    def _done(self, outcome: Any, waiting: _Waiting) -> None:
        self._in_progress_microseconds -= waiting.microseconds
        self._wait_for_next_turn()
        if not waiting.answer.called:
            waiting.answer.callback(outcome)
