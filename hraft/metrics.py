"""Counters and histograms for metrics. They are cheap enough to be updated with every write.

`hraft.web.admin.prometheus` lists all metrics, and explains how to add one.

Only `DiskCounters` is thread-safe.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Sequence
from threading import Lock
from typing import Final

#: Histogram bucket bounds for durations. They range from a write on a fast disk to the write timeout.
SECONDS_BOUNDS: Final = (0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0)
COUNT_BOUNDS: Final = (1.0, 2.0, 4.0, 8.0, 16.0, 32.0, 64.0, 128.0, 256.0, 512.0, 1024.0, 2048.0)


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


class DiskCounters:
    """Disk writes, syncs and errors of one node. Thread-safe."""

    def __init__(self, seconds: Callable[[], float]) -> None:
        self.seconds = seconds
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

    def synced(self, since_seconds: float) -> None:
        seconds = self.seconds() - since_seconds
        with self._lock:
            self.syncs.observe(seconds)
            if seconds > self._longest_sync_seconds:
                self._longest_sync_seconds = seconds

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
