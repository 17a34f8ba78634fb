"""A clock that advances only when it is set, so that the same timers fire in each run."""

import time

#: The times at which the clocks start. The monotonic clock starts far from zero, as that of a real machine does.
_MONOTONIC_START_SECONDS = 100_000.0
_WALL_START_SECONDS = 1_800_000_000.0


class Clock:
    """The time of one process."""

    def __init__(self) -> None:
        self.passed_seconds = 0.0

    def install(self) -> None:
        """Replace the clocks of the `time` module. Do this before importing hraft or Twisted, which keep references to them."""
        vars(time).update(
            monotonic=self._monotonic,
            perf_counter=self._monotonic,
            clock_gettime=lambda _: self._monotonic(),
            time=self._wall,
            time_ns=lambda: int(self._wall() * 1e9),
        )

    def _monotonic(self) -> float:
        return _MONOTONIC_START_SECONDS + self.passed_seconds

    def _wall(self) -> float:
        return _WALL_START_SECONDS + self.passed_seconds
