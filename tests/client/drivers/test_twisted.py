"""The connections and requests of the Twisted driver, which a joining node uses, too."""

import gzip
from types import SimpleNamespace
from unittest.mock import patch

import pytest
from treq.client import HTTPClient
from twisted.internet.defer import CancelledError, Deferred, gatherResults
from twisted.internet.testing import MemoryReactorClock, StringTransport
from twisted.logger import capturedLogs
from twisted.web.client import Agent

from hraft.client.drivers.interface import IDLE_SECONDS, HttpRequest
from hraft.client.drivers.tls import LABELS
from hraft.client.drivers.twisted import EndpointFactory, TwistedDriver, pooled_http_client
from hraft.client.isolation import tls_files
from hraft.net.certificates import CertificateFiles

NO_FILES = CertificateFiles(None, None, None, LABELS)


@pytest.mark.parametrize("scheme", ["http", "https"])
def test_twisted_does_not_log_each_connection_attempt(scheme):
    reactor = MemoryReactorClock()
    EndpointFactory(reactor, NO_FILES).http_client(None).get(f"{scheme}://127.0.0.1/")
    [(_, _, factory, _, _)] = reactor.tcpClients
    with capturedLogs() as events:
        factory.doStart()
        factory.doStop()
    assert [] == events


def test_a_cancellation_while_connections_close_stays_a_cancellation():
    """The commands turn CancelledError into the exit code of a signal, and any other error into a traceback."""
    connection_closed, failures = Deferred(), []
    pool = SimpleNamespace(closeCachedConnections=lambda: gatherResults([connection_closed]))
    closing = Deferred.fromCoroutine(TwistedDriver(MemoryReactorClock(), None, pool).close())
    closing.addErrback(failures.append).cancel()
    assert [CancelledError] == [failure.type for failure in failures]
    connection_closed.callback(None)


class Exchange:
    """A GET request on a connection in memory. `pieces` collects the results of reading the response body."""

    def __init__(self, path="/", client_class=None):
        reactor = MemoryReactorClock()
        http_client, pool = pooled_http_client(reactor, tls_files("", None, None, None))
        if client_class is not None:
            http_client = client_class(Agent.usingEndpointFactory(reactor, EndpointFactory(reactor, NO_FILES)))
            pool = None
        self.pieces = []
        Deferred.fromCoroutine(self._read(TwistedDriver(reactor, http_client, pool), f"http://127.0.0.1:11000{path}"))
        [(_, _, factory, _, _)] = reactor.tcpClients
        self.reactor = reactor
        self.transport = StringTransport()
        self.protocol = factory.buildProtocol(None)
        self.protocol.makeConnection(self.transport)

    async def _read(self, driver, url):
        stream = await driver.send(HttpRequest("GET", url, {}, None, 1.0))
        while piece := await stream.read(1.0):
            self.pieces.append(piece)
        self.pieces.append(b"")


def test_the_last_piece_and_the_end_of_a_body_take_one_wait():
    exchange = Exchange()
    exchange.protocol.dataReceived(b"HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\nab")
    assert [b"ab"] == exchange.pieces
    with patch.object(exchange.reactor, "callLater", wraps=exchange.reactor.callLater) as call_later:
        exchange.protocol.dataReceived(b"cd")
    assert [b"ab", b"cd", b""] == exchange.pieces
    # The only new timer is the pool's, for the idle connection.
    assert [round(IDLE_SECONDS)] == [call.args[0] for call in call_later.call_args_list]


def test_a_compressed_body_is_read_to_its_end():
    body = gzip.compress(b"x" * 100)
    exchange = Exchange()
    exchange.protocol.dataReceived(b"HTTP/1.1 200 OK\r\nContent-Encoding: gzip\r\nContent-Length: %d\r\n\r\n" % len(body))
    exchange.protocol.dataReceived(body)
    assert [b"x" * 100, b""] == exchange.pieces


def test_the_path_and_the_query_are_sent_unchanged():
    exchange = Exchange("/v1/kv/a//%2E%2E/%FF?prefix&end=%2B")
    assert exchange.transport.value().startswith(b"GET /v1/kv/a//%2E%2E/%FF?prefix&end=%2B HTTP/1.1\r\n")


def test_a_subclass_of_the_http_client_can_change_the_url():
    class Tenant(HTTPClient):
        def request(self, method, url, **options):
            return super().request(method, url.replace(port=11001), params={"tenant": "a"}, **options)

    sent = Exchange("/v1/kv/a", Tenant).transport.value()
    assert sent.startswith(b"GET /v1/kv/a?tenant=a HTTP/1.1\r\n")
    assert b"Host: 127.0.0.1:11001\r\n" in sent
