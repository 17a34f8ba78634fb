"""Process-wide utilities for a node.

This module configures the process (monotonic time, file descriptors, signals and memory), writes log files without blocking,
measures reactor stalls, and exits immediately after a fatal error.
"""

from __future__ import annotations

import ctypes
import gc
import io
import os
import select
import signal
import stat
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from queue import SimpleQueue
from threading import Event, Thread
from typing import Any, NoReturn

from twisted.internet.interfaces import IReactorTime
from twisted.internet.selectreactor import SelectReactor
from twisted.logger import ILogObserver, LogEvent, Logger, LogLevel, globalLogPublisher
from twisted.python.runtime import seconds as wall_clock_seconds
from zope.interface import implementer

from hraft.errors import printable
from hraft.operating_system import IS_LINUX
from hraft.operating_system.files import O_BINARY
from hraft.operating_system.processes import open_files_limit

#: A reactor delay of at least this duration counts as a stall in the metrics.
STALL_SECONDS = 0.05
#: A reactor delay of at least this duration is also logged as a warning.
STALL_WARNING_SECONDS = 0.5
#: The wall clock counts as having jumped if its offset from the monotonic clock changes by this much between two checks.
CLOCK_JUMP_SECONDS = 3.0
#: The maximum number of log lines that are buffered while writes to the log block. Further lines are dropped.
LOG_BACKLOG_LINES_COUNT = 1000
_LOG_WRITE_BYTES = 32 * 1024


#: FD_SETSIZE: the number of file descriptors that select(2) supports.
_SELECT_FILES_COUNT = 1024
#: The arguments for `gc.set_threshold`. They apply only while the node has few clients (see `hraft.server.garbage`).
#:
#: - The young generation is collected after 4,000 new objects. Python's default (700 before Python 3.13) is less than the number
#:   of clients that a node can have.
#: - A collection of the middle generation visits ten times as many objects, and must fit into one event loop iteration.
#: - A full collection runs after a million new objects at the earliest.
_GC_THRESHOLDS = (4_000, 10, 25)
#: The numbers of glibc's mallopt(3) parameters M_TRIM_THRESHOLD, M_MMAP_THRESHOLD and M_ARENA_MAX.
_TRIM_THRESHOLD, _MMAP_THRESHOLD, _ARENA_MAX = -1, -3, -8
#: The values for mallopt(3). A block larger than _OWN_PAGES_BYTES gets its own pages, unless it fits into free memory of the
#: heap. These pages return to the system when the block is freed. glibc keeps up to _FREE_BYTES of free memory at the end of
#: the heap.
_OWN_PAGES_BYTES, _FREE_BYTES = 128 * 1024, 4 * 1024 * 1024
#: How long an exiting process waits until its last log lines are written. The time is generous because a busy machine can be slow
#: to start a thread.
EXIT_FLUSH_SECONDS = 5.0


def use_monotonic_time(reactor: Any) -> None:
    """Make the reactor's timers use the monotonic clock. Raises RuntimeError if a timer has already been set.

    By default, Twisted's timers use the wall clock, so setting that clock would start elections on all nodes, or stop heartbeats.
    A reactor that already has a different clock, as in tests, is left unchanged.
    """
    if reactor.seconds is not wall_clock_seconds:
        return
    waiting = reactor.getDelayedCalls()
    if waiting:
        raise RuntimeError(f"cannot set the reactor to monotonic time: {waiting} already scheduled")
    reactor.seconds = time.monotonic
    if reactor.seconds() > time.monotonic():
        raise RuntimeError("this reactor does not support monotonic time")


def files_count(reactor: Any) -> int:
    """Return how many file descriptors this process can use, given both its own limit and that of the reactor.

    Twisted's `select` reactor, the default on Windows and macOS, supports at most 1,024, regardless of the process's limit.
    """
    return min(open_files_limit(), _SELECT_FILES_COUNT if isinstance(reactor, SelectReactor) else sys.maxsize)


def reload_on_hangup(reactor: Any, reload: Callable[[], object]) -> None:
    """Call `reload` in the reactor thread on SIGHUP. A signal that arrives before the reactor runs is handled when it runs.

    Without a handler, SIGHUP would end the process, for example while it reads a long log at startup.
    """
    number = getattr(signal, "SIGHUP", None)
    if number is not None:
        signal.signal(number, lambda *_: reactor.callFromThread(reload))


def freeze_startup_objects() -> None:
    """Exclude all existing objects from garbage collection, and collect new objects less often.

    A full collection visits every container object, and pauses the process while it does so. Modules and classes alone account
    for 250,000 objects that are never freed. The objects of a request need no collection, because reference counting frees them.
    """
    # Do not collect garbage before freezing. That would add 5 % to the startup time, and free only a few dozen objects.
    gc.freeze()
    gc.set_threshold(*_GC_THRESHOLDS)


def configure_malloc() -> None:
    """Make glibc return the memory of large messages and log entries to the system when they are freed.

    This overrides two defaults of glibc:

    - It raises its mmap threshold when a large block is freed. Later blocks of that size are then allocated on the heap,
      which becomes fragmented.
    - It gives each thread its own heap (arena). Each heap takes 64 MiB of address space, and other threads cannot use its free
      memory.
    """
    if IS_LINUX:
        set_option = getattr(ctypes.CDLL(None), "mallopt", None)
        if set_option is not None:
            set_option(_MMAP_THRESHOLD, _OWN_PAGES_BYTES)
            set_option(_TRIM_THRESHOLD, _FREE_BYTES)
            set_option(_ARENA_MAX, 1)


def end_at_once(reason: str, finish_log: Callable[[float], object] = lambda _: None, status: int = 1) -> NoReturn:
    """Write `reason` to stderr, and exit immediately with `status`, without running exit handlers.

    Before the exit, `finish_log(timeout_seconds)` is called to wait until the log is written. The reason for the exit may be a
    failed disk, and the log and stderr may be on that disk. So write errors are ignored, and the process exits after
    EXIT_FLUSH_SECONDS even if a write hangs.
    """
    try:
        thread = Thread(target=_write_exit_reason, args=(reason, finish_log), daemon=True)
        thread.start()
        thread.join(EXIT_FLUSH_SECONDS)
    finally:
        os._exit(status)


def _write_exit_reason(reason: str, finish_log: Callable[[float], object]) -> None:
    # Write to the original stderr. `twist` redirects `sys.stderr` to its log, which already contains the reason.
    stderr = sys.__stderr__
    with suppress(Exception):
        if stderr is not None:
            os.write(stderr.fileno(), f"hraft: {printable(reason)}\n".encode("utf-8", "backslashreplace"))
    finish_log(EXIT_FLUSH_SECONDS)


class LogFile(io.TextIOBase):
    """A text file whose `write` never blocks and never raises, because a separate thread writes the lines.

    Twisted writes its log in the reactor thread. A write that blocked there, for example on a full pipe, would stop Raft. A write
    that raised an exception could keep a node from exiting after its disk has failed.

    Lines are dropped and counted if LOG_BACKLOG_LINES_COUNT lines are already queued, or if writing them fails. If a file that
    was opened by name is deleted, it is created again.
    """

    def __init__(self, file: Any) -> None:
        """`file` must be open. This object never closes it."""
        self._file = file  # Keep a reference, or garbage collection would close the file.
        self._descriptor: int = file.fileno()
        #: The path for reopening the file. None for stdout, stderr and other files that this process did not open by name.
        self._path = None if file in (sys.stdout, sys.stderr) or isinstance(file.name, int) else os.path.abspath(file.name)
        # `SimpleQueue.put` is reentrant, unlike `Queue.put`. That matters because a finalizer can write to the log in the middle
        # of another `put`.
        self._jobs: SimpleQueue[bytes | Callable[[], object]] = SimpleQueue()
        # Counts of lost lines: dropped because the queue was full, lost in a failed write, and already reported as lost. The
        # counters are never reset, so the two threads need no lock for them.
        self._refused_count = 0
        self._failed_count = 0
        self._reported_count = 0
        Thread(target=self._run, name="hraft log", daemon=True).start()

    def writable(self) -> bool:
        return True

    def fileno(self) -> int:
        return self._descriptor

    def isatty(self) -> bool:
        return os.isatty(self._descriptor)

    def write(self, text: str) -> int:
        """Queue the text. Terminal escape sequences are escaped."""
        if self._jobs.qsize() < LOG_BACKLOG_LINES_COUNT:
            self._jobs.put(printable(text).encode("utf-8", "backslashreplace"))
        else:
            self._refused_count += 1
        return len(text)

    def finish(self, timeout_seconds: float) -> bool:
        """Wait until all lines queued so far have been written to the file. Return False if the timeout expires first."""
        finished = Event()
        self._jobs.put(finished.set)
        return finished.wait(timeout_seconds)

    def reopen(self) -> None:
        """Have the writer thread reopen the file by its path, as is needed after logrotate has moved it. Does not wait."""
        self._jobs.put(self._reopen)

    def _run(self) -> None:
        while True:
            # Write the queued lines in batches. This thread must reacquire the GIL after each write, so it would fall behind if
            # it wrote one line at a time.
            lines, count = bytearray(), 0
            while isinstance(job := self._jobs.get(), bytes):
                lines += job
                count += 1
                if self._jobs.empty() or len(lines) >= _LOG_WRITE_BYTES:
                    break
            if count:
                if self._is_deleted():
                    self._reopen()
                self._write_lines(bytes(lines), count)
            if callable(job):
                job()

    def _is_deleted(self) -> bool:
        try:
            return self._path is not None and os.fstat(self._descriptor).st_nlink == 0
        except OSError:
            return False

    def _write_lines(self, lines: bytes, count: int = 1) -> None:
        try:
            self._write_all(lines)
            lost_count = self._refused_count + self._failed_count - self._reported_count
            # Report lost lines only once the queue is less than half full. While lines are still being dropped, a report would
            # follow every line.
            if lost_count and self._jobs.qsize() < LOG_BACKLOG_LINES_COUNT // 2:
                self._write_all(b"hraft: %d lines of this log were lost, because they could not be written\n" % lost_count)
                self._reported_count += lost_count
        except OSError:
            self._failed_count += count

    def _write_all(self, data: bytes) -> None:
        while data:
            try:
                data = data[os.write(self._descriptor, data) :]
            except BlockingIOError:
                # Wait until the file is writable. Another process that shares this pipe or terminal has made it non-blocking.
                select.select([], [self._descriptor], [])

    def _reopen(self) -> None:
        if self._path is None or not stat.S_ISREG(os.fstat(self._descriptor).st_mode):
            return
        try:
            # If a new file is created, request the permissions of the old one, so that the log stays as private as before.
            mode = stat.S_IMODE(os.fstat(self._descriptor).st_mode)
            opened = os.open(self._path, os.O_WRONLY | os.O_APPEND | os.O_CREAT | O_BINARY, mode)
        except OSError as error:
            self._write_lines(f"hraft: cannot reopen the log file, continuing with the old one: {error}\n".encode())
            return
        os.dup2(opened, self._descriptor, inheritable=False)
        os.close(opened)


_log = Logger()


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

    def _check_wall_clock(self, wall: Callable[[], float]) -> None:
        before, self._ahead_seconds = self._ahead_seconds, wall() - self._clock.seconds()
        if before is not None and abs(self._ahead_seconds - before) >= CLOCK_JUMP_SECONDS:
            self.clock_jumps_count += 1
            _log.warn(
                "the clock of this machine jumped by {seconds:.0f} s: it was set, or the machine was suspended",
                seconds=self._ahead_seconds - before,
            )


@implementer(ILogObserver)
class LogCounts:
    """Counts this process's logged warnings and errors by level, so that monitoring notices problems that have no metric."""

    def __init__(self) -> None:
        self.by_level = dict.fromkeys((LogLevel.warn.name, LogLevel.error.name, LogLevel.critical.name), 0)

    def start(self) -> None:
        """Start counting."""
        globalLogPublisher.addObserver(self)

    def stop(self) -> None:
        """Stop counting. The counts are kept."""
        globalLogPublisher.removeObserver(self)

    def __call__(self, event: LogEvent) -> None:
        level = event.get("log_level")
        if level is not None and level.name in self.by_level:
            self.by_level[level.name] += 1
