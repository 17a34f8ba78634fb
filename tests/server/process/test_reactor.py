"""The direct way of events, on a real epoll reactor. After a failure with a new Twisted, adapt `hraft.server.process.reactor`."""

import socket
import sys
from typing import Any

from twisted.internet.error import ConnectionDone
from twisted.internet.protocol import Factory, Protocol
from twisted.internet.task import Clock
from twisted.python import context, log
from twisted.trial.unittest import SynchronousTestCase

from hraft.server.process.reactor import dispatch_events_directly
from tests.support.requirements import needs


class Echo(Protocol):
    """Returns what it receives, and fails at b"fail"."""

    system = reason = None

    def dataReceived(self, data: bytes) -> None:
        self.system = context.get(log.ILogContext).get("system")
        if data == b"fail":
            raise ValueError("in dataReceived")
        self.transport.write(data)

    def connectionLost(self, reason: Any) -> None:
        self.reason = reason.type
        if reason.check(ValueError):
            raise KeyError("in connectionLost")


@needs("linux", sys.platform == "linux", "Twisted uses epoll on Linux only")
class DispatchTests(SynchronousTestCase):
    def setUp(self) -> None:
        from twisted.internet.epollreactor import EPollReactor

        self.reactor = EPollReactor()
        self.addCleanup(self.reactor._poller.close)
        self.addCleanup(self.reactor.waker.connectionLost, None)
        self.addCleanup(self.reactor.disconnectAll)

    def connect(self, data: bytes) -> tuple[socket.socket, Echo]:
        """Return a client that has sent this data, and its server."""
        (client, server), echo = socket.socketpair(), Echo()
        self.addCleanup(client.close)
        with server:
            self.reactor.adoptStreamConnection(server.fileno(), socket.AF_UNIX, Factory.forProtocol(lambda: echo))
        client.setblocking(False)
        client.send(data)
        return client, echo

    def test_a_connection_reads_writes_and_closes_without_a_logging_context(self) -> None:
        """With a context, the reactor has kept its own way."""
        dispatch_events_directly(self.reactor)
        client, echo = self.connect(b"hello")
        self.reactor.iterate()
        self.reactor.iterate()
        self.assertEqual((b"hello", "-"), (client.recv(9), echo.system))
        client.shutdown(socket.SHUT_WR)
        self.reactor.iterate()
        self.assertIs(ConnectionDone, echo.reason)

    def test_an_exception_is_logged_and_closes_only_its_connection(self) -> None:
        """The other events of the turn are handled."""
        dispatch_events_directly(self.reactor)
        (_, failing), (_, other) = self.connect(b"fail"), self.connect(b"hello")
        self.reactor.iterate()
        self.assertEqual((ValueError, None, "-"), (failing.reason, other.reason, other.system))
        self.assertEqual([ValueError, KeyError], [failure.type for failure in self.flushLoggedErrors()])

    def test_a_connection_that_was_paused_in_this_turn_is_not_read(self) -> None:
        """Its event was already reported by the kernel."""
        dispatch_events_directly(self.reactor)
        (_, first), (_, second) = self.connect(b"1"), self.connect(b"2")
        first.dataReceived = lambda data: second.transport.pauseProducing()
        self.reactor.iterate()
        second.transport.resumeProducing()
        self.assertIsNone(second.system)

    def test_unknown_reactors_stay_as_they_are(self) -> None:
        """This includes an epoll reactor with other private parts."""
        for reactor in (Clock(), type("EPollReactor", (), {"_poller": None})()):
            dispatch_events_directly(reactor)
            self.assertFalse(hasattr(reactor, "doIteration"))
