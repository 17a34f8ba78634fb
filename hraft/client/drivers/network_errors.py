"""Distinguishes the errors of blocking sockets from exceptions that a program's signal handler raises."""

import http.client
import re
import ssl

from hraft.client.drivers.descriptors import ReadTimeout
from hraft.client.drivers.interface import (
    monotonic_seconds,
)

#: How much too early a socket timeout can fire. Clocks and timers can have a resolution of 16 ms.
_EARLY_SECONDS = 0.05
#: The messages of socket timeouts, in Python's own sockets and in those of gevent and eventlet.
_SOCKET_TIMEOUT = re.compile(r"(.*The (read|write|handshake) operation )?timed out")


def is_network_error(error: BaseException, expires_at: float) -> bool:
    """Return whether `error` is a failure of the connection, rather than an exception raised by the application.

    `expires_at` is when the socket's timeout is due. A TimeoutError without an errno is not from the socket if it comes much
    earlier, or if it has another message. The time alone is not enough, because a step that reads several times can take longer
    than the socket's timeout.

    An exception from the application must propagate unchanged. Celery, for example, raises one in a signal handler when a task
    exceeds its time limit.
    """
    if isinstance(error, ReadTimeout):
        return True
    if isinstance(error, OSError) and error.errno is None and not isinstance(error, ssl.SSLError | http.client.HTTPException):
        # Operating system errors have an errno, and this error has none. So it is only a network error if it is a socket timeout,
        # whose class is always exactly TimeoutError.
        is_due = monotonic_seconds() >= expires_at - _EARLY_SECONDS
        return type(error) is TimeoutError and is_due and _SOCKET_TIMEOUT.fullmatch(str(error)) is not None
    return isinstance(error, OSError | http.client.HTTPException)
