"""Spreads the completion of many pending requests over several event loop iterations.

A single event, such as the loss of leadership, can complete thousands of requests, and each request then runs its caller's
callbacks. Running them all at once would block the event loop.
"""

from collections import deque
from collections.abc import Callable, Iterable, Iterator
from operator import length_hint

from twisted.internet.interfaces import IReactorTime

from hraft.cooperative_scheduler import CooperativeScheduler
from hraft.steps import Steps
from hraft.time_budget import REQUESTS_TURN_SECONDS


class ResponseScheduler:
    """Completes a node's pending requests within a time budget per event loop iteration; the rest continue in later ones."""

    def __init__(self, clock: IReactorTime) -> None:
        self.clock = clock
        self.work = CooperativeScheduler(clock, REQUESTS_TURN_SECONDS)
        self._unfinished: dict[Iterator[object], None] = {}

    def each[T](self, answer: Callable[[T], object], requests: Iterable[T]) -> None:
        """Call `answer(request)` for each request in order, if necessary over several event loop iterations.

        `answer` must not raise. It must also accept a request that has completed in the meantime, for example by cancellation.
        """
        if length_hint(requests) == 1:  # A single request is the most common case, so answer it directly.
            answer(*requests)
            return
        self._begin(map(answer, requests))

    def callLater(self, seconds: float, time_out: Callable[[], object]) -> _Timeout:
        """Call `time_out` after `seconds`, within the time budget of an event loop iteration.

        This method lets a `ResponseScheduler` serve as the clock for `Deferred.addTimeout`. Thousands of requests may have the
        same deadline, and the reactor's own timers would run all their timeouts at once.
        """
        return _Timeout(self, seconds, time_out)

    def _begin(self, calls: Iterator[object]) -> None:
        self._unfinished[calls] = None
        self.work.begin(self._steps(calls))

    def _steps(self, calls: Iterator[object]) -> Steps[None]:
        for _ in calls:
            yield
        self._unfinished.pop(calls, None)

    def stop(self) -> None:
        """Stop answering the queued requests. They stay pending until `finish` is called."""
        self.work.stop()

    def finish(self) -> None:
        """Answer all queued requests now, ignoring the time budget, because the event loop may not run again."""
        while self._unfinished:
            self.work.stop()
            unfinished, self._unfinished = self._unfinished, {}
            for calls in unfinished:
                deque(calls, maxlen=0)


class _Timeout:
    """A timer whose callback is passed to `ResponseScheduler` when it is due. It can be cancelled until the callback runs."""

    def __init__(self, answers: ResponseScheduler, seconds: float, time_out: Callable[[], object]) -> None:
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
