"""In each phase of a connection, a call raises only a documented error, or an exception of the program's own signal handler.

The client uses a real node. One chosen request is sent to a host name instead, where it stalls in the chosen phase.
"""

import asyncio
import errno
import os
import signal
import socket
import ssl
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from importlib import import_module

import pytest
import pytest_twisted
from msgspec.structs import replace
from twisted.internet import defer, reactor, tcp
from twisted.internet.task import deferLater

from hraft import AsyncioClient, BlockingClient, Closed, LockLost, LockTimeout, OutcomeUnknown, TwistedClient
from hraft.client.calls import ScopedCalls
from hraft.client.drivers import blocking, network_errors
from hraft.client.drivers.interface import OWN_CONNECTION, HttpRequest, NoResponse, NotSent, ResponseLost
from hraft.client.drivers.uwsgi import forbidding_threads
from hraft.client.recipes import acquisition
from hraft.client.recipes.lease_keeper import LeaseKeeper
from tests.support import certificates
from tests.support.processes import PATIENCE_SECONDS
from tests.support.requirements import needs_posix, require

HOST = "stalled.test"
HEADERS = b"HTTP/1.1 200 OK\r\nContent-Type: application/x-ndjson\r\nX-Hraft-Revision: 1\r\nTransfer-Encoding: chunked\r\n\r\n"
BEFORE_SENDING = ["lookup", "connect", "handshake"]
pytestmark = [pytest.mark.slow, pytest.mark.not_in_production(reason="the proxy of these tests has its own host name and TLS")]
PHASES = pytest.mark.parametrize("phase", [*BEFORE_SENDING, "headers", "body", "plain headers", "plain body"])
KINDS = pytest.mark.parametrize("kind", ["asyncio", "blocking", "twisted"])


class Stall:
    """A resolver and a server that leave one request waiting in `phase`. `reached` is set when the request is in that phase."""

    def __init__(self, phase, stack, monkeypatch):
        self.phase = phase.removeprefix("plain ")
        self.reached = threading.Event()
        #: Set when the driver has given the request up. `errors` then has the exceptions that the driver has raised.
        self.left = threading.Event()
        self.errors = []
        self._stack, self._monkeypatch = stack, monkeypatch
        self._is_plain = self.phase != phase
        self._listener = stack.enter_context(socket.create_server(("127.0.0.1", 0), backlog=0))
        self.url = f"{'http' if self._is_plain else 'https'}://{HOST}:{self._listener.getsockname()[1]}/"
        self._certificate = certificates.node(HOST)
        stack.callback(self.left.set)
        self._resolve_the_host()
        if self.phase == "connect":
            self._fill_the_backlog()
        elif self.phase != "lookup":
            threading.Thread(target=self._serve, daemon=True).start()

    def _resolve_the_host(self):
        def getaddrinfo(host, *arguments, **options):
            if host == HOST and self.phase == "lookup":
                self.reached.set()
                self.left.wait(2 * PATIENCE_SECONDS)
            return resolve("127.0.0.1" if host == HOST else host, *arguments, **options)

        resolve = socket.getaddrinfo
        self._monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
        self._monkeypatch.setattr(reactor.nameResolver, "_getaddrinfo", getaddrinfo)

    def _fill_the_backlog(self):
        """Make the kernel ignore further attempts to connect, and report the next attempt."""

        def reporting(connect):
            def report(opened, target):
                if target == address:
                    self.reached.set()
                return connect(opened, target)

            return report

        address = self._listener.getsockname()
        self._stack.enter_context(socket.create_connection(address))
        for name in ("connect", "connect_ex"):
            self._monkeypatch.setattr(socket.socket, name, reporting(getattr(socket.socket, name)))

    def _serve(self):
        with ExitStack() as stack, suppress(OSError):
            connection = stack.enter_context(self._listener.accept()[0])
            if self.phase != "handshake" and not self._is_plain:
                context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
                context.load_cert_chain(self._certificate.certificate, self._certificate.key)
                connection = stack.enter_context(context.wrap_socket(connection, server_side=True))
            connection.recv(65536)
            if self.phase == "headers":
                connection.sendall(b"HTTP/1.1 200 OK\r\nContent-")
            if self.phase == "body":
                connection.sendall(HEADERS)
            else:
                self.reached.set()
            self.left.wait(2 * PATIENCE_SECONDS)

    def divert(self, driver, is_chosen):
        """Stall the first request for which `is_chosen(method, url, headers)` is true. No timeout ends that request early."""

        async def send(request):
            if not is_chosen(request.method, request.url, request.headers) or not unused.acquire(blocking=False):
                return await send_really(request)
            stalling = replace(request, url=self.url, timeout_seconds=PATIENCE_SECONDS, patience=lambda: 0, is_urgent=False)
            stream = await recording(send_really(stalling))
            read_really = stream.read

            async def read(timeout_seconds):
                self.reached.set()
                return await recording(read_really(PATIENCE_SECONDS))

            stream.read = read
            return stream

        async def recording(step):
            try:
                return await step
            except BaseException as error:
                self.errors.append(error)
                self.left.set()
                raise

        unused, send_really = threading.Lock(), driver.send
        self._monkeypatch.setattr(import_module(type(driver).__module__), "CONNECT_TIMEOUT_SECONDS", PATIENCE_SECONDS)
        driver.send = send

    async def wait(self, driver):
        assert await driver.in_thread(lambda: self.reached.wait(PATIENCE_SECONDS))

    def end_with(self, driver, end):
        """Await `end()` in a task of the program when the request has stalled. Return a latch that is set afterwards."""

        async def task():
            await self.wait(driver)
            await end()
            done.set()

        done = driver.latch()
        driver.start_callback(task)
        return done

    async def check(self, driver, done):
        """Check that the request was interrupted in its phase, and did not merely time out."""
        await done.wait(PATIENCE_SECONDS)
        assert done.is_set()
        assert await driver.in_thread(lambda: self.left.wait(PATIENCE_SECONDS))
        [error] = self.errors
        assert isinstance(error, NoResponse | asyncio.CancelledError | defer.CancelledError)
        assert not getattr(error, "has_timed_out", False)
        if isinstance(error, NoResponse):
            assert (NotSent if self.phase in BEFORE_SENDING else ResponseLost) is type(error)


@pytest.fixture
def stall(phase, monkeypatch):
    require("posix", os.name == "posix" or phase != "connect", "it fills a backlog, and watches the calls of `socket.connect`")
    with ExitStack() as stack:
        yield Stall(phase, stack, monkeypatch)


@pytest.fixture
def can_wake_the_driver(kind, phase):
    """Under Wine, `shutdown` does not wake a thread that waits on the socket. The thread continues at the socket's timeout."""
    waits_on_socket = kind == "blocking" and phase != "lookup"
    require("posix", os.name == "posix" or not waits_on_socket, "it wakes a thread by shutting its socket down")


async def with_client(kind, program):
    """Run `program` with the asynchronous interface of a client of this kind."""

    async def run(client):
        async with client:
            await program(client, client._scope.driver)

    options = {"cacert": certificates.ca()}
    if kind == "twisted":
        await run(TwistedClient(**options))
        # An aborted TLS connection stays open until the thread of the stalled server has closed it, too.
        while any(isinstance(each, tcp.Client) for each in reactor.getReaders()):
            await deferLater(reactor, 0.001)
        # The thread of a stalled lookup still passes its result to the reactor. On asyncio, that takes two iterations.
        while reactor.getThreadPool().working:
            await deferLater(reactor, 0.001)
        for _ in range(3):
            await deferLater(reactor, 0)
        return
    with ThreadPoolExecutor(1) as thread:  # The thread of the test has Twisted's reactor.
        if kind == "asyncio":
            thread.submit(asyncio.run, run(AsyncioClient(**options))).result()
        else:
            thread.submit(blocking.run, run(BlockingClient(**options)._wrapped)).result()


def is_read(method, url, headers):
    return method == "GET" and "/v1/kv/a" in url


def is_write(method, url, headers):
    return method == "PUT"


def is_watch(method, url, headers):
    return OWN_CONNECTION in headers.items()


def is_grant(method, url, headers):
    return url.endswith("/v1/leases")


def is_join(method, url, headers):
    return "/v1/txn" in url


def is_renewal(method, url, headers):
    return "keepalive" in url


@PHASES
@KINDS
@pytest.mark.parametrize("is_chosen", [is_read, is_write])
@pytest.mark.usefixtures("can_wake_the_driver")
@pytest_twisted.ensureDeferred
async def test_close_ends_a_call(hraft_node, kind, stall, is_chosen):
    async def program(client, driver):
        stall.divert(driver, is_chosen)
        done = stall.end_with(driver, client.close)
        may_be_executed = is_chosen is is_write and stall.phase not in BEFORE_SENDING
        with pytest.raises(OutcomeUnknown if may_be_executed else Closed):
            await (client.put("a", "1") if is_chosen is is_write else client.get("a"))
        await stall.check(driver, done)

    await with_client(kind, program)


@PHASES
@KINDS
@pytest.mark.parametrize(
    ("has_ticket", "is_chosen", "end", "error"),
    [
        # Without a ticket, the client gets its lease first, and then joins the queue.
        (False, is_grant, "close", Closed),
        (False, is_grant, "release", LockLost),
        (False, is_join, "lose", LockLost),
        (True, is_join, "close", Closed),
        (True, is_join, "release", LockLost),
        (True, is_watch, "close", Closed),
        (True, is_watch, "release", LockLost),
        (True, is_watch, "lose", LockLost),
        (True, is_watch, "timeout", LockTimeout),
    ],
)
@pytest.mark.usefixtures("can_wake_the_driver")
@pytest_twisted.ensureDeferred
async def test_each_end_of_a_wait_for_a_lock(hraft_node, kind, stall, has_ticket, is_chosen, end, error, monkeypatch):
    async def program(client, driver):
        async def lose():
            lock._contender.acquisition.lease.lose()

        async def expire():
            expired.set()

        async def time_out(waiting, timeout_at):
            await waiting.pause(3600, expired)
            await time_out_really(waiting, driver.seconds())

        expired, time_out_really = driver.latch(), acquisition._time_out
        monkeypatch.setattr(acquisition, "_time_out", time_out)
        monkeypatch.setattr(ScopedCalls, "has_sessions", has_ticket)
        await client.lock("a", ttl_seconds=3600).acquire()
        lock = client.lock("a", ttl_seconds=3600)
        stall.divert(driver, is_chosen)
        done = stall.end_with(driver, {"close": client.close, "release": lock.release, "lose": lose, "timeout": expire}[end])
        with pytest.raises(error):
            await lock.acquire(3600)
        await stall.check(driver, done)

    await with_client(kind, program)


@PHASES
@KINDS
@pytest.mark.parametrize("end", ["close", "release", "lose"])
@pytest.mark.usefixtures("can_wake_the_driver")
@pytest_twisted.ensureDeferred
async def test_a_renewal_in_the_background_ends_with_its_lock(hraft_node, kind, stall, end, monkeypatch):
    async def program(client, driver):
        async def lose():
            lock._contender.lease.lose()

        lock = client.lock("a", ttl_seconds=3600)
        stall.divert(driver, is_renewal)
        await lock.acquire()
        done = stall.end_with(driver, {"close": client.close, "release": lock.release, "lose": lose}[end])
        await stall.check(driver, done)

    monkeypatch.setattr(LeaseKeeper, "_seconds_until_renewal", 0.0)
    await with_client(kind, program)


@PHASES
@KINDS
@pytest.mark.parametrize("closed", ["client", "watch"])
@pytest.mark.usefixtures("can_wake_the_driver")
@pytest_twisted.ensureDeferred
async def test_close_ends_a_watch(hraft_node, kind, stall, closed):
    async def program(client, driver):
        async def close_watch():
            watch.close()

        watch = client.watch("a")
        stall.divert(driver, is_watch)
        done = stall.end_with(driver, client.close if closed == "client" else close_watch)
        assert [] == [event async for event in watch]
        await stall.check(driver, done)

    await with_client(kind, program)


@PHASES
@KINDS
@pytest.mark.parametrize("headers", [{}, dict([OWN_CONNECTION])], ids=["call", "watch"])
@pytest_twisted.ensureDeferred
async def test_a_driver_reports_a_timeout_with_its_own_error(kind, stall, headers):
    async def program(client, driver):
        with pytest.raises(NotSent if stall.phase in BEFORE_SENDING else NoResponse) as caught:
            stream = await driver.send(
                HttpRequest("GET", stall.url, headers, None, PATIENCE_SECONDS if stall.phase == "body" else 0.05)
            )
            with closing(stream):
                await stream.read(0.01)
        stall.left.set()
        assert caught.value.has_timed_out

    await with_client(kind, program)


@pytest.mark.parametrize("phase", ["handshake"])
@pytest_twisted.ensureDeferred
async def test_an_aborted_handshake_does_not_change_the_offered_curves(hraft_node, stall, monkeypatch):
    async def program(client, driver):
        stall.divert(driver, is_read)
        stall.end_with(driver, client.close)
        with pytest.raises(Closed):
            await client.get("a")
        assert driver._files._has_one_curve

    monkeypatch.setattr("hraft.client.drivers.tls._HAS_SLOW_DEFAULT_CURVE", True)
    await with_client("blocking", program)


@needs_posix
@PHASES
@pytest.mark.parametrize(
    ("kind", "closes"),
    [(TimeoutError, False), (TimeoutError, True), (ConnectionError, True), (ValueError, False), (KeyboardInterrupt, False)],
)
def test_the_exception_of_a_signal_handler_reaches_the_program(hraft_node, may_block, stall, kind, closes):
    with BlockingClient(cacert=certificates.ca()) as client:
        interrupt_a_read(client, stall, kind("the program's own"), closes)


@needs_posix
@pytest.mark.parametrize("phase", ["lookup"])
def test_the_exception_of_a_signal_handler_ends_a_lookup_that_has_no_thread(hraft_node, may_block, stall):
    with BlockingClient(cacert=certificates.ca()) as client, forbidding_threads(True):
        interrupt_a_read(client, stall, TimeoutError("the program's own"))


@needs_posix
@PHASES
def test_a_timeout_error_of_a_signal_handler_reaches_the_program_when_a_socket_timeout_is_due(
    hraft_node, may_block, stall, monkeypatch
):
    """A response that arrives in small pieces can take longer than the socket timeout."""

    def seconds():
        return real_seconds() + (2 * PATIENCE_SECONDS if raised.__traceback__ else 0)

    raised, real_seconds = TimeoutError("the program's own"), blocking.monotonic_seconds
    monkeypatch.setattr(blocking, "monotonic_seconds", seconds)
    monkeypatch.setattr(network_errors, "monotonic_seconds", seconds)
    with BlockingClient(cacert=certificates.ca()) as client:
        interrupt_a_read(client, stall, raised)


@pytest.mark.parametrize("phase", ["headers", "plain headers"])
@pytest.mark.parametrize("kind", [ConnectionError, BrokenPipeError, TimeoutError])
def test_the_exception_of_a_signal_handler_reaches_the_program_while_a_request_is_sent(may_block, stall, monkeypatch, kind):
    """The driver must not read from the socket afterwards. That read would block, or replace the exception."""

    def sendall(*_):
        raise raised

    def recv(*_):
        raise ConnectionResetError(errno.ECONNRESET, "reset")

    def connect(*arguments):
        connection = connect_really(*arguments)
        connection.sock.__class__ = type("Socket", (type(connection.sock),), {"__slots__": (), "sendall": sendall, "recv": recv})
        return connection

    raised, connect_really = kind("the program's own"), blocking.BlockingDriver._connect
    monkeypatch.setattr(blocking.BlockingDriver, "_connect", connect)
    monkeypatch.setattr(blocking, "CONNECT_TIMEOUT_SECONDS", PATIENCE_SECONDS)
    with BlockingClient(stall.url, cacert=certificates.ca()) as client, pytest.raises(kind) as caught:
        blocking.run(client._wrapped._scope.driver.send(HttpRequest("GET", stall.url, {}, None, PATIENCE_SECONDS)))
    assert raised is caught.value


def interrupt_a_read(client, stall, raised, closes=False):
    """Check that a stalled read raises the exception `raised` of a signal handler, which may close the client first."""

    def handle(*_):
        if not handled.is_set():
            handled.set()
            if closes:
                client.close()
            raise raised

    def send_signals():
        # A signal that arrives just before a blocking system call does not interrupt that call, so the signal is repeated.
        while stall.reached.wait(PATIENCE_SECONDS) and not handled.is_set():
            signal.pthread_kill(threading.main_thread().ident, signal.SIGUSR1)
            handled.wait(0.05)

    handled, sender = threading.Event(), threading.Thread(target=send_signals)
    stall.divert(client._wrapped._scope.driver, is_read)
    previous = signal.signal(signal.SIGUSR1, handle)
    sender.start()
    try:
        with pytest.raises(type(raised)) as caught:
            client.get("a")
    finally:
        sender.join()
        signal.signal(signal.SIGUSR1, previous)
    assert raised is caught.value
