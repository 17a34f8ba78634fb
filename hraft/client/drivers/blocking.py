"""`BlockingDriver`: the I/O of `BlockingClient`, with http.client and threads.

Its methods block instead of suspending, so a coroutine runs to its end in one step. A background task, such as the renewal of a
lease, is a daemon thread.

An exception or a call of a signal handler can arrive between any two steps in a thread of the program. So nothing here has a lock
that it could find held, and a connection is only closed by the thread that uses it: others shut its socket down.
"""

from __future__ import annotations

import _thread
import atexit
import codecs
import http.client
import io
import os
import random
import re
import socket
import ssl
import sys
import threading
import time
from collections.abc import Callable, Coroutine, Iterator, Mapping
from contextlib import contextmanager, nullcontext, suppress
from functools import partial
from math import inf
from time import sleep
from typing import Any, TypeAlias, TypeVar
from weakref import ref

from hraft.client.drivers.descriptors import CheckedReader, adopt, check_all, is_own, is_readable
from hraft.client.drivers.disk import RealDisk
from hraft.client.drivers.forks import NETWORK_SECONDS, delaying_exit, delaying_forks, prepare_for_threads, start_before_exit
from hraft.client.drivers.interface import (
    CLOSED_BY_NODE,
    CONNECT_TIMEOUT,
    CONNECT_TIMEOUT_SECONDS,
    ENDED,
    ENDLESS,
    IDLE_SECONDS,
    INCOMPLETE,
    LONGEST_WAIT_SECONDS,
    NOT_HTTP,
    OWN_CONNECTION,
    BackgroundTask,
    Disk,
    Ending,
    NoResponse,
    NoThread,
    NotSent,
    Patience,
    ResponseLost,
    ResponseStream,
    is_refused_by_tls,
    monotonic_seconds,
    reason_of,
    reraise_unless,
    response_timeout,
)
from hraft.client.drivers.tls import TlsFiles
from hraft.client.drivers.uwsgi import are_threads_forbidden, forbidding_threads
from hraft.client.errors import ClientError

_PIECE_BYTES = 64 * 1024
_HEADERS_SECONDS = 0.5
#: How long the exit waits for clean-up that a signal handler has left to a greenlet.
_CLEAN_UP_SECONDS = 5.0
#: How long a call waits for the end of the thread that has looked its node up.
_THREAD_END_SECONDS = 0.2
_NO_DELAY = nullcontext()

T = TypeVar("T")
#: Connections without a request, newest last, for each `_pool_key`, with the time when they became idle.
_Pool: TypeAlias = "dict[tuple[str, int], list[tuple[http.client.HTTPConnection, float]]]"

atexit.register(check_all)
#: The idle connections of each driver that was not closed. The collector would close them without a check of their descriptors.
_pools: dict[ref[BlockingDriver], _Pool] = {}


def run(call: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine that never suspends, and return its result."""
    try:
        call.send(None)
    except StopIteration as end:
        result: T = end.value
        return result
    call.close()
    raise RuntimeError("a coroutine of the blocking client was suspended")


def clean_up(call: Coroutine[Any, Any, None]) -> None:
    """Run a coroutine that closes or releases something. Signal handlers and destructors do that where no other call works."""
    gevent = _gevent("socket")
    try:
        if gevent and isinstance(gevent.getcurrent(), gevent.hub.Hub):  # It runs signal handlers, and cannot wait.
            _cleaning.add(greenlet := gevent.spawn(run, call))
            greenlet.rawlink(_cleaning.discard)
        else:
            run(call)
    except Exception as error:
        # In the last moments of the interpreter, libraries fail in any way. What is left expires.
        if isinstance(error, ClientError) or not sys.is_finalizing():
            raise
        call.close()


#: The greenlets of `clean_up` that have not ended.
_cleaning: set[Any] = set()


@atexit.register
def _finish_cleaning() -> None:
    for greenlet in _cleaning.copy():
        greenlet.join(_CLEAN_UP_SECONDS)


def _gevent(module: str) -> Any:
    """Return gevent if it has patched this module, and otherwise None."""
    is_patched = getattr(sys.modules.get("gevent.monkey"), "is_module_patched", None)
    return sys.modules.get("gevent") if is_patched and is_patched(module) else None


def _start_thread(work: Callable[[], None], name: str | None) -> None:
    """Start a daemon thread in one step; without a name, one that `threading` does not know. Raises NoThread.

    `Thread.start` waits for the new thread. An exception can arrive in that wait, and under gevent it runs other greenlets, even
    between a fork and its exec. So a bare thread does that.
    """

    def start() -> None:
        try:
            with delaying_exit():
                threading.Thread(target=work, name=name, daemon=True).start()
        except RuntimeError:  # This thread is the last one that the process can have.
            work()

    if sys.is_finalizing():
        raise NoThread("the interpreter is ending")
    if are_threads_forbidden.get():
        raise NoThread("uWSGI allows no thread here")
    try:
        if _gevent("threading"):
            # A greenlet goes on after a fork. `threading` has forgotten it then, and a Thread would end with a KeyError.
            _thread.start_new_thread(work, ())
        else:
            start_before_exit(work if name is None else start)
    except RuntimeError as error:
        reraise_unless(error, "new thread")
        raise NoThread(*error.args) from None


class BlockingDriver:
    """The I/O of the client with sockets and threads. Its methods never suspend a coroutine."""

    is_blocking = True
    disk: Disk = RealDisk()

    def __init__(self, files: TlsFiles) -> None:
        files.check()
        for name in ("idna", "punycode"):  # Otherwise the thread of the first look-up would import them.
            codecs.lookup(name)
        self._files = files
        self._idle: _Pool = {}
        _pools[ref(self, lambda reference: _close_idle(_pools.pop(reference)))] = self._idle
        #: The responses that are not finished, by their id. Not a WeakSet: other threads can change this while it is read, and an
        #: exception of a signal handler would be lost in the callbacks of a WeakSet.
        self._streams: dict[int, ref[_ResponseStream]] = {}
        #: Look-ups whose result nobody has taken. A slow one outlasts its attempt, and serves a later one.
        self._lookups: dict[str, _Lookup] = {}
        self._chance = random.Random()
        self.process_id = os.getpid()

    seconds = staticmethod(monotonic_seconds)

    wall_seconds = staticmethod(time.time)

    def random(self) -> float:
        return self._chance.random()

    def latch(self) -> _Latch:
        return _Latch()

    def start(self, task: BackgroundTask, delay_seconds: float = 0.0) -> None:
        prepare_for_threads()

        def work() -> None:
            if delay_seconds:
                sleep(delay_seconds)
            run(task())

        _start_thread(work, "hraft-client")

    def start_callback(self, task: BackgroundTask) -> None:
        with forbidding_threads(False):  # A mirror without a thread must not lose a change for `on_change`.
            self.start(task)

    def call_from_finalizer(self, function: Callable[[], object]) -> None:
        function()

    def shielded(self, work: Callable[[], object], timeout_seconds: float) -> None:
        done, errors = _Latch(), list[BaseException]()

        async def task() -> None:
            try:
                work()
            except BaseException as error:
                errors.append(error)
            done.set()

        try:
            self.start(task)
        except NoThread:
            run(task())
        run(done.wait(timeout_seconds))
        if errors:
            raise errors.pop()

    async def in_thread(self, work: Callable[[], T]) -> T:
        return work()

    async def let_others_run(self) -> None:
        sleep(0)  # Releases the interpreter lock.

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
        origin = "/".join(url.split("/", 3)[:3])
        scheme, _, netloc = origin.partition("://")
        pool_key = _pool_key(origin)
        stays_open = OWN_CONNECTION in headers.items()
        idle = None if stays_open else self._idle_connection(pool_key)
        connection = idle or self._connect(scheme, netloc, timeout_seconds, scope, patience)
        if stays_open:
            connection.response_class = _LastingResponse
        stream = _ResponseStream(self, pool_key, connection)
        self._streams[id(stream)] = ref(stream)
        try:
            scope.add(stream.close)
            # With TLS 1.3, the end of the handshake arrives with the first response.
            with delaying_forks(NETWORK_SECONDS) if idle is None and scheme == "https" else _NO_DELAY:
                stream.send(method, url[len(origin) :], headers, body, timeout_seconds, patience)
        finally:
            scope.discard(stream.close)
        return stream

    async def close(self) -> None:
        for reference in tuple(self._streams.values()):
            if (stream := reference()) is not None:
                stream.close()
        self.close_idle_connections()
        _pools.pop(ref(self), None)

    def close_idle_connections(self, url: str | None = None) -> None:
        _close_idle(self._idle, url)

    def forget(self, stream: _ResponseStream) -> bool:
        """Return True to the first thread that calls this for a response."""
        return self._streams.pop(id(stream), None) is not None

    def finished(self, stream: _ResponseStream) -> None:
        """Keep the connection of a finished response for the next request, unless it is closed."""
        self.forget(stream)
        if stream.connection.sock is not None:
            self._idle.setdefault(stream.pool_key, []).append((stream.connection, self.seconds()))

    def _idle_connection(self, pool_key: tuple[str, int]) -> http.client.HTTPConnection | None:
        connections = self._idle.get(pool_key, [])
        while connections:
            try:
                connection, idle_since = connections.pop()
            except IndexError:  # Another thread has taken it.
                break
            if self.seconds() - idle_since < IDLE_SECONDS and _is_usable(connection):
                return connection
            _close(connection)
        return None

    def _connect(
        self, scheme: str, netloc: str, timeout_seconds: float, scope: Ending, patience: Patience | None
    ) -> http.client.HTTPConnection:
        seconds = min(CONNECT_TIMEOUT_SECONDS, timeout_seconds)
        connection = (
            http.client.HTTPSConnection(netloc, timeout=seconds, context=self._files.context())
            if scheme == "https"
            else http.client.HTTPConnection(netloc, timeout=seconds)
        )
        connection.response_class = _Response
        connection.auto_open = 0  # It would connect again by itself if another thread closes it.
        expires_at, context = self.seconds() + seconds, None
        try:
            connection.sock = self._open_socket(connection.host, connection.port, expires_at, scope)
            if scheme == "https":  # Certificates have names without the dot of the root.
                context = self._files.context()
                with delaying_forks(NETWORK_SECONDS):
                    connection.sock = context.wrap_socket(
                        connection.sock, server_hostname=connection.host.rstrip("."), do_handshake_on_connect=False
                    )
                    expires_at = inf  # From here on, a TimeoutError is one of the program.
                    handshake = partial(_patiently, connection.sock, connection.sock.do_handshake, patience, NotSent)
                    _set_up(connection.sock, handshake, scope)
        except BaseException as error:
            _close(connection)
            if not _is_network_error(error, expires_at):
                raise
            if isinstance(error, TimeoutError):
                raise NotSent(CONNECT_TIMEOUT, has_timed_out=True) from error
            if self._files.offers_more_after(error, context):
                return self._connect(scheme, netloc, timeout_seconds, scope, patience)
            raise NotSent(reason_of(error)) from error
        return connection

    def _open_socket(self, host: str, port: int, expires_at: float, scope: Ending) -> socket.socket:
        """Connect to the first address of a host that accepts. Raises OSError."""
        lookup = self._lookups.get(host) or self._lookups.setdefault(host, _Lookup(host))
        if not lookup.wait(expires_at - self.seconds(), scope):
            raise TimeoutError
        self._lookups.pop(host, None)
        error: OSError = socket.gaierror(socket.EAI_NONAME, host)
        for tried_count, address in enumerate(lookup.addresses):
            remaining_seconds = max(0.001, expires_at - self.seconds())
            began_at, share_seconds = self.seconds(), remaining_seconds / (len(lookup.addresses) - tried_count)
            try:
                opened = _connected_socket(address, port, share_seconds, scope)
            except OSError as failure:
                if not _is_network_error(failure, began_at + share_seconds):
                    raise
                error = failure
            else:
                opened.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                opened.settimeout(max(0.001, expires_at - self.seconds()))
                return opened
        raise error


def _connected_socket(address: str, port: int, timeout_seconds: float, scope: Ending) -> socket.socket:
    """Like `socket.create_connection`, but a fork waits for the look-up, which takes locks even for an address."""
    with delaying_forks(NETWORK_SECONDS):
        family, kind, protocol, _, target = socket.getaddrinfo(address, port, type=socket.SOCK_STREAM)[0]
    opened = socket.socket(family, kind, protocol)
    try:
        opened.settimeout(timeout_seconds)
        _set_up(opened, partial(opened.connect, target), scope)
    except BaseException:
        opened.close()
        raise
    return opened


def _set_up(opened: socket.socket, step: Callable[[], object], scope: Ending) -> None:
    """Connect a new socket, or make its handshake, until the scope ends."""

    def stop() -> None:
        stops.append(True)
        _shut_down(opened)

    stops: list[bool] = []
    adopt(opened)
    try:
        scope.add(stop)
        if not stops:
            step()
    finally:
        scope.discard(stop)
    if stops:
        raise NotSent(ENDED)


def _patiently(opened: socket.socket, step: Callable[[], T], patience: Patience | None, kind: type[NoResponse]) -> T:
    """Repeat a step that waits for a socket after each timeout, while there is patience. Then raise this kind of error."""
    seconds = waited_seconds = opened.gettimeout() or 0.0
    while True:
        expires_at = monotonic_seconds() + seconds
        try:
            return step()
        except TimeoutError as error:
            if not _is_network_error(error, expires_at) or error.errno is not None:
                raise
        if not (patience and (seconds := patience()) and is_own(opened)):
            raise kind(CONNECT_TIMEOUT if kind is NotSent else response_timeout(waited_seconds), has_timed_out=True)
        waited_seconds += seconds
        opened.settimeout(seconds)


def _shut_down(opened: socket.socket) -> None:
    """End each wait for a socket, in any thread. The method of a TLS socket would let that thread go on without TLS."""
    plain: Any = super(ssl.SSLSocket, opened) if isinstance(opened, ssl.SSLSocket) else opened
    try:
        if is_own(opened):
            plain.shutdown(socket.SHUT_RDWR)
    except OSError as error:
        if error.errno is None:  # A signal handler has raised it.
            raise


def _pool_key(origin: str) -> tuple[str, int]:
    """A socket of gevent works only in the native thread of its hub. A thread that has started before the patch has its own."""
    gevent = _gevent("socket")
    return origin, id(gevent.get_hub()) if gevent else 0


def _close_idle(pool: _Pool, url: str | None = None) -> None:
    for (origin, _), connections in tuple(pool.items()):
        with suppress(IndexError):  # One at a time, because other threads take them, too.
            while url is None or f"{url}/".startswith(f"{origin}/"):
                _close(connections.pop()[0])


def _close(connection: http.client.HTTPConnection) -> None:
    if connection.sock is not None:
        is_own(connection.sock)
    connection.close()


class _Lookup:
    """Finds the addresses of a host in a thread, because `getaddrinfo` has no timeout."""

    def __init__(self, host: str) -> None:
        self.addresses: list[str] = []
        self._is_done = False
        self._waiting: list[_Latch] = []
        work = partial(self._run, host)
        #: The thread lets go of its function when it has run its last instruction.
        self._work = ref(work)
        if ":" in host or host.replace(".", "").isdecimal():  # An address, which may have a scope.
            self.addresses = [host]
            self._is_done = True
            return
        try:
            _start_thread(work, None)
        except NoThread:
            self._run(host)

    def _run(self, host: str) -> None:
        with suppress(OSError, UnicodeError), delaying_forks(NETWORK_SECONDS):
            self.addresses = [str(found[4][0]) for found in socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)]
        self._is_done = True
        for woken in self._waiting:
            woken.set()

    def wait(self, timeout_seconds: float, scope: Ending) -> bool:
        """Return whether the look-up has ended before the timeout and the scope."""
        self._waiting.append(woken := _Latch())
        if not self._is_done:
            try:
                scope.add(woken.set)
                run(woken.wait(timeout_seconds))
            finally:
                scope.discard(woken.set)
        # uWSGI forks without the hooks of Python. If a thread waits for the interpreter then, the child hangs.
        until = monotonic_seconds() + _THREAD_END_SECONDS
        while self._is_done and self._work() and monotonic_seconds() < until:
            sleep(0.001)
        return self._is_done


def _is_usable(connection: http.client.HTTPConnection) -> bool:
    """Return False if an idle connection was closed by the program, or by the node, for example because it was restarted."""
    return connection.sock is not None and is_own(connection.sock) and not is_readable(connection.sock, 0.0)


#: A timer of another library, such as gevent, can end a timeout this much too early.
_EARLY_SECONDS = 0.002
#: Clocks and timers can have steps of 16 ms. So the words of a socket's own timeout count for a longer time.
_COARSE_SECONDS = 0.05
_SOCKET_TIMEOUT = re.compile(r"(.*The (read|write|handshake) operation )?timed out")


def _is_network_error(error: BaseException, expires_at: float) -> bool:
    """Return whether a connection has failed with this error, whose timeout was over at `expires_at`.

    Any other exception belongs to the program and must reach it. Celery, for example, raises one in a signal handler when the
    time limit of a task is over.
    """
    if isinstance(error, OSError) and error.errno is None and not isinstance(error, ssl.SSLError | http.client.HTTPException):
        # Errors of the operating system have a number. A timeout of a socket has none, and always the same class.
        early_seconds = _COARSE_SECONDS if _SOCKET_TIMEOUT.fullmatch(str(error)) else _EARLY_SECONDS
        return type(error) is TimeoutError and monotonic_seconds() >= expires_at - early_seconds
    return isinstance(error, OSError | http.client.HTTPException)


class _Response(http.client.HTTPResponse):
    """The short timeouts of `_patiently` are only for the first byte. Within the headers, one would lose what was read."""

    #: The finalizer reads it, even if a signal has interrupted the constructor.
    fp: Any = None

    def __init__(self, sock: socket.socket, *arguments: Any, **options: Any) -> None:
        super().__init__(sock, *arguments, **options)
        self._socket = sock

    def begin(self) -> None:
        if (self._socket.gettimeout() or inf) < _HEADERS_SECONDS:
            self.fp.peek(1)
            self._socket.settimeout(_HEADERS_SECONDS)
        super().begin()


class _LastingResponse(_Response):
    def __init__(self, sock: socket.socket, *arguments: Any, **options: Any) -> None:
        super().__init__(sock, *arguments, **options)
        self.fp = io.BufferedReader(CheckedReader(self.fp.detach(), sock))


class _ResponseStream:
    """See `hraft.client.drivers.interface.ResponseStream`."""

    status: int
    headers: Mapping[str, str]

    def __init__(self, driver: BlockingDriver, pool_key: tuple[str, int], connection: http.client.HTTPConnection) -> None:
        self.pool_key = pool_key
        self.connection = connection
        self._driver = driver
        self._socket = connection.sock
        self._response: http.client.HTTPResponse | None = None
        #: False from `read` at the end of the body, and True from `close`. The first one says whether the stream is cut off.
        self._ends: list[bool] = []
        self._is_in_use = False

    def send(
        self,
        method: str,
        target: str,
        headers: Mapping[str, str],
        body: bytes | None,
        timeout_seconds: float,
        patience: Patience | None,
    ) -> None:
        """Send the request, and wait for the headers of the response."""
        with self._errors(response_timeout, timeout_seconds, NotSent):  # A node ignores a request without its end.
            if self._socket.gettimeout() != timeout_seconds:
                self._socket.settimeout(timeout_seconds)
            # http.client would send the body by itself, which costs both ends another system call.
            pieces: list[bytes] = []
            self.connection.send = pieces.append  # type: ignore[method-assign, assignment]
            self.connection.request(method, target, body, dict(headers))
            del self.connection.send
            try:
                self._socket.sendall(b"".join(pieces))
            except (ssl.SSLError, ConnectionError):
                self._socket.recv(1)  # Raises the reason if the node has sent one, for example that it requires a certificate.
                raise
        with self._errors(lambda _: response_timeout(timeout_seconds), inf):
            self._response = _patiently(self._socket, self.connection.getresponse, patience, ResponseLost)
        self.status = self._response.status
        self.headers = {name.lower(): value for name, value in self._response.headers.raw_items()}

    async def read(self, timeout_seconds: float) -> bytes:
        assert self._response is not None
        if self._ends and not self._ends[0]:
            return b""
        with self._errors("no data for {:.3g} s".format, timeout_seconds):
            # With "Connection: close", newer Pythons close the socket together with the last byte (cpython#113199).
            # And setting the timeout is a system call, and a change of threads.
            if not self._response.isclosed() and self._socket.gettimeout() != timeout_seconds:
                self._socket.settimeout(timeout_seconds)
            data = self._response.read1(_PIECE_BYTES)
            missing_bytes = self._response.length  # None without a Content-Length.
            if missing_bytes and not data:
                raise http.client.IncompleteRead(b"", missing_bytes)
        if not data or missing_bytes == 0:
            self._ends.append(False)
            if self._ends[0]:
                raise ResponseLost(INCOMPLETE)
            self._response.close()
            self._driver.finished(self)
        return data

    def close(self) -> None:
        self._ends.append(True)
        if self._ends[0] and self._driver.process_id == os.getpid():
            _shut_down(self._socket)
            if not self._is_in_use and self._driver.forget(self):
                if self._response is not None:
                    self._response.close()
                self.connection.close()

    @contextmanager
    def _errors(
        self, describe_timeout: Callable[[float], str], timeout_seconds: float, kind: type[NoResponse] = ResponseLost
    ) -> Iterator[None]:
        """Close the connection after an exception, and raise those of the network as this kind of NoResponse."""
        expires_at = monotonic_seconds() + timeout_seconds
        try:
            self._is_in_use = True
            if self._ends:
                raise kind(ENDED)
            yield
            self._is_in_use = False
            if self._ends:
                self.close()
        except BaseException as error:
            self._is_in_use = False
            self.close()
            cause = error.__context__ if isinstance(error, http.client.IncompleteRead) else None
            if isinstance(cause, ValueError) and "invalid literal for int()" not in str(cause):
                raise cause from None  # http.client takes any ValueError for a malformed chunk, also one of the program.
            if not _is_network_error(error, expires_at):
                raise
            if isinstance(error, TimeoutError):
                raise kind(describe_timeout(timeout_seconds), has_timed_out=True) from error
            if isinstance(error, http.client.IncompleteRead):
                raise kind(INCOMPLETE) from error
            if isinstance(error, http.client.RemoteDisconnected):
                raise kind(CLOSED_BY_NODE) from error
            if isinstance(error, http.client.HTTPException):
                raise kind(NOT_HTTP) from error
            raise (NotSent if is_refused_by_tls(error) else kind)(reason_of(error)) from error


class _Latch:
    """See `hraft.client.drivers.interface.Latch`. Unlike an Event, it has no lock that a forked child could find held."""

    def __init__(self) -> None:
        self._is_set = False
        self._waiting: list[threading.Lock] = []

    def is_set(self) -> bool:
        return self._is_set

    def set(self) -> None:
        self._is_set = True
        for waiting in self._waiting.copy():
            try:
                waiting.release()
            except RuntimeError as error:  # Another thread has released the lock.
                reraise_unless(error, "release")

    async def wait(self, timeout_seconds: float) -> None:
        waiting = threading.Lock()
        waiting.acquire()
        self._waiting.append(waiting)
        try:
            if not self._is_set and timeout_seconds > 0:
                waiting.acquire(timeout=min(timeout_seconds, LONGEST_WAIT_SECONDS))
        finally:
            self._waiting.remove(waiting)
