"""One event, such as the loss of the leadership, can end thousands of requests. Each one then runs the code of its client."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Iterator
from operator import length_hint
from typing import TypeVar

from twisted.internet.interfaces import IReactorTime

from hraft.long_work import LongWork, Steps
from hraft.turn_share import REQUESTS_TURN_SECONDS

_T = TypeVar("_T")


class Answers:
    """Ends the waiting requests of a node as far as the turn has time, and the others in later turns."""

    def __init__(self, clock: IReactorTime) -> None:
        self.clock = clock
        self.work = LongWork(clock, REQUESTS_TURN_SECONDS)
        self._unfinished: dict[Iterator[object], None] = {}

    def each(self, answer: Callable[[_T], object], requests: Iterable[_T]) -> None:
        """Call `answer` for each request in order. It must not raise, and must accept one that has ended meanwhile."""
        if length_hint(requests) == 1:  # The most common case.
            answer(*requests)
            return
        self._begin(map(answer, requests))

    def callLater(self, seconds: float, time_out: Callable[[], object]) -> _Timeout:
        """Be the clock for `Deferred.addTimeout`, because thousands of requests may have the same deadline."""
        return _Timeout(self, seconds, time_out)

    def _begin(self, calls: Iterator[object]) -> None:
        self._unfinished[calls] = None
        self.work.begin(self._steps(calls))

    def _steps(self, calls: Iterator[object]) -> Steps[None]:
        for _ in calls:
            yield
        self._unfinished.pop(calls, None)

    def stop(self) -> None:
        """Leave the requests that wait now to `finish`."""
        self.work.stop()

    def finish(self) -> None:
        """Answer all requests now, because there may be no later turn."""
        while self._unfinished:
            self.work.stop()
            unfinished, self._unfinished = self._unfinished, {}
            for calls in unfinished:
                deque(calls, maxlen=0)


class _Timeout:
    """A timer that can still be cancelled while it is due and waits for its turn."""

    def __init__(self, answers: Answers, seconds: float, time_out: Callable[[], object]) -> None:
        self._time_out: Callable[[], object] | None = time_out
        self._timer = answers.clock.callLater(seconds, answers._begin, map(_Timeout._fire, (self,)))

    def _fire(self) -> None:
        time_out, self._time_out = self._time_out, None
        if time_out is not None:
            time_out()

    def active(self) -> bool:
        return self._time_out is not None

    def cancel(self) -> None:
        self._time_out = None
        if self._timer.active():
            self._timer.cancel()
