"""Gives a node monotonic time inside an application whose reactor uses the wall clock, as Twisted's do by default."""

import time
from collections.abc import Callable
from typing import Any

from twisted.internet.base import DelayedCall
from twisted.python.runtime import seconds as wall_clock_seconds


def with_monotonic_time(reactor: Any) -> Any:
    """Return a wrapper around `reactor` that uses a monotonic clock. The reactor itself is not modified.

    If the reactor already uses a clock other than the wall clock, return it unwrapped.
    """
    return _MonotonicReactor(reactor) if reactor.seconds is wall_clock_seconds else reactor


class _MonotonicReactor:
    """A proxy for the application's reactor whose `seconds` and timers use the monotonic clock.

    Each timer is backed by a timer of the real reactor, which is set again if it fires too soon. So a timer never fires early,
    and a jump of the wall clock cannot shorten a lease or an election timeout.

    A timer can fire late, however, because only the real reactor can wake the process. If the wall clock is set back, pending
    timers are delayed by that amount, just like the application's own timers.
    """

    seconds = staticmethod(time.monotonic)

    def __init__(self, reactor: Any) -> None:
        self._reactor = reactor
        #: Maps each pending call to the timer of the real reactor that triggers it.
        self._timers: dict[DelayedCall, Any] = {}

    def __getattr__(self, name: str) -> Any:
        return getattr(self._reactor, name)

    def callLater(self, delay: float, function: Callable[..., Any], *arguments: Any, **keywords: Any) -> DelayedCall:
        call = DelayedCall(self.seconds() + delay, function, arguments, keywords, self._cancel, self._reset, self.seconds)
        self._timers[call] = self._reactor.callLater(delay, self._wake, call)
        return call

    def getDelayedCalls(self) -> list[DelayedCall]:
        return list(self._timers)

    def _cancel(self, call: DelayedCall) -> None:
        self._timers.pop(call).cancel()

    def _reset(self, call: DelayedCall) -> None:
        self._timers[call].reset(max(0.0, call.getTime() - self.seconds()))

    def _wake(self, call: DelayedCall) -> None:
        remaining_seconds = call.getTime() - self.seconds()
        if remaining_seconds > 0:
            self._timers[call] = self._reactor.callLater(remaining_seconds, self._wake, call)
            return
        del self._timers[call]
        call.called = 1
        call.func(*call.args, **call.kw)
