"""What must never happen. No check depends on the speed of the machine, except for the generous limit of `Watchdog`."""

import zlib
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from statistics import median

from benchmarks.endurance.driver import Record

#: With fewer samples, growth cannot be told from the filling of caches.
GROWTH_SAMPLES_COUNT = 6


class Violation(Exception):
    """hraft has broken a promise."""


class Writes:
    """The acknowledged writes of one client, compared with its reads and with the events of its watch.

    A write that was cancelled or had no response may be executed at any later time, so newer records are always allowed.
    """

    def __init__(self) -> None:
        #: The revision and checksum of the newest acknowledged write of each key.
        self._newest: dict[str, tuple[int, int]] = {}
        #: The key and checksum for each revision since the last `check_events`.
        self._acknowledged: dict[int, tuple[str, int]] = {}
        self._events: dict[int, tuple[str, int]] = {}
        self._versions: dict[str, int] = {}
        #: The revision of the last event.
        self.watched_revision = 0
        self.events_count = 0

    def acknowledged(self, key: str, value: bytes, revision: int) -> None:
        """Record a write. Each key has one writer at a time."""
        if revision in self._acknowledged or revision <= self._newest.get(key, (0, 0))[0]:
            raise Violation(f"missing write: the revision {revision} of {key} is not newer than those acknowledged before")
        checksum = zlib.crc32(value)
        self._newest[key] = revision, checksum
        self._acknowledged[revision] = key, checksum

    def check_read(self, key: str, found: Record | None) -> None:
        """Check a linearizable read that began after the last write of the key was acknowledged."""
        revision, checksum = self._newest[key]
        if found is None or found.revision < revision:
            state = "does not exist" if found is None else f"has revision {found.revision}"
            raise Violation(f"missing write: {key} was acknowledged with revision {revision}, but {state}")
        if found.revision == revision and zlib.crc32(found.value) != checksum:
            raise Violation(f"missing write: {key} has another value than the one acknowledged with revision {revision}")

    def check_all(self, found: Mapping[str, Record]) -> None:
        """Check a read of all keys."""
        for key in self._newest:
            self.check_read(key, found.get(key))

    def event(self, record: Record) -> None:
        """Record an event. The keys are never deleted, so their versions also show the gaps of unacknowledged writes."""
        if record.revision <= self.watched_revision:
            raise Violation(f"repeated event: revision {record.revision} came after {self.watched_revision}")
        version = self._versions.get(record.key, 0)
        if record.version != version + 1:
            raise Violation(f"missing event: version {record.version} of {record.key} came after version {version}")
        self._versions[record.key] = record.version
        self._events[record.revision] = record.key, zlib.crc32(record.value)
        self.watched_revision = record.revision
        self.events_count += 1

    def check_events(self) -> None:
        """Check that each acknowledged write had its event, and forget both. The watch must have reached the last write."""
        for revision, write in self._acknowledged.items():
            if self._events.get(revision) != write:
                raise Violation(f"missing event: the watch has not reported the write of {write[0]} with revision {revision}")
        self._acknowledged.clear()
        self._events.clear()


@dataclass(frozen=True)
class Holder:
    """A client that has acquired a lock. Its lease cannot expire before `certain_until_seconds`."""

    name: str
    fence: int
    certain_until_seconds: float


class Locks:
    """The holders of all locks, from the end of each acquisition until the beginning of its release."""

    def __init__(self) -> None:
        self._holders: dict[str, Holder] = {}
        self._fences: dict[str, int] = {}
        self._sharers: dict[str, list[Holder]] = {}
        #: The latest period of each job that was acknowledged as done.
        self._periods: dict[str, int] = {}
        self._done: set[tuple[str, int]] = set()
        self.holds_count = 0
        self.shared_count = 0
        self.periods_count = 0

    @contextmanager
    def held(self, lock: str, holder: Holder, now_seconds: float) -> Iterator[None]:
        """Record a holder during the block. One whose lease may have expired proves nothing."""
        if now_seconds < holder.certain_until_seconds:
            other, fence = self._holders.get(lock), self._fences.get(lock, 0)
            if other is not None and now_seconds < other.certain_until_seconds:
                raise Violation(f"two holders: {holder.name} got the lock {lock} while {other.name} held it")
            if holder.fence <= fence:
                raise Violation(f"two holders: {holder.name} got the lock {lock} with fence {holder.fence}, after fence {fence}")
            self._holders[lock], self._fences[lock] = holder, holder.fence
            self.holds_count += 1
        try:
            yield
        finally:
            if self._holders.get(lock) is holder:
                del self._holders[lock]

    @contextmanager
    def shared(self, lock: str, limit: int, holder: Holder, now_seconds: float) -> Iterator[None]:
        """Record one of up to `limit` holders during the block."""
        sharers = self._sharers.setdefault(lock, [])
        sharers.append(holder)
        try:
            fences = [each.fence for each in sharers if now_seconds < each.certain_until_seconds]
            if len(fences) > limit or len(set(fences)) < len(fences):
                raise Violation(f"too many holders: the lock {lock} with a limit of {limit} has the fences {fences}")
            self.shared_count += 1
            yield
        finally:
            sharers.remove(holder)

    def latest_period(self, job: str) -> int:
        return self._periods.get(job, 0)

    def period_done(self, job: str, period: int) -> None:
        """Record that a client has marked a period as done. A repetition after a failure is allowed, but no second success."""
        if (job, period) in self._done:
            raise Violation(f"repeated job: the period {period} of {job} was done twice")
        self._done.add((job, period))
        self._periods[job] = max(period, self.latest_period(job))
        self.periods_count += 1


@dataclass(eq=False)
class Wait:
    """Something that has not succeeded yet."""

    what: str
    began_seconds: float
    last_error: str = ""


class Watchdog:
    """Finds calls that do not succeed although all nodes run: those without a response, and those that always fail."""

    def __init__(self, limit_seconds: float) -> None:
        self.limit_seconds = limit_seconds
        self._waits: dict[Wait, None] = {}

    @contextmanager
    def waiting(self, what: str, now_seconds: float) -> Iterator[Wait]:
        wait = Wait(what, now_seconds)
        self._waits[wait] = None
        try:
            yield wait
        finally:
            del self._waits[wait]

    def check(self, now_seconds: float, healthy_since_seconds: float) -> None:
        """Check the oldest wait. Only the time since the end of the last failure counts."""
        oldest = next(iter(self._waits), None)
        if oldest is not None and now_seconds - max(oldest.began_seconds, healthy_since_seconds) > self.limit_seconds:
            reason = f"last error: {oldest.last_error}" if oldest.last_error else "no response"
            raise Violation(f"hang: {oldest.what} has not succeeded within {self.limit_seconds:g} s ({reason})")


def check_hashes(states: Mapping[str, tuple[int, str]]) -> bool:
    """Compare the index and hash of each node's state. Return False if the nodes were not all at the same index."""
    if len(set(states.values())) > len({index for index, _ in states.values()}):
        shown = ", ".join(f"{name} has {digest} at index {index}" for name, (index, digest) in states.items())
        raise Violation(f"the hashes differ: {shown}")
    return len(set(states.values())) == 1


def check_growth(what: str, samples: Sequence[float], allowance: float) -> None:
    """Fail if each third of the samples is higher than the one before. Caches that fill up once, and peaks, are allowed."""
    if len(samples) < GROWTH_SAMPLES_COUNT:
        return
    third = len(samples) // 3
    first, middle, last = median(samples[:third]), median(samples[third:-third]), median(samples[-third:])
    if middle - first > allowance and last - middle > allowance:
        raise Violation(f"growth: {what} keeps growing, from {first:.0f} to {middle:.0f} to {last:.0f}")
