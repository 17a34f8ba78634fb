"""The I/O interface of the client.

The client's logic is written once, as coroutines that wait only for the methods of a `Driver`. It knows neither a reactor nor an
event loop. There are three drivers: `asyncio`, `twisted`, and `blocking`, whose methods block, so that coroutines never suspend.
"""

from __future__ import annotations

import socket
import sys
import time
from collections.abc import Callable, Coroutine, Mapping
from functools import partial
from typing import Any, Protocol, TypeAlias, TypeVar

from hraft import limits
from hraft.client.errors import ClientError
from hraft.net.tls_errors import CERTIFICATE_ERRORS, explain, is_rejected_handshake
from hraft.operating_system import CLOCK_WITH_SLEEP
from hraft.operating_system.network import socket_error_text

T = TypeVar("T")

CONNECT_TIMEOUT_SECONDS = 3.0
#: Well below the node's timeout for idle connections: otherwise a request could be sent on a connection that the node is closing.
IDLE_SECONDS = limits.IDLE_CONNECTION_TIMEOUT_SECONDS / 2
#: The timeouts of the operating system cannot be infinite, so a longer wait takes several of these.
LONGEST_WAIT_SECONDS = 86_400.0
#: A request with this header takes no idle connection. If a watch did, the next renewal would have to wait for a handshake.
OWN_CONNECTION = ("Connection", "close")


#: Returns the time of a monotonic clock. It includes the time for which the machine was suspended, as leases do.
#: Each call of the client reads it a dozen times, and a partial is cheaper than a Python function.
monotonic_seconds: Callable[[], float] = (
    time.monotonic if CLOCK_WITH_SLEEP is None else partial(time.clock_gettime, CLOCK_WITH_SLEEP)
)


class NoResponse(ClientError):
    """A request without a complete response. `has_timed_out` tells a silent node from a lost or refused connection."""

    def __init__(self, reason: str, has_timed_out: bool = False) -> None:
        super().__init__(reason)
        self.has_timed_out = has_timed_out


class NotSent(NoResponse):
    """There was no connection, so the node has not received the request."""


class ResponseLost(NoResponse):
    """The request was sent, at least in part. The node may have executed it."""


class NoThread(RuntimeError):
    """The process has too many threads, or the interpreter is ending."""


class Ending(Protocol):
    """What a driver knows of a `hraft.client.routing.scope.Scope`."""

    def add(self, stop: Callable[[], object]) -> None:
        """Call `stop` at the end, in any thread, or now if that is past."""

    def discard(self, stop: Callable[[], object]) -> None: ...


class _Endless:
    def add(self, stop: Callable[[], object]) -> None:
        pass

    discard = add


ENDLESS: Ending = _Endless()
#: Called when a wait has reached its timeout. Returns for how many seconds it goes on, or 0.
Patience: TypeAlias = Callable[[], float]


class Latch(Protocol):
    """A flag that stays set and can be waited for, like threading.Event."""

    def is_set(self) -> bool: ...

    def set(self) -> None:
        """Set the flag. Those who wait continue later, and never within this call."""

    async def wait(self, timeout_seconds: float) -> None:
        """Wait until the latch is set, but not longer than the timeout."""


class ResponseStream(Protocol):
    """An HTTP response whose body has not been read. Headers are looked up by their names in lowercase."""

    status: int
    headers: Mapping[str, str]

    async def read(self, timeout_seconds: float) -> bytes:
        """Return the next piece of the body, or b"" at its end. Raises ResponseLost; after that, only call `close`."""

    def close(self) -> None:
        """Close the connection if the body was not read to its end. A `read` in progress ends at once."""


class Disk(Protocol):
    """The files of mirrors. The methods block, and raise OSError."""

    def read(self, path: str) -> bytes | None:
        """Return the content of a file, or None if there is none."""

    def update(self, path: str, change: Callable[[bytes | None], bytes | None]) -> None:
        """Replace a file atomically by what `change` returns for its content, unless that is None. Other writers wait."""


#: Runs until it returns. It handles its own errors.
BackgroundTask: TypeAlias = Callable[[], Coroutine[Any, Any, None]]


class Driver(Protocol):
    """What the client needs from the program that it runs in."""

    #: Whether its methods block. Then exceptions of the program, as raised by signal handlers, can arrive between any two steps.
    is_blocking: bool
    disk: Disk

    def seconds(self) -> float:
        """Return the time of a monotonic clock."""

    def wall_seconds(self) -> float:
        """Return the time since 1970. Unlike `seconds`, it can be compared after a restart of the machine, and can go back."""

    def random(self) -> float:
        """Return a random number in [0, 1), which spreads the retries of many clients."""

    def latch(self) -> Latch:
        """Return a new latch."""

    def start(self, task: BackgroundTask, delay_seconds: float = 0.0) -> None:
        """Run a coroutine in the background, without waiting for it to begin. `close` stops it. Raises NoThread."""

    def start_callback(self, task: BackgroundTask) -> None:
        """Run code of the program in a task of the program's own kind. `close` neither stops nor awaits that task."""

    def call_from_finalizer(self, function: Callable[[], object]) -> None:
        """Call a function that does not wait, for the garbage collector, which can run in any thread."""

    def shielded(self, work: Callable[[], object], timeout_seconds: float) -> None:
        """Call a function where no exception of the program can interrupt it. If that is another thread, wait at most so long."""

    async def in_thread(self, work: Callable[[], T]) -> T:
        """Return the result of a function that blocks, without blocking an event loop. A cancellation does not stop it."""

    async def let_others_run(self) -> None:
        """Let the other tasks or threads that are ready take a step."""

    async def send(
        self,
        method: str,
        url: str,
        headers: Mapping[str, str],
        body: bytes | None,
        timeout_seconds: float,
        scope: Ending = ENDLESS,
        patience: Patience | None = None,
    ) -> ResponseStream:
        """Send an HTTP request once, and return the response when its headers have arrived.

        `url` is percent-encoded and must not be normalized, because keys can contain any bytes. Redirects are not followed.
        Raises NotSent or ResponseLost, at the latest when the scope ends. `patience` extends the waits in which the node has
        work to do: for the TLS handshake, and for the response.
        """

    def close_idle_connections(self, url: str | None = None) -> None:
        """Let the next request to the address of this URL, or to any, open a new connection, and look up its name again."""

    async def close(self) -> None:
        """Stop the background tasks, and close all connections."""


#: Reasons that the libraries of the drivers report in different words.
CLOSED_BY_NODE = "the node closed the connection"
ENDED = "the client has ended the request"
UNKNOWN_HOST = "the name of the host cannot be resolved"
CONNECT_TIMEOUT = "timeout while connecting"
INCOMPLETE = "the connection ended in the middle of the response"
NOT_HTTP = "the response is not HTTP"


def response_timeout(seconds: float) -> str:
    """Return the reason for a response that has not begun in time."""
    return f"no response within {seconds:.3g} s"


def reason_of(error: BaseException) -> str:
    """Return why a connection has failed, for example "connection refused"."""
    message = str(error)
    if code := getattr(error, "verify_code", 0):  # ssl.SSLCertVerificationError
        # For a wrong host: "Hostname mismatch, certificate is not valid for 'localhost'."
        return CERTIFICATE_ERRORS.get(code) or f"the {error.verify_message.rpartition(', ')[2].rstrip('.')}"  # type: ignore[attr-defined]
    if "(_ssl.c:" in message:
        return explain(message.lower()) or f"TLS error: {message}"
    if isinstance(error, socket.gaierror):
        return UNKNOWN_HOST
    if isinstance(error, OSError) and error.errno is not None and error.errno > 0:
        return socket_error_text(error).lower()
    return message or type(error).__name__


def is_refused_by_tls(error: BaseException) -> bool:
    """Return whether the node has ended the TLS handshake, for example because a certificate is missing.

    With TLS 1.3 that only shows when the response is read.
    """
    return is_rejected_handshake(str(error).lower())


def in_asyncio_task() -> bool:
    """Return whether the caller runs in a task of asyncio."""
    asyncio = sys.modules.get("asyncio")
    try:
        return asyncio is not None and asyncio.current_task() is not None
    except RuntimeError as error:
        reraise_unless(error, "event loop")
        return False


def reraise_unless(error: BaseException, words: str) -> None:
    """Raise an error again unless it has these words of Python's own error. A signal handler can raise one of the same class."""
    if words not in str(error):
        raise error
