"""`AsyncioDriver`: the I/O of `AsyncioClient`, with aiohttp."""

from __future__ import annotations

import asyncio
import random
import sys
import time
from collections import deque
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Mapping
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from contextvars import ContextVar
from functools import partial
from typing import Any, TypeAlias, TypeVar
from weakref import WeakKeyDictionary

import aiohttp
from yarl import URL

from hraft.client.drivers.disk import RealDisk
from hraft.client.drivers.interface import (
    CLOSED_BY_NODE,
    CONNECT_TIMEOUT,
    CONNECT_TIMEOUT_SECONDS,
    ENDED,
    ENDLESS,
    IDLE_SECONDS,
    INCOMPLETE,
    NOT_HTTP,
    OWN_CONNECTION,
    BackgroundTask,
    Disk,
    Ending,
    NoResponse,
    NotSent,
    Patience,
    ResponseLost,
    ResponseStream,
    is_refused_by_tls,
    monotonic_seconds,
    reason_of,
    response_timeout,
)
from hraft.client.drivers.tls import TlsFiles

# Before Python 3.12, asyncio.wait_for loses a cancellation that arrives together with the result.
if sys.version_info >= (3, 11):
    timeout: Callable[[float | None], AbstractAsyncContextManager[Any]] = asyncio.timeout

    def _corrected_timeout(seconds: float | None) -> AbstractAsyncContextManager[Any]:
        """Work around cpython#102780: in a task that was cancelled earlier, timeouts raise CancelledError, also aiohttp's."""
        task = asyncio.current_task()
        return _timeout_after_cancellation(task, seconds) if task and task.cancelling() else asyncio.timeout(seconds)

    @asynccontextmanager
    async def _timeout_after_cancellation(task: asyncio.Task[object], seconds: float | None) -> AsyncIterator[Any]:
        # One that has not reached the task yet is no earlier one. These releases of Python have no public name for that.
        cancellations_count = task.cancelling() - getattr(task, "_must_cancel", False)
        try:
            async with asyncio.timeout(seconds) as timer:
                yield timer
        except asyncio.CancelledError as error:
            if 0 < task.cancelling() <= cancellations_count:
                raise TimeoutError from error
            raise

    if sys.version_info < (3, 11, 3):  # Debian 12 has 3.11.2.
        timeout = _corrected_timeout
else:
    from async_timeout import timeout  # aiohttp depends on it.


T = TypeVar("T")
_Sessions: TypeAlias = "AsyncGenerator[aiohttp.ClientSession, None]"
#: asyncio reads into a new buffer of 256 KiB. From 128 KiB on, glibc maps and unmaps memory for it, which costs three system
#: calls and a page fault for each response.
_READ_BYTES = 64 * 1024
#: An event loop that is ending cancels all tasks, and must not get a new one.
_RESTART_SECONDS = 0.1
#: aiohttp's timeout for a connection includes the look-up and the TLS handshake.
_NO_TIMEOUT, _CONNECT_TIMEOUT = (aiohttp.ClientTimeout(total=None, connect=each) for each in (None, CONNECT_TIMEOUT_SECONDS))
#: Whether the present request of a task was stopped before it had a connection.
_was_connecting: ContextVar[bool] = ContextVar("hraft was connecting")
#: The callbacks of programs that are running. They can outlive their client.
_callbacks: set[asyncio.Task[None]] = set()


class AsyncioDriver:
    """The I/O of the client with asyncio and aiohttp. Each event loop that uses it has its own connections."""

    is_blocking = False
    disk: Disk = RealDisk()

    def __init__(self, files: TlsFiles) -> None:
        files.check()
        self._files = files
        self._chance = random.Random()
        #: The HTTP session of each event loop, as yielded by the generator that closes it.
        self._sessions: dict[asyncio.AbstractEventLoop, tuple[aiohttp.ClientSession, _Sessions]] = {}
        self._tasks: set[asyncio.Task[None]] = set()
        #: The tasks that wait for their delay, and the event loop of each. The next loop takes over those of a closed one.
        self._delayed: dict[BackgroundTask, asyncio.AbstractEventLoop] = {}
        #: The responses that wait for data. Closing their session would not end that.
        self._reading: set[_ResponseStream] = set()

    seconds = staticmethod(monotonic_seconds)
    wall_seconds = staticmethod(time.time)

    def random(self) -> float:
        return self._chance.random()

    def latch(self) -> _Latch:
        return _Latch()

    def start(self, task: BackgroundTask, delay_seconds: float = 0.0) -> None:
        if delay_seconds:
            loop = self._delayed[task] = asyncio.get_running_loop()
            loop.call_later(delay_seconds, self._start_delayed, task)
        else:
            _start_task(task, self._tasks, partial(self.start, task, _RESTART_SECONDS))

    def _start_delayed(self, task: BackgroundTask) -> None:
        if self._delayed.pop(task, None):
            self.start(task)

    def start_callback(self, task: BackgroundTask) -> None:
        _start_task(task, _callbacks, partial(self.start, partial(self._start_callback_again, task), _RESTART_SECONDS))

    async def _start_callback_again(self, task: BackgroundTask) -> None:
        self.start_callback(task)

    def call_from_finalizer(self, function: Callable[[], object]) -> None:
        function()  # Latches and responses turn to their event loops by themselves.

    def shielded(self, work: Callable[[], object], timeout_seconds: float) -> None:
        work()

    async def in_thread(self, work: Callable[[], T]) -> T:
        return await asyncio.shield(asyncio.get_running_loop().run_in_executor(None, work))

    async def let_others_run(self) -> None:
        _loop_of_task()
        await asyncio.sleep(0)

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
        loop = _loop_of_task()
        session = self._sessions[loop][0] if loop in self._sessions else await self._new_session(loop)
        context = self._files.context() if url.startswith("https:") else None
        if body == b"":  # aiohttp would start a task to write it.
            body, headers = None, {**headers, "Content-Length": "0"}
        request = session.request(
            method,
            URL(url, encoded=True),
            headers=headers,
            data=body,
            allow_redirects=False,
            ssl=context or True,
            timeout=_NO_TIMEOUT if patience else _CONNECT_TIMEOUT,
        )
        sender, is_stopped, waited_seconds = asyncio.current_task(loop), False, 0.0
        next_look: asyncio.TimerHandle

        def look(seconds: float) -> None:
            nonlocal next_look, waited_seconds
            if patience and (more_seconds := patience()):
                next_look = loop.call_later(more_seconds, look, seconds + more_seconds)
            else:
                waited_seconds = seconds
                expire()

        def stop() -> None:
            with suppress(RuntimeError):  # The loop is closed.
                loop.call_soon_threadsafe(expire)

        def expire() -> None:
            nonlocal is_stopped
            if sender is None or is_stopped:
                return
            is_stopped = True
            if sys.version_info >= (3, 11):
                timer.reschedule(0)
            else:  # async_timeout would cancel the task that changes its deadline.
                sender.cancel()

        _was_connecting.set(False)
        next_look = loop.call_later(timeout_seconds, look, timeout_seconds)
        try:
            async with timeout(None) as timer:
                scope.add(stop)
                return _ResponseStream(await request, loop, self._reading)
        except asyncio.CancelledError:
            if is_stopped and sys.version_info < (3, 11):
                raise _stopped(waited_seconds) from None
            # Closing a session cancels its look-ups. Python 3.10 cannot tell that from a cancellation of the task.
            if sys.version_info >= (3, 11) and session.closed and (task := asyncio.current_task()) and not task.cancelling():
                raise ResponseLost(ENDED) from None
            raise
        except aiohttp.ConnectionTimeoutError as error:
            raise NotSent(CONNECT_TIMEOUT, has_timed_out=True) from error
        except asyncio.TimeoutError as error:
            raise _stopped(waited_seconds if is_stopped else timeout_seconds) from error
        except aiohttp.ClientConnectorError as error:
            if not self._files.offers_more_after(error.__cause__, context):
                raise NotSent(reason_of(error.__cause__ or error)) from error
        except aiohttp.ClientResponseError as error:
            raise ResponseLost(NOT_HTTP) from error
        except aiohttp.ClientError as error:
            raise ResponseLost(reason_of(error)) from error
        finally:
            sender = look = None  # type: ignore[assignment]  # It refers to itself.
            next_look.cancel()
            scope.discard(stop)
        return await self.send(method, url, headers, body, max(0.001, next_look.when() - loop.time()), scope, patience)

    def close_idle_connections(self, url: str | None = None) -> None:
        for loop, (session, _) in tuple(self._sessions.items()):
            if isinstance(session.connector, _Connector):
                _call_in(loop, partial(session.connector.close_idle_connections, url))

    async def close(self) -> None:
        loop, tasks = _running_loop(), self._tasks.copy()
        for task in tasks:  # After its first step: a task that is cancelled before that would not run its `finally`.
            with suppress(RuntimeError):  # The loop is closed.
                task.get_loop().call_soon_threadsafe(task.cancel)
        try:
            if own := [task for task in tasks if task.get_loop() is loop]:
                await asyncio.gather(*own, return_exceptions=True)
        finally:
            for other, (_, opened) in tuple(self._sessions.items()):
                if other is loop:
                    await opened.aclose()
                else:
                    _call_in(other, partial(self.start, opened.aclose))

    async def _new_session(self, loop: asyncio.AbstractEventLoop) -> aiohttp.ClientSession:
        """Open the HTTP session of the running event loop."""
        for other, (_, opened) in tuple(self._sessions.items()):
            if other.is_closed():  # Without closing its generators. Now that does not suspend.
                with suppress(StopIteration, RuntimeError):
                    opened.aclose().send(None)
        for task, other in tuple(self._delayed.items()):
            if other.is_closed():
                self._start_delayed(task)
        opened = self._open()
        self._sessions[loop] = await opened.__anext__(), opened
        return self._sessions[loop][0]

    async def _open(self) -> _Sessions:
        """Yield the HTTP session for the running event loop.

        An event loop closes its asynchronous generators before it ends, as in `asyncio.run`. That closes the connections.
        """
        loop = asyncio.get_running_loop()
        session = aiohttp.ClientSession(
            # A cached name may be stale, and clearing the cache breaks the requests that wait for a lookup. They still share it.
            connector=_Connector(limit=0, keepalive_timeout=IDLE_SECONDS, ttl_dns_cache=0),
            cookie_jar=aiohttp.DummyCookieJar(),
            middlewares=(_send_once,),
            request_class=_Request,
        )
        try:
            yield session
        finally:
            del self._sessions[loop]
            await session.close()
            for stream in tuple(self._reading):
                if stream.loop is loop:
                    stream.close()


def _start_task(work: BackgroundTask, tasks: set[asyncio.Task[None]], start_again: Callable[[], None]) -> None:
    """Start a task, and keep it in a set while it runs: an event loop has only weak references to its tasks.

    If the program cancels the task before its first step, `work` cannot notice that, and `start_again` is called.
    """
    has_begun = False

    async def run() -> None:
        nonlocal has_begun
        has_begun = True
        await work()

    def ended(task: asyncio.Task[None]) -> None:
        tasks.discard(task)
        if not has_begun:
            start_again()

    task = asyncio.ensure_future(run())
    tasks.add(task)
    task.add_done_callback(ended)


class _Request(aiohttp.ClientRequest):
    @property
    def connection_key(self) -> Any:
        """With another key, a request finds none of the idle connections."""
        key = super().connection_key
        return key._replace(proxy_headers_hash=0) if self.headers.get(OWN_CONNECTION[0]) == OWN_CONNECTION[1] else key


class _Connector(aiohttp.TCPConnector):
    """Makes connections that read at most `_READ_BYTES` at a time, and can close the idle ones, which aiohttp does not offer."""

    def __init__(self, **options: Any) -> None:
        super().__init__(**options)
        self._idle: WeakKeyDictionary[Any, URL] = WeakKeyDictionary()

    def close_idle_connections(self, url: str | None = None) -> None:
        for protocol, last_url in tuple(self._idle.items()):
            if url is None or last_url.origin() == URL(url, encoded=True).origin():
                del self._idle[protocol]
                if protocol.transport is not None:
                    protocol.transport.abort()  # TLS would wait for the other end.

    async def connect(self, req: aiohttp.ClientRequest, *arguments: Any, **options: Any) -> aiohttp.connector.Connection:
        """Take the newest idle connection. With the oldest, all would stay in use, even if one is enough."""
        if len(self._idle) > 1 and isinstance(idle := getattr(self, "_conns", {}).get(req.connection_key), deque):
            idle.rotate()
        try:
            connection = await super().connect(req, *arguments, **options)
        except asyncio.CancelledError:
            _was_connecting.set(True)
            raise
        self._idle.pop(connection.protocol, None)
        connection.add_callback(partial(self._idle.__setitem__, connection.protocol, req.url))
        if hasattr(connection.transport, "max_size"):  # Only asyncio's own transports have it.
            connection.transport.max_size = _READ_BYTES  # type: ignore[union-attr]
        return connection


def _stopped(waited_seconds: float) -> NoResponse:
    """Return the error of a request that has timed out after so long, or with 0, whose scope has ended."""
    kind = NotSent if _was_connecting.get() else ResponseLost
    if not waited_seconds:
        return kind(ENDED)
    return kind(CONNECT_TIMEOUT if kind is NotSent else response_timeout(waited_seconds), has_timed_out=True)


def _loop_of_task() -> asyncio.AbstractEventLoop:
    """Return the event loop of the running task. Raises RuntimeError outside of a task."""
    try:
        task = asyncio.current_task()
    except RuntimeError:  # There is no running event loop.
        task = None
    if task is None:
        raise RuntimeError(
            "AsyncioClient was used outside of asyncio: use TwistedClient with Twisted, BlockingClient in a script, "
            "and with trio BlockingClient in a thread (trio.to_thread.run_sync)"
        )
    return task.get_loop()


def _running_loop() -> asyncio.AbstractEventLoop | None:
    try:
        return asyncio.get_running_loop()
    except RuntimeError:
        return None


def _call_in(loop: asyncio.AbstractEventLoop, function: Callable[[], object]) -> None:
    """Call a function in its event loop, which may run in another thread."""
    if loop is _running_loop():
        function()
    else:
        with suppress(RuntimeError):  # The loop is closed.
            loop.call_soon_threadsafe(function)


async def _send_once(request: aiohttp.ClientRequest, handler: aiohttp.ClientHandlerType) -> aiohttp.ClientResponse:
    """Prevent aiohttp from repeating a PUT or DELETE without a response, because the node may have executed it."""
    try:
        return await handler(request)
    except aiohttp.ClientConnectorError:
        raise
    except aiohttp.ServerDisconnectedError as error:
        raise ResponseLost(CLOSED_BY_NODE) from error
    except aiohttp.ClientOSError as error:
        raise (NotSent if is_refused_by_tls(error) else ResponseLost)(reason_of(error)) from error


class _ResponseStream:
    """See `hraft.client.drivers.interface.ResponseStream`."""

    def __init__(self, response: aiohttp.ClientResponse, loop: asyncio.AbstractEventLoop, reading: set[_ResponseStream]) -> None:
        self._response = response
        self._reading = reading
        self.loop = loop
        self.status = response.status
        self.headers: Mapping[str, str] = response.headers

    async def read(self, timeout_seconds: float) -> bytes:
        if self.loop is not asyncio.get_running_loop():
            raise ResponseLost("the connection belongs to another event loop")
        content = self._response.content
        try:
            if content.is_eof():  # The whole body has arrived, usually with the headers. A timer would cost more than reading it.
                return content.read_nowait()
            self._reading.add(self)
            async with timeout(timeout_seconds):
                return await content.readany()
        except asyncio.TimeoutError as error:
            raise ResponseLost(f"no data for {timeout_seconds:.3g} s", has_timed_out=True) from error
        except (aiohttp.ClientError, RuntimeError) as error:  # The latter if aiohttp has closed the connection itself.
            # aiohttp raises one global object for all closed responses. Its traceback would grow, and keep each of them.
            raise ResponseLost(INCOMPLETE) from error.with_traceback(None)
        finally:
            self._reading.discard(self)

    def close(self) -> None:
        if not self._response.closed:  # At the end of the body, aiohttp has released the connection.
            _call_in(self.loop, self._response.close)


class _Latch:
    """See `hraft.client.drivers.interface.Latch`. Several event loops can wait for one."""

    def __init__(self) -> None:
        self._is_set = False
        self._waiting: list[asyncio.Future[None]] = []

    def is_set(self) -> bool:
        return self._is_set

    def set(self) -> None:
        self._is_set = True
        running = _running_loop()
        for woken in self._waiting.copy():
            if woken.get_loop() is running:
                _wake(woken)
            else:
                _call_in(woken.get_loop(), partial(_wake, woken))

    async def wait(self, timeout_seconds: float) -> None:
        loop = asyncio.get_running_loop()
        woken = loop.create_future()
        self._waiting.append(woken)
        timer = loop.call_later(timeout_seconds, _wake, woken)
        try:
            if not self._is_set:  # Otherwise another thread may have set it before this was added.
                await woken
        finally:
            timer.cancel()
            self._waiting.remove(woken)


def _wake(woken: asyncio.Future[None]) -> None:
    if not woken.done():
        woken.set_result(None)
