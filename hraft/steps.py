"""`Steps`: long work that is written as a generator, so that `CooperativeScheduler` can interrupt it.

Write work in this way if it grows with the number of clients, keys or history entries. This module does not import Twisted, so
the pure store can use it.
"""

from collections.abc import Callable, Generator
from typing import Final, cast

#: A generator that does its work in steps of at most a millisecond, yields between them, and returns the result. Other code can
#: run at each `yield`, so any shared state can have changed afterwards.
type Steps[T] = Generator[None, None, T]

#: The number of steps that `CooperativeScheduler.run` executes immediately, before it schedules the rest for later.
IMMEDIATE_STEPS_COUNT: Final = 2
#: A job with more steps than this counts as large. Large jobs run one after the other, and short jobs can overtake them.
SHORT_STEPS_COUNT: Final = 32
#: A waiting job may hold a copy of this many references.
_SMALL_COPY_ITEMS_COUNT: Final = 1000


def run_to_completion[T](steps: Steps[T]) -> T:
    """Run all steps now, and return their result."""
    try:
        while True:
            next(steps)
    except StopIteration as stop:
        return cast(T, stop.value)


def wait_behind_large_jobs() -> Steps[None]:
    """Yield often enough that the scheduler classifies the calling job as large, and so runs it after the other large jobs.

    Do this before a step with a large result. Otherwise every waiting response would hold such a result at the same time, and no
    memory budget counts these results.
    """
    for _ in range(IMMEDIATE_STEPS_COUNT + SHORT_STEPS_COUNT):
        yield


def wait_before_copying(items_count: int) -> Steps[None]:
    """Wait behind the large jobs if the calling job is about to copy many items, so that it does not wait with that copy."""
    if items_count > _SMALL_COPY_ITEMS_COUNT:
        yield from wait_behind_large_jobs()


def restarted_if_large[T](start: Callable[[], Steps[T]]) -> Steps[T]:
    """Run a read of unknown length that begins by copying much state, so that it holds no copy while it waits for other jobs.

    The read starts at the front of the queue of short jobs. If it does not end within a few steps, it is discarded, and starts
    again after the large jobs. So it must have no side effects.
    """
    for _ in range(IMMEDIATE_STEPS_COUNT):
        yield
    attempt = start()
    try:
        # One step is left to discard the attempt before the job moves to the queue of large jobs.
        for _ in range(SHORT_STEPS_COUNT - IMMEDIATE_STEPS_COUNT - 1):
            yield next(attempt)
    except StopIteration as stop:
        return cast(T, stop.value)
    del attempt  # This frees the copy.
    yield from wait_behind_large_jobs()
    return (yield from start())


def no_steps() -> Steps[None]:
    """Return an empty job. Code that awaits `scheduler.start(no_steps())` resumes within that scheduler's time budget."""
    yield from ()
