"""Counters and histograms for metrics. They are cheap enough to be updated with every write.

`hraft.web.admin.prometheus` lists all metrics, and explains how to add one.

Only `DiskCounters` is thread-safe.
"""

from bisect import bisect_left
from collections import deque
from collections.abc import Callable, Sequence
from threading import Lock
from typing import Final

import msgspec

#: Histogram bucket bounds for durations. They range from a write on a fast disk to the write timeout.
SECONDS_BOUNDS: Final = (0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0)
COUNT_BOUNDS: Final = (1.0, 2.0, 4.0, 8.0, 16.0, 32.0, 64.0, 128.0, 256.0, 512.0, 1024.0, 2048.0)
#: A disk sync, or a delay of the event loop, counts as slow from this duration on.
SLOW_SECONDS: Final = 0.05
RECENT_SECONDS: Final = 60


class Histogram:
    """Counts values in buckets. Each bound is the inclusive upper limit of its bucket. The last bucket has no upper limit."""

    __slots__ = ("bounds", "counts", "sum")

    def __init__(self, bounds: Sequence[float] = SECONDS_BOUNDS) -> None:
        self.bounds = bounds
        self.counts = [0] * (len(bounds) + 1)
        self.sum = 0.0

    def observe(self, value: float) -> None:
        self.counts[bisect_left(self.bounds, value)] += 1
        self.sum += value

    @property
    def count(self) -> int:
        return sum(self.counts)


def estimated_quantile(bounds: Sequence[float], counts: Sequence[int], quantile: float) -> float | None:
    """Estimate a quantile from the counts of a histogram's buckets, as `histogram_quantile` of Prometheus does.

    Values are assumed to be spread evenly within a bucket. Return None if there are no values.
    """
    rank, lower = quantile * sum(counts), 0.0
    for bound, count in zip(bounds, counts, strict=False):
        if count and rank <= count:
            return lower + (bound - lower) * rank / count
        rank, lower = rank - count, bound
    return lower if counts[-1] else None


class Durations(msgspec.Struct):
    """A summary of durations. Those of at least SLOW_SECONDS are slow, and `slow_seconds` is their sum."""

    count: int = 0
    slow_count: int = 0
    slow_seconds: float = 0.0
    longest_seconds: float = 0.0


class RecentDurations:
    """Summarizes the durations of the last minute. It keeps one summary for each second."""

    def __init__(self) -> None:
        self._summaries: deque[tuple[float, Durations]] = deque(maxlen=RECENT_SECONDS)

    def observe(self, seconds: float, now: float) -> None:
        """Record a duration that has ended at the time `now`."""
        if not self._summaries or now - self._summaries[-1][0] >= 1.0:
            self._summaries.append((now, Durations()))
        summary = self._summaries[-1][1]
        summary.count += 1
        if seconds > summary.longest_seconds:
            summary.longest_seconds = seconds
        if seconds >= SLOW_SECONDS:
            summary.slow_count += 1
            summary.slow_seconds += seconds

    def summary(self, now: float) -> Durations:
        recent = [summary for began_at, summary in self._summaries if now - began_at <= RECENT_SECONDS]
        return Durations(
            count=sum(each.count for each in recent),
            slow_count=sum(each.slow_count for each in recent),
            slow_seconds=round(sum(each.slow_seconds for each in recent), 6),
            longest_seconds=round(max((each.longest_seconds for each in recent), default=0.0), 6),
        )


class DiskCounters:
    """Disk writes, syncs and errors of one node. Thread-safe."""

    def __init__(self, seconds: Callable[[], float], log_directory: str | None = None) -> None:
        self.seconds = seconds
        self.log_directory = log_directory
        self._recent_log_syncs = RecentDurations()
        #: Durations of successful `fdatasync` calls.
        self.syncs = Histogram()
        self.written_bytes = 0
        #: Failed writes and syncs, including those that failed because the disk was full.
        self.errors_count = 0
        self._longest_sync_seconds = -1.0
        self._lock = Lock()

    def wrote(self, size_bytes: int) -> None:
        with self._lock:
            self.written_bytes += size_bytes

    def synced(self, since_seconds: float, is_log: bool = False) -> None:
        """Record a sync that began at `since_seconds`. `is_log` means that its file is in `log_directory`."""
        now = self.seconds()
        seconds = now - since_seconds
        with self._lock:
            if is_log:
                self._recent_log_syncs.observe(seconds, now)
            self.syncs.observe(seconds)
            if seconds > self._longest_sync_seconds:
                self._longest_sync_seconds = seconds

    def recent_log_syncs(self) -> Durations:
        """Return the syncs of the log in the last minute. The syncs of snapshots take longer, but no write waits for them."""
        with self._lock:
            return self._recent_log_syncs.summary(self.seconds())

    def take_longest_sync_seconds(self) -> float | None:
        """Return the longest duration of a sync since the last call, or None if no sync has finished."""
        with self._lock:
            seconds, self._longest_sync_seconds = self._longest_sync_seconds, -1.0
        return None if seconds < 0 else seconds

    def failed(self) -> None:
        with self._lock:
            self.errors_count += 1


class Traffic:
    """Data sent to and received from one peer on all connections, including closed ones."""

    __slots__ = ("connections_count", "received_bytes", "sent_bytes")

    def __init__(self) -> None:
        self.sent_bytes = self.received_bytes = self.connections_count = 0

    def add(self, other: Traffic) -> None:
        """Add the counters of `other`, in which a connection has recorded its traffic until its peer was identified."""
        self.sent_bytes += other.sent_bytes
        self.received_bytes += other.received_bytes
        self.connections_count += other.connections_count
