"""Threads in tests: one that runs its jobs only on request, and a reactor that ignores the results of others."""

from collections.abc import Callable
from typing import Any

from twisted.internet.defer import Deferred, maybeDeferred
from twisted.internet.testing import MemoryReactorClock


class ManualThread:
    """Stores jobs, and runs them when the test calls it."""

    def __init__(self) -> None:
        self.jobs: list[tuple[Callable[..., Any], tuple[Any, ...], Deferred[Any]]] = []

    def __call__(self, function: Callable[..., Any], *arguments: Any) -> Deferred[Any]:
        answer: Deferred[Any] = Deferred()
        self.jobs.append((function, arguments, answer))
        return answer

    def work(self) -> int:
        """The number of jobs so far."""
        jobs, self.jobs = self.jobs, []
        for function, arguments, answer in jobs:
            maybeDeferred(function, *arguments).chainDeferred(answer)
        return len(jobs)


class NullReactor(MemoryReactorClock):
    """A reactor for services whose threads have results that the test does not wait for."""

    def callFromThread(self, function: Callable[..., Any], *arguments: Any) -> None:
        """Do nothing."""
