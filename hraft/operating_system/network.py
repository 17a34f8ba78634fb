"""Options and errors of sockets."""

from __future__ import annotations

import errno
import os
import socket
import sys
from typing import Any

from hraft.operating_system import IS_LINUX, IS_POSIX

#: A Python that was built with old headers, such as that of conda-forge, lacks the name although Linux has the option.
TCP_NOTSENT_LOWAT = getattr(socket, "TCP_NOTSENT_LOWAT", 25 if IS_LINUX else None)

#: The words of Linux for the errors of Winsock, and for those that asyncio gets in their place.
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


def socket_error_text(error: OSError | int) -> str:
    """Return the words for an error of a socket, or for its number. On Windows, `os.strerror` does not know these."""
    number = error if isinstance(error, int) else error.errno or 0
    if sys.platform == "win32":
        import ctypes

        if code := getattr(error, "winerror", None) or (number >= _FIRST_OF_WINSOCK and number):
            known = (words for words, codes in _WINDOWS_ERRORS.items() if code in codes)
            return next(known, ctypes.FormatError(code).rstrip("."))
    return os.strerror(number)


def allow_restart(listener: socket.socket) -> None:
    """Let a socket take a port that still has connections of an earlier process.

    Windows always allows that. There, this option would take the port of a running process.
    """
    if IS_POSIX:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)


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
    """On Windows, `accept` fails for a connection that was reset while it waited. A port of Twisted would log a traceback."""
    if not IS_POSIX and hasattr(port, "socket"):
        port.socket.__class__ = _WindowsListener
