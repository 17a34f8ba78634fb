"""Measures how long the reactor thread is blocked, and notices jumps of the wall clock."""

from collections.abc import Callable

from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger

from hraft.metrics import SLOW_SECONDS, Durations, RecentDurations

#: A reactor delay of at least this duration counts as a stall in the metrics.
STALL_SECONDS = SLOW_SECONDS
#: A reactor delay of at least this duration is also logged as a warning.
STALL_WARNING_SECONDS = 0.5
#: The wall clock counts as having jumped if its offset from the monotonic clock changes by this much between two checks.
CLOCK_JUMP_SECONDS = 3.0

_log = Logger("hraft.server.process")


class ReactorStalls:
    """Measures how long the reactor thread was blocked. All clients and peers have to wait during such a stall.

    A stall shows up as a delay of the node's periodic Raft tick. Using that tick avoids a separate timer, which would wake an
    idle process. A tick can also be late because another process is using the CPU, or because this process was suspended.

    If `wall` is given, it must return the wall clock time, and jumps of that clock are counted and logged.
    """

    def __init__(self, clock: IReactorTime, tick_seconds: float, wall: Callable[[], float] | None = None) -> None:
        #: The longest delay of a tick.
        self.longest_seconds = 0.0
        #: The number of ticks that were delayed by at least STALL_SECONDS.
        self.stalls_count = 0
        #: The total delay of the ticks that `stalls_count` counts.
        self.stalled_seconds = 0.0
        #: The number of wall clock jumps. They matter because certificate validation and log timestamps use the wall clock.
        self.clock_jumps_count = 0
        self._recent = RecentDurations()
        self._wall = wall
        #: How far the wall clock was ahead of the reactor's clock at the last check.
        self._ahead_seconds: float | None = None
        self._clock = clock
        self._tick_seconds = tick_seconds
        self._ticked_at: float | None = None

    def ticked(self) -> None:
        """Record how late the current tick is. Call this on every Raft tick of the node."""
        if self._wall is not None:
            self._check_wall_clock(self._wall)
        previous, self._ticked_at = self._ticked_at, self._clock.seconds()
        if previous is None:
            return
        late_seconds = self._ticked_at - previous - self._tick_seconds
        self._recent.observe(late_seconds, self._ticked_at)
        if late_seconds > self.longest_seconds:
            self.longest_seconds = late_seconds
        if late_seconds >= STALL_SECONDS:
            self.stalls_count += 1
            self.stalled_seconds += late_seconds
        if late_seconds >= STALL_WARNING_SECONDS:
            _log.warn(
                "the reactor was blocked for {seconds:.2f} s; requests and connections to other nodes were delayed",
                seconds=late_seconds,
            )

    def recent_delays(self) -> Durations:
        """Return how late the ticks of the last minute were."""
        return self._recent.summary(self._clock.seconds())

    def _check_wall_clock(self, wall: Callable[[], float]) -> None:
        before, self._ahead_seconds = self._ahead_seconds, wall() - self._clock.seconds()
        if before is not None and abs(self._ahead_seconds - before) >= CLOCK_JUMP_SECONDS:
            self.clock_jumps_count += 1
            _log.warn(
                "the clock of this machine jumped by {seconds:.0f} s: it was set, or the machine was suspended",
                seconds=self._ahead_seconds - before,
            )
