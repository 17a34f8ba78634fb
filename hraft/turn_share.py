"""How much of one turn of the reactor each kind of work may use, so that heartbeats and other clients never wait long.

Each kind has a share of its own. With a common one, a flood of handshakes would delay the clients that are connected already, and
a flood of requests would leave no time to apply their entries, or to send them to watchers.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import msgspec
from twisted.internet.interfaces import IDelayedCall, IReactorTime

RENEWALS_TURN_SECONDS: Final = 0.02
REQUESTS_TURN_SECONDS: Final = 0.01
TLS_TURN_SECONDS: Final = 0.01
#: For what happens to the connections of clients: they can be read or written, are lost, or time out.
CONNECTIONS_TURN_SECONDS: Final = 0.01
APPLY_TURN_SECONDS: Final = 0.005
#: For new changes, and for watchers that lag behind.
WATCH_TURN_SECONDS: Final = 0.01
CATCH_UP_TURN_SECONDS: Final = 0.005
#: For the calls that wait for locks and elections: to wake them, and to search their queues.
LOCKS_TURN_SECONDS: Final = 0.005
#: For a single client, or a single large response.
SLICE_SECONDS: Final = 0.002


class DeferredCall(msgspec.Struct, eq=False):
    """A call that waits for a later turn of the reactor."""

    share: TurnShare
    function: Callable[[], object]

    def cancel(self) -> None:
        """Cancel the call, if it still waits."""
        self.share.cancel(self)


class TurnShare:
    """The time for work that many connections cause, because Twisted serves every ready connection in one turn.

    Callers report their time with `spend`. While the share `is_over`, they pass their work to `later`.
    """

    def __init__(self, clock: IReactorTime, limit_seconds: float) -> None:
        self.clock = clock
        self.is_over = False
        self._limit_seconds = limit_seconds
        #: A timer for the end of each turn would be too expensive. It is only started when this much time was used since it last
        #: fired, which may be some turns ago.
        self._timed_seconds = limit_seconds / 2
        self._used_seconds = 0.0
        self._waiting: dict[DeferredCall, None] = {}
        self._next_turn: IDelayedCall | None = None

    def spend(self, seconds: float) -> None:
        """Count time that was used in this turn."""
        self._used_seconds += seconds
        if self._used_seconds > self._timed_seconds:
            self.is_over = self._used_seconds >= self._limit_seconds
            self._wake()

    def later(self, function: Callable[[], object]) -> DeferredCall:
        """Call the function after all events of this turn and after the calls that already wait, as soon as there is time."""
        call = DeferredCall(self, function)
        self._waiting[call] = None
        if self._next_turn is None:
            self._wake()
        return call

    def cancel(self, call: DeferredCall) -> None:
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
        finally:  # After a defect, the next turn continues with the other clients.
            if self._has_work():
                self._wake()

    def _work(self) -> None:
        # Calls that are added meanwhile wait for the next turn.
        for call in list(self._waiting):
            if self.is_over:
                break
            if self._waiting.pop(call, call) is None:  # Otherwise an earlier call has cancelled it.
                call.function()
