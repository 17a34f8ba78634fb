"""Logs slow writes, so that the log explains an incident even without Prometheus.

If the disk syncs are quick on every node, the cause of slow writes is to be found in the network, the CPU or elections.
"""

from collections.abc import Callable
from typing import Final

from twisted.logger import Logger

from hraft.metrics import DiskCounters
from hraft.web.routing import SLOW_WRITE_SECONDS

_INTERVAL_SECONDS: Final = 60.0

_log = Logger()


class SlowWriteLog:
    """Logs one line for each minute in which writes were slow. `disk` is None if all data is kept in memory."""

    def __init__(self, seconds: Callable[[], float], disk: DiskCounters | None) -> None:
        self._seconds = seconds
        self._disk = disk
        self._due_at = seconds() + _INTERVAL_SECONDS
        self._count = 0
        self._longest_seconds = 0.0

    def add(self, seconds: float) -> None:
        """Record the duration of a slow write."""
        self._count += 1
        self._longest_seconds = max(self._longest_seconds, seconds)

    def ticked(self) -> None:
        if self._seconds() >= self._due_at:
            self.report()

    def report(self) -> None:
        """Log the slow writes since the last report, if there were any, and begin a new minute."""
        self._due_at = self._seconds() + _INTERVAL_SECONDS
        sync_seconds = None if self._disk is None else self._disk.take_longest_sync_seconds()
        if not self._count:
            return
        disk = "no disk sync has finished" if sync_seconds is None else "the longest disk sync took {sync_seconds:.3f} s"
        _log.warn(
            "slow writes: {count} took more than {limit_seconds:g} s in the last minute, the longest {longest_seconds:.1f} s; "
            "on this node, " + disk,
            count=self._count,
            limit_seconds=SLOW_WRITE_SECONDS,
            longest_seconds=self._longest_seconds,
            sync_seconds=sync_seconds,
        )
        self._count, self._longest_seconds = 0, 0.0
