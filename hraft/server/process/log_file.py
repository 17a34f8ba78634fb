"""Writes the log messages of a node to a file without blocking the reactor thread."""

import atexit
import io
import os
import select
import stat
import sys
from collections.abc import Callable
from queue import SimpleQueue
from threading import Event, Thread
from typing import Any

from hraft.errors import printable
from hraft.operating_system.files import O_BINARY
from hraft.server.process.fatal_exit import EXIT_FLUSH_SECONDS

#: The maximum number of log lines that are buffered while writes to the log block. Further lines are dropped.
LOG_BACKLOG_LINES_COUNT = 1000
_LOG_WRITE_BYTES = 32 * 1024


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

    def finish_before_exit(self, reactor: Any) -> None:
        """Make the process wait up to EXIT_FLUSH_SECONDS for the queued lines when it ends."""

        def finish_at_shutdown() -> None:
            if not self.finish(EXIT_FLUSH_SECONDS):
                atexit.unregister(self.finish)  # The log is blocked, so a second wait would only delay the exit.

        # After SIGTERM or Ctrl-C, `twist` stops the reactor and then kills itself with the same signal, which skips `atexit`.
        reactor.addSystemEventTrigger("after", "shutdown", finish_at_shutdown)
        # If the start fails, the reactor never runs.
        atexit.register(self.finish, EXIT_FLUSH_SECONDS)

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
