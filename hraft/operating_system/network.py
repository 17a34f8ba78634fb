"""Socket options and socket errors that differ between operating systems."""

import errno
import os
import socket
import sys
from contextlib import suppress
from typing import Any

from hraft.operating_system import IS_LINUX, IS_POSIX

#: The number of this socket option, or None if the system lacks it. On Linux, the fallback is 25, because a Python that was built
#: with old headers, such as conda-forge's, lacks the constant although the kernel has the option.
TCP_NOTSENT_LOWAT = getattr(socket, "TCP_NOTSENT_LOWAT", 25 if IS_LINUX else None)

#: Maps Linux error messages to the equivalent Windows error codes. The first code is the Winsock error. The second code, if any,
#: is the one that asyncio gets for the same failure.
_WINDOWS_ERRORS = {
    "Address already in use": (10048,),
    "Cannot assign requested address": (10049,),
    "Network is unreachable": (10051, 1231),
    "Software caused connection abort": (10053, 1236),
    "Connection reset by peer": (10054, 64),
    "Connection timed out": (10060, 121),
    "Connection refused": (10061, 1225),
    "No route to host": (10065, 1232),
}
_FIRST_OF_WINSOCK = 10000
#: The states after the other end has reset or closed a connection, in the first byte of Linux's TCP_INFO: CLOSE and CLOSE_WAIT.
#: An open connection need not be ESTABLISHED. TCP Fast Open has another state, and old versions of gVisor report 0.
_CLOSED_STATES = (7, 8)


def socket_error_text(error: OSError | int) -> str:
    """Return the message for a socket error, given as an exception or an error number.

    Windows needs special handling, because `os.strerror` has no messages for socket errors there.
    """
    number = error if isinstance(error, int) else error.errno or 0
    if sys.platform == "win32":
        import ctypes

        if code := getattr(error, "winerror", None) or (number >= _FIRST_OF_WINSOCK and number):
            known = (words for words, codes in _WINDOWS_ERRORS.items() if code in codes)
            return next(known, ctypes.FormatError(code).rstrip("."))
    return os.strerror(number)


def allow_address_reuse(listener: socket.socket) -> None:
    """Set SO_REUSEADDR, so that `listener` can bind to a port that still has connections of an earlier process.

    Do nothing on Windows, which always allows such a bind. There, SO_REUSEADDR would let the socket take over a port on which
    another process is listening.
    """
    if IS_POSIX:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)


def is_connected(connection: socket.socket) -> bool:
    """Return False if the other end has closed the connection, even if its data has not been read.

    The result is always True for a UNIX socket, and on systems other than Linux.
    """
    if sys.platform == "linux":
        with suppress(OSError):
            return connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 1)[0] not in _CLOSED_STATES
    return True


def peek(connection: socket.socket, size_bytes: int) -> bytes:
    """Return the start of the data that has arrived, if any, without consuming it. This makes the socket non-blocking."""
    try:
        connection.setblocking(False)
        return connection.recv(size_bytes, socket.MSG_PEEK)
    except OSError:
        return b""


class _WindowsListener(socket.socket):
    __slots__ = ()

    def accept(self) -> tuple[socket.socket, Any]:
        try:
            return super().accept()
        except OSError as error:
            if error.errno in (errno.ECONNRESET, errno.ENOTCONN):
                raise BlockingIOError(errno.EWOULDBLOCK, "the connection has ended") from error
            raise


def skip_reset_connections(port: Any) -> None:
    """Make a listening Twisted port skip connections that were reset before they were accepted.

    This is needed only on Windows, where `accept` fails for such a connection, and Twisted would log a traceback.
    """
    if not IS_POSIX and hasattr(port, "socket"):
        port.socket.__class__ = _WindowsListener
