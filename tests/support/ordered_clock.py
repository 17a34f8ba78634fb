"""A clock for tests with many timers or many steps."""

from bisect import insort
from collections.abc import Callable

from twisted.internet.base import DelayedCall
from twisted.internet.task import Clock


class OrderedClock(Clock):
    """Runs timers in the same order as Twisted's clock, which sorts all of them for each new timer and after each call.

    This clock inserts a timer at its place, and sorts only after a timer was reset or delayed.
    """

    is_sorted = True

    def callLater(self, delay: float, function: Callable[..., object], *arguments: object, **keywords: object) -> DelayedCall:
        call = _Timer(self.seconds() + delay, function, arguments, keywords, self.calls.remove, lambda _: None, self.seconds)
        call.clock = self
        self._sort()
        insort(self.calls, call, key=DelayedCall.getTime)
        return call

    def advance(self, amount: float) -> None:
        self.rightNow += amount
        while self.next_seconds() <= self.seconds():
            call = self.calls.pop(0)
            call.called = 1
            call.func(*call.args, **call.kw)

    def next_seconds(self) -> float:
        """Return the time of the next timer, or infinity if there is none."""
        self._sort()
        return self.calls[0].getTime() if self.calls else float("inf")

    def _sort(self) -> None:
        if not self.is_sorted:
            self.calls.sort(key=DelayedCall.getTime)
            self.is_sorted = True


class _Timer(DelayedCall):
    """Reports each change of its time. `DelayedCall` only reports a change to an earlier time."""

    clock: OrderedClock

    def reset(self, secondsFromNow: float) -> None:
        super().reset(secondsFromNow)
        self.clock.is_sorted = False

    def delay(self, secondsLater: float) -> None:
        super().delay(secondsLater)
        self.clock.is_sorted = False
