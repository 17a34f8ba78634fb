"""Settings of the process: monotonic time, open files, signals and memory; the log file; reactor stalls; immediate exit."""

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

#: Which delay of the reactor counts as a stall, and which one is logged.
STALL_SECONDS = 0.05
STALL_TOLD_SECONDS = 0.5
#: The wall clock has jumped if it moves by this much more or less than the monotonic clock between two looks.
CLOCK_JUMP_SECONDS = 3.0
#: Log lines that are buffered while nothing reads the log.
LOG_BACKLOG_LINES_COUNT = 1000
_LOG_WRITE_BYTES = 32 * 1024


#: FD_SETSIZE: the number of files that select(2) supports.
_SELECT_FILES_COUNT = 1024
#: Thresholds of the garbage collector. Python's default of 700 young objects is less than the number of clients. A collection of
#: the middle generation visits ten times as many objects, and must fit into a turn. A full one comes after a million objects.
#: They only apply while the node has few clients (`hraft.server.garbage`).
_GC_THRESHOLDS = (4_000, 10, 25)
#: Options of glibc's mallopt(3). Larger blocks than _OWN_PAGES_BYTES get their own pages, which return to the system when freed.
#: Up to _FREE_BYTES may stay free at the end of the heap.
_TRIM_THRESHOLD, _MMAP_THRESHOLD, _ARENA_MAX = -1, -3, -8
_OWN_PAGES_BYTES, _FREE_BYTES = 128 * 1024, 4 * 1024 * 1024
#: How long an ending process waits for its last log lines. A busy machine needs time to start a thread.
LAST_WORDS_SECONDS = 5.0


def use_monotonic_time(reactor: Any) -> None:
    """Make the reactor's timers use the monotonic clock (X1). Must be called before any timer is set, or raises RuntimeError.

    Twisted's timers use the wall clock. A change of it would start elections on all nodes, or stop heartbeats. A reactor with a
    clock of its own, as in tests, is not changed.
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
    """Return the number of files that this process may open and this reactor supports."""
    return min(open_files_limit(), _SELECT_FILES_COUNT if isinstance(reactor, SelectReactor) else sys.maxsize)


def reload_on_hangup(reactor: Any, reload: Callable[[], object]) -> None:
    """Call `reload` in the reactor thread on SIGHUP. A signal that arrives before the reactor runs is handled when it runs.

    Without a handler, SIGHUP would end the process, for example while it reads a long log at startup.
    """
    number = getattr(signal, "SIGHUP", None)
    if number is not None:
        signal.signal(number, lambda *_: reactor.callFromThread(reload))


def settle_memory() -> None:
    """Exclude all present objects from garbage collection, and collect the others less often.

    A full collection visits every container object and stops the process meanwhile. Modules and classes alone are 250,000 objects
    that are never freed. The objects of a request are freed by reference counting.
    """
    # Without a collection before it: that would cost a twentieth of a start, and finds a few dozen objects.
    gc.freeze()
    gc.set_threshold(*_GC_THRESHOLDS)


def return_memory() -> None:
    """Make glibc return the memory of large messages and entries to the system when they are freed.

    By default, glibc raises its threshold for separate pages when a large block is freed. Later blocks of that size go onto the
    heap, which becomes fragmented. And each thread gets its own heap, which takes 64 MiB of the address space, and whose free
    memory the others cannot use.
    """
    if IS_LINUX:
        set_option = getattr(ctypes.CDLL(None), "mallopt", None)
        if set_option is not None:
            set_option(_MMAP_THRESHOLD, _OWN_PAGES_BYTES)
            set_option(_TRIM_THRESHOLD, _FREE_BYTES)
            set_option(_ARENA_MAX, 1)


def end_at_once(reason: str, finish_log: Callable[[float], object] = lambda _: None, status: int = 1) -> NoReturn:
    """Write the reason to stderr, and end this process with this status without running exit handlers.

    `finish_log(timeout_seconds)` waits until the log is written. The log and stderr may be on the disk that failed, so errors
    are ignored, and the process ends after LAST_WORDS_SECONDS even if a write hangs.
    """
    try:
        thread = Thread(target=_write_last_words, args=(reason, finish_log), daemon=True)
        thread.start()
        thread.join(LAST_WORDS_SECONDS)
    finally:
        os._exit(status)


def _write_last_words(reason: str, finish_log: Callable[[float], object]) -> None:
    # twist redirects sys.stderr to its log, which contains the reason already.
    stderr = sys.__stderr__
    with suppress(Exception):
        if stderr is not None:
            os.write(stderr.fileno(), f"hraft: {printable(reason)}\n".encode("utf-8", "backslashreplace"))
    finish_log(LAST_WORDS_SECONDS)


class LogFile(io.TextIOBase):
    """A text file whose `write` never blocks and never raises, because a separate thread writes the lines.

    Twisted writes its log in the reactor thread. A write that blocks there would stop Raft, and one that fails could keep a node
    with a failed disk running (O7). Lines that exceed LOG_BACKLOG_LINES_COUNT or cannot be written are dropped and counted.
    A file that was deleted is created again.
    """

    def __init__(self, file: Any) -> None:
        """`file` must be open. It is never closed here."""
        self._file = file  # Without this reference, the garbage collector would close it.
        self._descriptor: int = file.fileno()
        #: None if the file cannot be reopened by name: the shell opened stdout and stderr.
        self._path = None if file in (sys.stdout, sys.stderr) or isinstance(file.name, int) else os.path.abspath(file.name)
        # Unlike Queue, this one allows a put in the middle of another, by a finalizer that writes to the log.
        self._jobs: SimpleQueue[bytes | Callable[[], object]] = SimpleQueue()
        # These only grow, so that no lock is needed.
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
        """Wait until the lines written so far are in the file. Return whether they were within the timeout."""
        finished = Event()
        self._jobs.put(finished.set)
        return finished.wait(timeout_seconds)

    def reopen(self) -> None:
        """Open the file again by its name, after logrotate has moved the old one. Returns at once."""
        self._jobs.put(self._reopen)

    def _run(self) -> None:
        while True:
            # After each write, this thread waits for the interpreter's lock. With one line at a time, it would fall behind.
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
            # Not while lines are still being lost, or there would be such a report after each line.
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
                # Another process has made the pipe or the terminal that it shares with this one non-blocking.
                select.select([], [self._descriptor], [])

    def _reopen(self) -> None:
        if self._path is None or not stat.S_ISREG(os.fstat(self._descriptor).st_mode):
            return
        try:
            mode = stat.S_IMODE(os.fstat(self._descriptor).st_mode)  # A new file is as private as the old one.
            opened = os.open(self._path, os.O_WRONLY | os.O_APPEND | os.O_CREAT | O_BINARY, mode)
        except OSError as error:
            self._write_lines(f"hraft: cannot reopen the log file, continuing with the old one: {error}\n".encode())
            return
        os.dup2(opened, self._descriptor, inheritable=False)
        os.close(opened)


_log = Logger()


class ReactorStalls:
    """Measures how long the reactor thread was blocked. All clients and peers wait meanwhile (X2).

    It uses the ticks of the node, so that no other timer wakes an idle process. The cause of a late tick may also be another
    process that uses the CPU, or a process that was suspended. It also finds jumps of the wall clock, which `wall` returns.
    """

    def __init__(self, clock: IReactorTime, tick_seconds: float, wall: Callable[[], float] | None = None) -> None:
        #: The longest delay of a tick.
        self.longest_seconds = 0.0
        #: Number and total duration of delays of at least STALL_SECONDS.
        self.stalls_count = 0
        self.stalled_seconds = 0.0
        #: Number of jumps of the wall clock, on which certificates and the times in logs depend.
        self.clock_jumps_count = 0
        self._wall = wall
        #: How far the wall clock was ahead of the other one at the last look.
        self._ahead_seconds: float | None = None
        self._clock = clock
        self._tick_seconds = tick_seconds
        self._ticked_at: float | None = None

    def ticked(self) -> None:
        """Measure the delay. Call this with each tick."""
        if self._wall is not None:
            self._look_at_wall_clock(self._wall)
        previous, self._ticked_at = self._ticked_at, self._clock.seconds()
        if previous is None:
            return
        late_seconds = self._ticked_at - previous - self._tick_seconds
        if late_seconds > self.longest_seconds:
            self.longest_seconds = late_seconds
        if late_seconds >= STALL_SECONDS:
            self.stalls_count += 1
            self.stalled_seconds += late_seconds
        if late_seconds >= STALL_TOLD_SECONDS:
            _log.warn(
                "the reactor was blocked for {seconds:.2f} s; requests and connections to other nodes were delayed",
                seconds=late_seconds,
            )

    def _look_at_wall_clock(self, wall: Callable[[], float]) -> None:
        before, self._ahead_seconds = self._ahead_seconds, wall() - self._clock.seconds()
        if before is not None and abs(self._ahead_seconds - before) >= CLOCK_JUMP_SECONDS:
            self.clock_jumps_count += 1
            _log.warn(
                "the clock of this machine jumped by {seconds:.0f} s: it was set, or the machine was suspended",
                seconds=self._ahead_seconds - before,
            )


@implementer(ILogObserver)
class LogCounts:
    """Counts the warnings and errors in the log of this process, by level, so that those without a metric are noticed, too."""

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
