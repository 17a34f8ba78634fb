"""What only concerns TwistedClient: your own treq client, and a clean reactor after `close`."""

import socket
import ssl

import pytest
from pytest_twisted import ensureDeferred
from treq.client import HTTPClient
from treq.testing import StubTreq
from twisted.internet import reactor
from twisted.internet.defer import Deferred
from twisted.internet.task import Clock
from twisted.internet.threads import deferToThread
from twisted.trial.unittest import SynchronousTestCase
from twisted.web.resource import Resource
from twisted.web.server import Request

from hraft import TwistedClient
from hraft.client.drivers.interface import HttpRequest
from hraft.client.errors import Closed, OutcomeUnknown
from tests.support import certificates
from tests.support.fake_cluster import FakeCluster, RequestBody
from tests.support.processes import PATIENCE_SECONDS

#: Larger than the unread data for which a response is paused.
LARGE = "x" * 3_000_000


class Node(Resource):
    """A stub for the requests of the test below."""

    isLeaf = True

    def render_GET(self, request: Request) -> bytes:
        return b'{"key":"a","value":"%s","create_revision":1,"mod_revision":1,"version":1}' % LARGE.encode()

    def render_POST(self, request: Request) -> bytes:
        request.setResponseCode(201)
        return b'{"client":"7"}'

    def render_DELETE(self, request: Request) -> bytes:
        return b"{}"

    def render_PUT(self, request: Request) -> bytes:
        return b'{"key":"a","revision":5,"create_revision":5,"version":%s}' % request.content.read()


class StubTests(SynchronousTestCase):
    """The client with treq.testing.StubTreq, as in docs/reference/api.md#twistedclient."""

    def test_without_a_network(self) -> None:
        """Calls need neither a network nor a running reactor."""
        stub, clock = StubTreq(Node()), Clock()
        client = TwistedClient("http://node:11000", http_client=stub, reactor=clock)
        reading = Deferred.fromCoroutine(client.get("a"))
        stub.flush()
        self.assertEqual(LARGE, self.successResultOf(reading).text)  # type: ignore[union-attr]
        self.assertEqual(3, self.successResultOf(Deferred.fromCoroutine(client.put("a", "3"))).version)
        self.successResultOf(Deferred.fromCoroutine(client.close()))
        self.assertEqual([], clock.getDelayedCalls())

    def test_many_calls_at_once_need_no_clock_and_no_batch(self) -> None:
        stub = StubTreq(Node())
        client = TwistedClient("http://node:11000", http_client=stub, reactor=Clock())
        readings = [Deferred.fromCoroutine(client.get("a")) for _ in range(5)]
        stub.flush()
        self.assertEqual([LARGE] * 5, [self.successResultOf(each).text for each in readings])


@ensureDeferred
async def test_closed_during_calls() -> None:
    """`close` ends the calls in progress at once. A write may have been done."""
    with socket.create_server(("127.0.0.1", 0)) as silent:
        client = TwistedClient(f"http://127.0.0.1:{silent.getsockname()[1]}", idempotent=False)
        reading, writing = (Deferred.fromCoroutine(call) for call in (client.get("a"), client.put("a", "1")))
        accepted = [(await deferToThread(silent.accept))[0] for _ in range(2)]
        for connection in accepted:
            await deferToThread(connection.recv, 1000)
        await client.close()
        for call, kind in ((reading, Closed), (writing, OutcomeUnknown)):
            try:
                await call
            except kind:
                pass
            else:
                raise AssertionError(f"{kind.__name__} was not raised")
        for connection in accepted:
            connection.close()


@pytest.mark.parametrize("ending", ["open watch", "closed watch", "dropped idle connection", "last response"])
@ensureDeferred
async def test_close_leaves_nothing_in_the_reactor_if_the_node_is_slow_to_end_tls(ending):
    """trial fails a test that leaves a socket or a timer. This server responds once, and never sends its TLS close alert."""
    header = {"dropped idle connection": b"Content-Length: 0", "last response": b"Content-Length: 0\r\nConnection: close"}
    files, context = certificates.node("127.0.0.1"), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(files.certificate, files.key)

    def respond():
        connection, _ = server.accept()
        connection.recv(10_000)
        connection.sendall(b"HTTP/1.1 200 OK\r\n%s\r\n\r\n" % header.get(ending, b"Transfer-Encoding: chunked"))
        return connection

    with context.wrap_socket(socket.create_server(("127.0.0.1", 0)), server_side=True) as server:
        server.settimeout(PATIENCE_SECONDS)
        url, before = f"https://127.0.0.1:{server.getsockname()[1]}", {*reactor.getReaders(), *reactor.getDelayedCalls()}
        client = TwistedClient(url, cacert=certificates.ca())
        driver, accepted = client._caller.driver, deferToThread(respond)
        stream = await driver.send(HttpRequest("GET", url, {}, None, PATIENCE_SECONDS))
        with await accepted:
            if ending == "closed watch":
                stream.close()
            driver.close_idle_connections(url)
            await client.close()
            assert set() == {*reactor.getReaders(), *reactor.getDelayedCalls()} - before


def test_a_program_with_a_stub_needs_no_clock_that_advances():
    cluster, opened, changes = FakeCluster(1), Deferred(), []
    client = TwistedClient(cluster.endpoints, Clock(), http_client=HTTPClient(cluster, data_to_body_producer=RequestBody))
    Deferred.fromCoroutine(client.mirror("a", on_change=changes.append).__aenter__())
    cluster.faults.append(lambda received: opened.addCallback(lambda _: cluster.answer(received)))
    writes = [Deferred.fromCoroutine(client.increment("a")) for _ in range(200)]
    opened.callback(None)
    assert list(range(1, 201)) == sorted(write.result for write in writes)
    assert 200 == len(changes)
