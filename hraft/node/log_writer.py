"""Writes the Raft core's state to disk. Each batch of log entries and hard state is a `Save`.

While one save is being written, new entries accumulate and form the next save. This gives group commit without a timer.
"""

from collections.abc import Callable

from twisted.internet.interfaces import IDelayedCall
from twisted.python.failure import Failure

from hraft.errors import StorageFull, format_error
from hraft.metrics import COUNT_BOUNDS, Histogram
from hraft.node.environment import Environment
from hraft.node.events import EventLog
from hraft.raft.types import Save
from hraft.storage.files import OutOfDescriptors

#: For a disk write of up to this many log entries, the reactor thread may block briefly for the writer thread's result.
SMALL_SAVE_ENTRIES_COUNT = 2
STORAGE_RETRY_SECONDS = 1.0


class LogWriter:
    """Writes batches of Raft state (`Save` objects) to disk in the writer thread, one at a time.

    If a save fails, the node halts. The save is not retried, because it is unknown what a failed fsync has left on disk.

    A full disk is the exception: it leaves nothing of the save behind, so the same save is retried until there is room.
    Meanwhile, `NodeRuntime.propose` rejects writes. `DiskSpace` causes writes to be rejected even earlier, as soon as the free
    space falls below a reserve. Running out of file descriptors is treated like a full disk.
    """

    def __init__(
        self,
        environment: Environment,
        saved: Callable[[Save], None],
        set_disk_full: Callable[[str | None], None],
        events: EventLog,
        must_wait: Callable[[], bool] = lambda: False,
    ) -> None:
        """Create a writer that reports through callbacks.

        `saved(save)` is called after each successful save. `set_disk_full` is called with a reason while the disk is full, and
        with None once it has room again. While `must_wait()` returns true, saves that contain log entries are delayed, as if the
        disk were slow.
        """
        self._must_wait = must_wait
        self._environment = environment
        self._clock = environment.clock
        self._saved = saved
        self._set_disk_full = set_disk_full
        self._events = events
        self._retry: IDelayedCall | None = None
        self._is_stopped = False
        self._began_at = 0.0
        self.in_flight: Save | None = None
        #: Why saves currently fail (a full disk, or no free file descriptor), or None if they succeed.
        self.full_reason: str | None = None
        self._lacks_descriptors = False
        #: The duration of each save.
        self.seconds = Histogram()
        #: The number of entries in each save.
        self.entries = Histogram(COUNT_BOUNDS)
        #: How many attempts to save have failed because the disk was full.
        self.full_count = 0

    def start(self, save: Save) -> None:
        assert self.in_flight is None, (self.in_flight, save)
        self.in_flight = save
        self._began_at = self._clock.seconds()
        self._write()

    def stop(self) -> None:
        """Stop retrying, and do not report the result of the save in flight."""
        self._is_stopped = True
        if self._retry is not None:
            self._retry.cancel()
            self._retry = None

    def _write(self) -> None:
        self._retry = None
        assert self.in_flight is not None
        if self.in_flight.entries and self._must_wait():
            self._retry = self._clock.callLater(self._environment.timing.tick_seconds, self._write)
            return
        # A small save means that few clients are active, so the reactor thread can afford to block briefly for the result. A
        # large save means many clients, which the reactor thread must keep serving.
        is_small = len(self.in_flight.entries) <= SMALL_SAVE_ENTRIES_COUNT
        run = self._environment.save_in_writer if is_small else self._environment.run_in_writer
        run(self._environment.storage.save, self.in_flight).addCallbacks(self._done, self._failed)

    def _done(self, _: object) -> None:
        save, self.in_flight = self.in_flight, None
        if self.full_reason is not None:
            self.full_reason = None
            if not self._lacks_descriptors:
                self._events.disk_has_room()
            self._set_disk_full(None)
        assert save is not None
        self.seconds.observe(self._clock.seconds() - self._began_at)
        self.entries.observe(len(save.entries))
        if not self._is_stopped:
            self._saved(save)

    def _failed(self, failure: Failure) -> None:
        if not failure.check(StorageFull):
            self._environment.halt(f"writing the Raft log to disk failed: {format_error(failure.value)}")
            return
        self._lacks_descriptors = isinstance(failure.value, OutOfDescriptors)
        if self._lacks_descriptors:
            # Not logged here, because `_set_disk_full` raises an alarm that logs the reason.
            self.full_reason = str(failure.value)
        else:
            self.full_count += 1
            if self.full_reason is None:
                self._events.disk_is_full(str(failure.value))
            self.full_reason = f"the disk is full: {failure.value}"
        self._set_disk_full(self.full_reason)
        if not self._is_stopped:
            self._retry = self._clock.callLater(STORAGE_RETRY_SECONDS, self._write)
