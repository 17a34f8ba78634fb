"""Keeps the blocking driver away from descriptors that are no longer its own.

A program that becomes a daemon closes all descriptors, and its next files get the same numbers. A socket object does not notice
that, and would read, write or close the program's file. So the driver compares the inode before it uses a socket again.
"""

from __future__ import annotations

import errno
import io
import os
import select
import socket
import ssl
from typing import Any
from weakref import ref

from hraft.operating_system import IS_POSIX

#: A wait for data goes on with the file that has taken the number, so it is interrupted for a check.
_CHECK_INTERVAL_SECONDS = 1.0
#: The process and the inode of each socket. Not a WeakKeyDictionary, whose callbacks would lose a signal handler's exception.
_sockets: dict[ref[socket.socket], tuple[int, int | None]] = {}


def adopt(opened: socket.socket) -> None:
    """Note that the driver has just opened this socket."""
    _sockets[ref(opened, _sockets.pop)] = os.getpid(), _inode(opened)


def is_own(opened: socket.socket) -> bool:
    """Return whether a socket still has its descriptor. If not, it forgets the number, so that `close` does no harm."""
    known = _sockets.get(ref(opened))
    if known is None or (known[1] is not None and known[1] == _inode(opened)):  # An unknown one was opened just now.
        return True
    opened.detach()
    return False


def _inode(opened: socket.socket) -> int | None:
    if not IS_POSIX:  # On Windows, sockets are no descriptors.
        return 0
    try:
        return os.fstat(opened.fileno()).st_ino
    except OSError as error:
        if error.errno is None:  # A signal handler has raised it.
            raise
        return None


def is_readable(opened: socket.socket, timeout_seconds: float) -> bool:
    """Wait until a socket has data or has ended. Return False after the timeout."""
    try:
        if not hasattr(select, "poll"):  # On Windows, and under eventlet.
            return bool(select.select([opened], [], [], timeout_seconds)[0])
        poll = select.poll()
        poll.register(opened, select.POLLIN)
    except (TypeError, ValueError):  # Another thread has closed the socket.
        return True
    return bool(poll.poll(timeout_seconds * 1000))


class CheckedReader(io.RawIOBase):
    """Reads a response that stays open, such as a watch. The program may close the descriptor during any wait for data."""

    def __init__(self, reader: Any, opened: socket.socket) -> None:
        self._reader = reader
        self._socket = opened

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> Any:
        """Wait for data within the timeout of the socket, and read it if the descriptor is still the socket's."""
        opened = self._socket
        has_data = isinstance(opened, ssl.SSLSocket) and opened.pending() > 0
        remaining_seconds = opened.gettimeout() or 0.0
        while is_own(opened):
            if has_data:
                return self._reader.readinto(buffer)
            if remaining_seconds <= 0:
                raise TimeoutError("timed out")
            has_data = is_readable(opened, min(remaining_seconds, _CHECK_INTERVAL_SECONDS))
            remaining_seconds -= _CHECK_INTERVAL_SECONDS
        raise ConnectionAbortedError(errno.EBADF, "the program has closed the connection")

    def close(self) -> None:
        self._reader.close()
        super().close()


def leave_sockets_to_parent() -> None:
    """In a child process, end its part in each inherited connection, and never touch these numbers again.

    An ended connection takes the place of each one, because greenlets go on in a child, and may be waiting for the number.
    """
    inherited = [reference() for reference, (process_id, _) in _sockets.copy().items() if process_id != os.getpid()]
    if owned := [opened for opened in inherited if opened is not None and is_own(opened)]:
        ended, other_end = socket.socketpair()
        with ended, other_end:
            for opened in owned:
                os.dup2(ended.fileno(), opened.fileno(), inheritable=False)
                opened.detach()


def check_all() -> None:
    """Check each socket before the interpreter closes it at the exit, while the program's files may have unwritten data."""
    for reference in _sockets.copy():
        if (opened := reference()) is not None:
            is_own(opened)
