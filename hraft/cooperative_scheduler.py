"""Cooperative scheduling of long loops, so that they do not block the event loop.

`CooperativeScheduler` runs generators (`Steps`) for a limited time in each turn (event loop iteration).
"""

from typing import Any, Final, cast

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.python.failure import Failure

from hraft.steps import IMMEDIATE_STEPS_COUNT, SHORT_STEPS_COUNT, Steps, wait_behind_large_jobs
from hraft.time_budget import SLICE_SECONDS, TimeBudget

#: While this many large jobs are queued, short jobs are queued behind them instead of running. This bounds memory, because each
#: queued job holds the results of the steps that it has already run.
PARKED_COUNT: Final = 64


class _Job:
    __slots__ = ("is_running", "result", "steps", "steps_count")

    #: The job's Deferred. It is set to None when the job ends, to break the reference cycle with its canceller, because full
    #: garbage collections are rare.
    result: Deferred[Any] | None

    def __init__(self, steps: Steps[Any]) -> None:
        self.steps = steps
        self.steps_count = 0
        self.is_running = False


class CooperativeScheduler(TimeBudget):
    """Runs generators (`Steps`) as jobs, for a limited time in each turn (event loop iteration).

    There is a queue of short jobs and a queue of large jobs, and each runs its jobs in the order of their arrival. `start` adds a
    job to the short queue, from which it moves to the large queue after `SHORT_STEPS_COUNT` steps, or sooner while `PARKED_COUNT`
    large jobs are queued. A job that `begin` runs immediately is in the large queue from the start. In each turn, each queue runs
    for about `slice_seconds`, and at least one step runs. Large jobs run one after the other, so that only one large result is in
    memory.

    Cancelling a Deferred that this class returns stops its job, and closes the generator.
    """

    def __init__(self, clock: IReactorTime, slice_seconds: float = SLICE_SECONDS, limit_seconds: float | None = None) -> None:
        """`limit_seconds` limits the time per turn for steps that `run` and `begin` execute immediately.

        It defaults to `slice_seconds`.
        """
        super().__init__(clock, slice_seconds if limit_seconds is None else limit_seconds)
        self.slice_seconds = slice_seconds
        self._short: dict[_Job, None] = {}
        self._large: dict[_Job, None] = {}

    @property
    def jobs_count(self) -> int:
        """The number of unfinished jobs."""
        return len(self._short) + len(self._large)

    def run[T](self, steps: Steps[T]) -> T | Deferred[T]:
        """Run a job that usually has few steps. Return its result if it ends at once, and otherwise a Deferred.

        The first `IMMEDIATE_STEPS_COUNT` steps run now, and their exceptions propagate to the caller. The remaining steps run in
        later event loop iterations, as with `start`.

        One event, such as a heartbeat response, can cause many calls of this method. Once the time for this iteration is used up,
        further jobs are only queued.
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

    def begin[T](self, steps: Steps[T]) -> Deferred[T]:
        """Run a job now for up to `slice_seconds`, and the rest of it in later event loop iterations.

        If other jobs are queued, or the time for this iteration is used up, the whole job is queued, as with `start`.
        """
        if self.is_over or self.jobs_count:
            return self.start(steps)
        began_seconds = self.clock.seconds()
        job, result = self._add(steps, self._large)
        self._advance(job, self._large, began_seconds + self.slice_seconds)
        self.spend(self.clock.seconds() - began_seconds)
        if self._large:
            self._wake()
        return result

    def start[T](self, steps: Steps[T]) -> Deferred[T]:
        """Queue a job for later event loop iterations, and return a Deferred of its result."""
        self._wake()
        return self._add(steps, self._short)[1]

    def after_present_jobs(self) -> Deferred[None]:
        """Return a Deferred that fires when all jobs that were added so far have finished."""
        return self.begin(wait_behind_large_jobs())

    def stop(self) -> None:
        """Cancel all queued jobs. Their Deferreds never fire."""
        for job in (*self._short, *self._large):
            self._cancel(job)

    def _add[T](self, steps: Steps[T], jobs: dict[_Job, None]) -> tuple[_Job, Deferred[T]]:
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
        # Large jobs get their own time slice, unless all of them have only just moved over from the queue of short jobs. In that
        # case, they get only what is left of that queue's slice.
        self._run_slice(self._large, self.clock.seconds() if has_large else began_seconds, has_large)

    def _run_slice(self, jobs: dict[_Job, None], began_seconds: float, needs_step: bool = True) -> None:
        until_seconds = began_seconds + self.slice_seconds
        # The number of jobs is fixed before the loop, so that jobs which add further jobs cannot keep the loop running.
        for _ in range(len(jobs)):
            if not jobs or not (needs_step or self.clock.seconds() < until_seconds):
                break
            needs_step = False
            self._advance(next(iter(jobs)), jobs, until_seconds)

    def _advance(self, job: _Job, jobs: dict[_Job, None], until_seconds: float) -> None:
        """Run the steps of a job until `until_seconds`, until the job ends, or until it moves to the queue of large jobs."""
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
            if job.result is None:  # The job was cancelled from within its own step, when its generator could not be closed.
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
