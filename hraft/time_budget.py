"""Time budgets for one turn (event loop iteration), so that heartbeats and other clients never wait long.

Each kind of work has its own budget. With a common budget, a flood of TLS handshakes would delay the clients that are already
connected, and a flood of requests would leave no time to apply their log entries or to send the changes to watchers.
"""

from collections.abc import Callable
from typing import Final

import msgspec
from twisted.internet.interfaces import IDelayedCall, IReactorTime

RENEWALS_TURN_SECONDS: Final = 0.02
REQUESTS_TURN_SECONDS: Final = 0.01
TLS_TURN_SECONDS: Final = 0.01
#: The time per event loop iteration for events on client connections: readable, writable, lost, or timed out.
CONNECTIONS_TURN_SECONDS: Final = 0.01
APPLY_TURN_SECONDS: Final = 0.005
#: The time per event loop iteration for delivering new changes to watchers.
WATCH_TURN_SECONDS: Final = 0.01
#: The time per event loop iteration for sending past changes to watchers that lag behind.
CATCH_UP_TURN_SECONDS: Final = 0.005
#: The time per event loop iteration for each kind of work on the calls that wait for a lock or an election, such as waking them
#: or searching their queues.
LOCKS_TURN_SECONDS: Final = 0.005
#: The time per event loop iteration for a single client, or for a single large response. It is also the default time slice of a
#: `CooperativeScheduler`.
SLICE_SECONDS: Final = 0.002


class PostponedCall(msgspec.Struct, eq=False):
    """A call that `TimeBudget.later` has postponed to a later event loop iteration. It is not a Twisted Deferred."""

    share: TimeBudget
    function: Callable[[], object]

    def cancel(self) -> None:
        """Cancel the call, if it still waits."""
        self.share.cancel(self)


class TimeBudget:
    """A time budget for one kind of work in each turn (event loop iteration).

    Twisted serves every ready connection in one turn, so without a budget, many connections could make a turn arbitrarily long.
    Callers report the time that they have used with `spend`. While `is_over` is true, they postpone further work, for example
    with `later`. The budget is reset in the next turn once more than half of it is used, or if postponed work is waiting.
    """

    def __init__(self, clock: IReactorTime, limit_seconds: float) -> None:
        self.clock = clock
        self.is_over = False
        self._limit_seconds = limit_seconds
        #: A timer resets the budget, but starting one in every turn would be too expensive. So the timer is only started once
        #: this much time has been used since the last reset, which may be several turns ago.
        self._timed_seconds = limit_seconds / 2
        self._used_seconds = 0.0
        self._waiting: dict[PostponedCall, None] = {}
        self._next_turn: IDelayedCall | None = None

    def spend(self, seconds: float) -> None:
        """Subtract `seconds` of work from the budget of this event loop iteration."""
        self._used_seconds += seconds
        if self._used_seconds > self._timed_seconds:
            self.is_over = self._used_seconds >= self._limit_seconds
            self._wake()

    def later(self, function: Callable[[], object]) -> PostponedCall:
        """Postpone a call until the events of this event loop iteration are handled, and the budget has time for it.

        Postponed calls run in the order in which they were added.
        """
        call = PostponedCall(self, function)
        self._waiting[call] = None
        if self._next_turn is None:
            self._wake()
        return call

    def cancel(self, call: PostponedCall) -> None:
        """Cancel a call, if it still waits."""
        self._waiting.pop(call, None)
        self._stop_timer_if_idle()

    def _stop_timer_if_idle(self) -> None:
        if self._next_turn is not None and not self._has_work() and self._used_seconds <= self._timed_seconds:
            self._next_turn.cancel()
            self._next_turn = None

    def _has_work(self) -> bool:
        return bool(self._waiting)

    def _wake(self) -> None:
        if self._next_turn is None:
            self._next_turn = self.clock.callLater(0, self._turn)

    def _turn(self) -> None:
        self._next_turn, self._used_seconds, self.is_over = None, 0.0, False
        try:
            self._work()
        finally:  # Even if a call has raised an exception, continue with the other calls in the next event loop iteration.
            if self._has_work():
                self._wake()

    def _work(self) -> None:
        # Calls that are added during this loop wait for the next event loop iteration.
        for call in list(self._waiting):
            if self.is_over:
                break
            if self._waiting.pop(call, call) is None:  # Skip the call if an earlier call in this loop has cancelled it.
                call.function()
