"""Monotonic time for a node in an application whose reactor follows the wall clock, as Twisted's do by default (X1)."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Any

from twisted.internet.base import DelayedCall
from twisted.python.runtime import seconds as wall_clock_seconds


def with_monotonic_time(reactor: Any) -> Any:
    """Return a reactor that measures with a monotonic clock, and leave this one as it is. One with its own clock is returned."""
    return _MonotonicReactor(reactor) if reactor.seconds is wall_clock_seconds else reactor


class _MonotonicReactor:
    """The reactor of the application, except for its time.

    A timer never fires early, so no jump of the wall clock shortens a lease or an election timeout. But only the reactor can
    wake the process: if the wall clock is set back, the timers that are pending fire late by that step, like the application's.
    """

    seconds = staticmethod(time.monotonic)

    def __init__(self, reactor: Any) -> None:
        self._reactor = reactor
        #: For each pending call, the timer of the reactor that wakes it.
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
