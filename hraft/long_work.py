"""The one way to do work that grows with clients, keys or history: as `Steps`, which `LongWork` runs while the turn has time."""

from __future__ import annotations

from collections.abc import Generator
from typing import Any, Final, TypeAlias, TypeVar, cast

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.python.failure import Failure

from hraft.turn_share import SLICE_SECONDS, TurnShare

T = TypeVar("T")
#: Yields between steps that take a millisecond at most, and returns the result. Anything can have changed after a `yield`.
Steps: TypeAlias = Generator[None, None, T]

#: Steps that `LongWork.run` does before it returns.
IMMEDIATE_STEPS_COUNT: Final = 2
#: Work with more steps is large. It waits for the other large work, and the rest passes it.
SHORT_STEPS_COUNT: Final = 32
#: Large work holds the results of its first steps while it waits. With so much of it, nothing else may begin to add to that.
PARKED_COUNT: Final = 64


def at_once(steps: Steps[T]) -> T:
    """Run all steps now, and return their result."""
    try:
        while True:
            next(steps)
    except StopIteration as stop:
        return cast(T, stop.value)


def in_turn() -> Steps[None]:
    """Wait for the other large work.

    Do this before a step with a large result. Otherwise all waiting responses would hold one, which no budget counts.
    """
    for _ in range(IMMEDIATE_STEPS_COUNT + SHORT_STEPS_COUNT):
        yield


def no_steps() -> Steps[None]:
    """Do nothing. What waits for these steps continues within the time of their `LongWork`."""
    yield from ()


class _Job:
    __slots__ = ("is_running", "result", "steps", "steps_count")

    #: None after the end, because it refers back to the job, and full garbage collections are rare.
    result: Deferred[Any] | None

    def __init__(self, steps: Steps[Any]) -> None:
        self.steps = steps
        self.steps_count = 0
        self.is_running = False


class LongWork(TurnShare):
    """Runs steps in the order of their arrival, for about `slice_seconds` in each turn, and at least one.

    Large work runs one after the other, so that only one large result is in memory. Short work has a slice of its own.
    Cancelling a Deferred of this class stops its steps, and closes their generator.
    """

    def __init__(self, clock: IReactorTime, slice_seconds: float = SLICE_SECONDS, limit_seconds: float | None = None) -> None:
        """`limit_seconds` is the time of a turn for the steps that callers run at once. By default, it is one slice."""
        super().__init__(clock, slice_seconds if limit_seconds is None else limit_seconds)
        self.slice_seconds = slice_seconds
        self._short: dict[_Job, None] = {}
        self._large: dict[_Job, None] = {}

    @property
    def jobs_count(self) -> int:
        """The number of incomplete generators."""
        return len(self._short) + len(self._large)

    def run(self, steps: Steps[T]) -> T | Deferred[T]:
        """Run steps that are few in most cases: the first ones now, and the others as in `start`. Raises what those raise.

        One event, such as a heartbeat response, can cause many calls. Those for which no time is left in this turn wait.
        """
        if self.is_over:
            return self.start(steps)
        began_seconds = self.clock.seconds()
        try:
            for _ in range(IMMEDIATE_STEPS_COUNT):
                next(steps)
        except StopIteration as stop:
            return cast(T, stop.value)
        finally:
            self.spend(self.clock.seconds() - began_seconds)
        return self.start(steps)

    def begin(self, steps: Steps[T]) -> Deferred[T]:
        """Run steps now as far as this turn has time, unless others wait, and the rest as in `start`."""
        if self.is_over or self.jobs_count:
            return self.start(steps)
        began_seconds = self.clock.seconds()
        job, result = self._add(steps, self._large)
        self._advance(job, self._large, began_seconds + self.slice_seconds)
        self.spend(self.clock.seconds() - began_seconds)
        if self._large:
            self._wake()
        return result

    def start(self, steps: Steps[T]) -> Deferred[T]:
        """Run steps in later turns."""
        self._wake()
        return self._add(steps, self._short)[1]

    def after_present_jobs(self) -> Deferred[None]:
        """Fire when all steps that were added so far have run."""
        return self.begin(in_turn())

    def stop(self) -> None:
        """Run no more of the present steps. Their Deferreds never fire."""
        for job in (*self._short, *self._large):
            self._cancel(job)

    def _add(self, steps: Steps[T], jobs: dict[_Job, None]) -> tuple[_Job, Deferred[T]]:
        job = _Job(steps)
        job.result = result = Deferred[T](lambda _: self._cancel(job))
        jobs[job] = None
        return job, result

    def _cancel(self, job: _Job) -> None:
        job.result = None
        self._short.pop(job, None)
        self._large.pop(job, None)
        if not job.is_running:
            job.steps.close()
        self._stop_timer_if_idle()

    def _has_work(self) -> bool:
        return bool(self._short or self._large or self._waiting)

    def _work(self) -> None:
        super()._work()
        began_seconds = self.clock.seconds()
        has_large = bool(self._large)
        self._run_slice(self._short, began_seconds)
        # Work that has become large just now has only the rest of its slice.
        self._run_slice(self._large, self.clock.seconds() if has_large else began_seconds, has_large)

    def _run_slice(self, jobs: dict[_Job, None], began_seconds: float, needs_step: bool = True) -> None:
        until_seconds = began_seconds + self.slice_seconds
        # Jobs that are added meanwhile wait for the next turn.
        for _ in range(len(jobs)):
            if not jobs or not (needs_step or self.clock.seconds() < until_seconds):
                break
            needs_step = False
            self._advance(next(iter(jobs)), jobs, until_seconds)

    def _advance(self, job: _Job, jobs: dict[_Job, None], until_seconds: float) -> None:
        """Run steps until the time is over, the job has ended, or it has turned out to be large."""
        seconds, steps, is_short = self.clock.seconds, job.steps, jobs is self._short
        job.is_running = True
        try:
            while job in jobs:
                if is_short and (job.steps_count >= SHORT_STEPS_COUNT or len(self._large) >= PARKED_COUNT):
                    self._large[job] = jobs.pop(job)
                    break
                next(steps)
                job.steps_count += 1
                if seconds() >= until_seconds:
                    break
        except StopIteration as stop:
            outcome = stop.value
        except Exception:
            outcome = Failure()
        else:
            if job.result is None:  # Its own step has cancelled it.
                steps.close()
            return
        finally:
            job.is_running = False
        jobs.pop(job, None)
        result, job.result = job.result, None
        if result is not None:
            result.callback(outcome)
        elif isinstance(outcome, Failure):
            outcome.raiseException()
