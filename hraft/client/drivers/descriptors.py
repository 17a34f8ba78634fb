"""Prevents the blocking driver from using file descriptors that no longer belong to its sockets.

An application that daemonizes closes all file descriptors, and the files that it opens next reuse their numbers. A socket object
does not notice this, and would read, write or close the application's file. So the driver records the inode of each socket, and
checks it before it uses the socket again.
"""

import errno
import io
import os
import select
import socket
import ssl
from typing import Any
from weakref import ref

from hraft.client.drivers.interface import ResponseLost
from hraft.operating_system import IS_POSIX

#: How often `CheckedReader` interrupts a wait for data to check that the file descriptor still belongs to the socket. If the
#: application has reused the descriptor number, the wait would otherwise continue on the application's file.
_CHECK_INTERVAL_SECONDS = 1.0
#: For each socket, the id of the process that opened it, and its inode. This is not a WeakKeyDictionary, because its weakref
#: callbacks are Python code, and an exception that a signal handler raises in such a callback is lost.
_sockets: dict[ref[socket.socket], tuple[int, os.stat_result]] = {}


def adopt(opened: socket.socket) -> None:
    """Register a socket that the driver has just opened, so that `is_own` can check it later."""
    if not IS_POSIX:  # On Windows, sockets are not file descriptors.
        return
    try:
        _sockets[ref(opened, _sockets.pop)] = os.getpid(), os.fstat(opened.fileno())
    except OSError as error:
        if error.errno != errno.EBADF:
            raise
        opened.detach()  # The application has already closed the descriptor.


def is_own(opened: socket.socket) -> bool:
    """Return whether the socket's file descriptor still refers to that socket.

    If it does not, detach the socket object from the descriptor, so that `close` cannot close an unrelated file.
    """
    known = _sockets.get(ref(opened))
    # A socket that is not registered yet was opened just now, so its descriptor is valid.
    if known is None or refers_to(opened.fileno(), known[1]):
        return True
    opened.detach()
    return False


def refers_to(descriptor: int, identity: os.stat_result) -> bool:
    """Return whether a file descriptor is still open, and refers to the file or socket for which `fstat` returned `identity`."""
    try:
        current = os.fstat(descriptor)
    except OSError as error:
        if error.errno is None:  # Without an errno, the error is from a signal handler, not from `fstat`.
            raise
        return error.errno != errno.EBADF  # After an I/O error, the descriptor is still open, and must be closed.
    return current.st_ino == identity.st_ino and current.st_dev == identity.st_dev


def is_readable(opened: socket.socket, timeout_seconds: float) -> bool:
    """Wait until the socket has data or its connection is closed, and return True. Return False on timeout."""
    try:
        if not hasattr(select, "poll"):  # On Windows, and under eventlet.
            return bool(select.select([opened], [], [], timeout_seconds)[0])
        poll = select.poll()
        poll.register(opened, select.POLLIN)
    except TypeError, ValueError:  # Another thread has closed the socket.
        return True
    return bool(poll.poll(timeout_seconds * 1000))


class ReadTimeout(TimeoutError):
    """`CheckedReader` has received no data within the socket's timeout."""


class CheckedReader(io.RawIOBase):
    """Reads a long-lived response, such as a watch, and checks the socket's file descriptor before each read.

    The check is needed because the application may close the descriptor during any wait for data.
    """

    #: Still None if a signal handler has interrupted `__init__`. The finalizer then calls `close` anyway.
    _reader: Any = None

    def __init__(self, reader: Any, opened: socket.socket) -> None:
        self._reader = reader
        self._socket = opened

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> Any:
        """Wait for data up to the socket's timeout, and read it if the file descriptor still belongs to the socket."""
        opened = self._socket
        has_data = isinstance(opened, ssl.SSLSocket) and opened.pending() > 0
        remaining_seconds = opened.gettimeout() or 0.0
        while is_own(opened):
            if has_data:
                return self._reader.readinto(buffer)
            if remaining_seconds <= 0:
                raise ReadTimeout
            has_data = is_readable(opened, min(remaining_seconds, _CHECK_INTERVAL_SECONDS))
            remaining_seconds -= _CHECK_INTERVAL_SECONDS
        raise ResponseLost("the program has closed the connection")

    def close(self) -> None:
        if self._reader is not None:
            self._reader.close()
        super().close()


def leave_sockets_to_parent() -> None:
    """After a fork, release the child's copy of each inherited connection, so that only the parent uses it.

    The file descriptors are not simply closed, because greenlets keep running in the child and may be waiting on them. Instead,
    each descriptor is redirected to a connection that is already closed. The socket objects are detached, so the driver never
    uses these descriptor numbers again.
    """
    inherited = [reference() for reference, (process_id, _) in dict(_sockets).items() if process_id != os.getpid()]
    if owned := [opened for opened in inherited if opened is not None and is_own(opened)]:
        ended, other_end = socket.socketpair()
        with ended, other_end:
            for opened in owned:
                os.dup2(ended.fileno(), opened.fileno(), inheritable=False)
                opened.detach()


def check_all() -> None:
    """Detach each socket whose file descriptor has been reused. This runs at exit.

    Otherwise the interpreter, in closing such a socket, would close an application file that may still have unwritten data.
    """
    for reference in dict(_sockets):
        if (opened := reference()) is not None:
            is_own(opened)
