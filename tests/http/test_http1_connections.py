"""How connections send their responses, begin before there is an API, and work under TLS."""

import socket as sockets
import sys
from collections.abc import Mapping
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

import pytest
from twisted.internet import tcp
from twisted.internet.error import ConnectionDone
from twisted.internet.protocol import Protocol
from twisted.internet.ssl import CertificateOptions, PrivateCertificate
from twisted.internet.task import Clock
from twisted.internet.testing import StringTransport
from twisted.protocols.tls import TLSMemoryBIOFactory
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from hraft.http.http1 import HttpConnection
from hraft.http.messages import Response
from hraft.http.site import HttpSite
from hraft.kv.commands import Set
from hraft.kv.results import Written
from hraft.net.sockets import UNSENT_BYTES
from tests.support import certificates
from tests.support.requirements import needs
from tests.support.web_doubles import Client, FakeApplied, SiteHarness, get, post


class _Socket(StringTransport, tcp.Connection):
    """Counts the direct sends that bypass the reactor's write buffer. With `is_full`, it accepts no direct send."""

    connected = True
    TLS = False
    dataBuffer = b""
    _tempDataBuffer = ()
    sent_count = 0
    is_full = False
    options: Mapping[tuple[int, int], int] = {}

    def write(self, data: bytes) -> None:
        super().write(data)
        if self.is_full:
            self.producer.pauseProducing()

    def setTcpNoDelay(self, enabled: bool) -> None: ...

    def setsockopt(self, level: int, option: int, value: int) -> None:
        self.options = {**self.options, (level, option): value}

    def getHandle(self) -> _Socket:
        return self

    def send(self, data: bytes) -> int:
        if self.is_full:
            raise BlockingIOError
        self.sent_count += 1
        super().write(data)
        return len(data)


class SendingTests(SynchronousTestCase):
    def test_answers_leave_at_once_and_together(self) -> None:
        """Responses are sent without waiting for the reactor, and those to pipelined requests share one send."""
        served = SiteHarness()
        connection, socket = served.site.buildProtocol(None), _Socket()
        connection.makeConnection(socket)
        connection.dataReceived(post(b'{"a":"b"}') * 3 + get("/key/a?level=stale") * 2)
        self.assertEqual((5, 1), (socket.value().count(b"HTTP/1.1 200 OK"), socket.sent_count))
        served.node.at_once = False
        connection.dataReceived(post(b'{"a":"b"}') + get("/key/a?level=stale"))
        self.assertEqual(1, socket.sent_count)
        served.node.asked[-1].answer.callback(FakeApplied(1, Written(1, 1)))
        self.assertEqual((7, 2), (socket.value().count(b"HTTP/1.1 200 OK"), socket.sent_count))
        connection.connectionLost(Failure(ConnectionDone()))

    @needs("linux", sys.platform == "linux", "TCP_NOTSENT_LOWAT has the number 25 only on Linux")
    def test_the_kernel_takes_little_that_it_cannot_send(self) -> None:
        """Megabytes in its buffer would hide that a slow client reads."""
        connection, socket = SiteHarness().site.buildProtocol(None), _Socket()
        connection.makeConnection(socket)
        self.assertEqual({(sockets.IPPROTO_TCP, 25): UNSENT_BYTES}, socket.options)
        connection.connectionLost(Failure(ConnectionDone()))

    def test_a_full_socket_is_left_alone(self) -> None:
        """While the socket is full, responses stay in the buffer, and further requests are not answered."""
        served = SiteHarness()
        connection, socket = served.site.buildProtocol(None), _Socket()
        socket.is_full = True
        connection.makeConnection(socket)
        connection.dataReceived(post(b'{"a":"b"}') * 2)
        connection.dataReceived(post(b'{"a":"b"}'))
        self.assertEqual((2, 0), (socket.value().count(b"HTTP/1.1 200 OK"), socket.sent_count))
        socket.is_full = False
        connection.resumeProducing()
        self.assertEqual((3, 1), (socket.value().count(b"HTTP/1.1 200 OK"), socket.sent_count))
        connection.connectionLost(Failure(ConnectionDone()))

    def test_large_answers_do_not_gather(self) -> None:
        """If a client pipelines many large reads and reads nothing, the node buffers only one response."""
        served = SiteHarness()
        served.node.put(Set(b"large", bytes(100_000)))
        connection, socket = served.site.buildProtocol(None), _Socket()
        socket.is_full = True
        connection.makeConnection(socket)
        connection.dataReceived(get("/key/large?level=stale") * 8)
        self.assertEqual(1, socket.value().count(b"HTTP/1.1 200 OK"))
        connection.connectionLost(Failure(ConnectionDone()))


class DateTests(SynchronousTestCase):
    def test_the_date_is_formatted_once_a_second(self) -> None:
        """Not for each answer, and not once for ever."""
        served, dates = SiteHarness(), []
        client = served.connect()
        with patch("hraft.http.http1.datetimeToString", side_effect=[b"first", b"second"]):
            for seconds in (7.25, 0.5, 0.25):
                served.clock.advance(seconds)
                client.send(get("/key/a?level=stale"))
                dates.append(client.received().split(b"Date: ")[1].split()[0])
        self.assertEqual([b"first", b"first", b"second"], dates)


class BeginningTests(SynchronousTestCase):
    def test_a_connection_from_before_the_api(self) -> None:
        """It stays, also with half a request, and finds the API as soon as there is one."""
        served = SiteHarness()
        before: Any = SimpleNamespace(
            cluster=b"", resource=SimpleNamespace(respond=lambda request: Response(503)), check_head=lambda *_: None
        )
        site = HttpSite(before, Clock())
        site.scheduler.immediate_count = sys.maxsize
        clients = [Client(site) for _ in range(2)]
        request = post(b'{"a":"b"}')
        for client, data in zip(clients, (request, request[:-1]), strict=True):
            client.send(data)
        self.assertNotIn(b"X-Hraft-Cluster", clients[0].received())
        site.serve(served.api)
        for client, data in zip(clients, (request, request[-1:]), strict=True):
            client.send(data)
            self.assertRegex(client.received(), rb"^HTTP/1.1 200 OK\r\n(.+\r\n)*X-Hraft-Cluster: ")
            client.hang_up()


@pytest.mark.filterwarnings("ignore::DeprecationWarning")  # Twisted's way to load a certificate
class TlsTests(SynchronousTestCase):
    def test_tls_of_twisted(self) -> None:
        """TLS is a transport like another, also where Twisted does it."""
        served = SiteHarness()
        made = certificates.node("node0")
        certificate = PrivateCertificate.loadPEM(Path(made.certificate).read_bytes() + Path(made.key).read_bytes())
        ends = [
            _End(TLSMemoryBIOFactory(certificate.options(), False, served.site, served.clock)),
            _End(TLSMemoryBIOFactory(CertificateOptions(), True, _Recording(), served.clock)),
        ]
        received = ends[1].protocol.wrappedProtocol
        for request in (post(b'{"a":"b"}'), get("/key/a?level=stale"), get("/key/a?level=stale", "Connection: close")):
            ends[1].protocol.write(request)
            _exchange(ends, served.clock)
        self.assertEqual(3, received.data.count(b"HTTP/1.1 200 OK"))
        self.assertEqual(2, received.data.count(b'{"a":"b"}'))
        self.assertIsInstance(ends[0].protocol.wrappedProtocol, HttpConnection)
        self.assertTrue(ends[0].disconnecting)
        ends[0].protocol.connectionLost(Failure(ConnectionDone()))
        self.successResultOf(served.site.drained())


class _Recording:
    """A client that records what it receives."""

    noisy = False

    class _Protocol(Protocol):
        data = b""

        def dataReceived(self, data: bytes) -> None:
            self.data += data

    def doStart(self) -> None: ...

    def doStop(self) -> None: ...

    def buildProtocol(self, addr: object) -> Protocol:
        return self._Protocol()


class _End(StringTransport):
    """One end of a connection in memory."""

    def __init__(self, factory: Any) -> None:
        super().__init__()
        self.protocol = factory.buildProtocol(None)
        self.protocol.makeConnection(self)

    def setTcpNoDelay(self, enabled: bool) -> None: ...


def _exchange(ends: list[_End], clock: Clock) -> None:
    """Carry bytes both ways until there are none. TLS gathers small writes until the next turn of the reactor."""
    clock.advance(0)
    while any(end.value() for end in ends):
        for end, other in (ends, ends[::-1]):
            data = end.value()
            end.clear()
            if data:
                other.protocol.dataReceived(data)
        clock.advance(0)
