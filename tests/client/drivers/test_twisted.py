"""The connections of the Twisted driver, which a joining node uses, too."""

from types import SimpleNamespace

import pytest
from twisted.internet.defer import CancelledError, Deferred, gatherResults
from twisted.internet.testing import MemoryReactorClock
from twisted.logger import capturedLogs

from hraft.client.drivers.tls import LABELS
from hraft.client.drivers.twisted import EndpointFactory, TwistedDriver
from hraft.net.certificates import CertificateFiles


@pytest.mark.parametrize("scheme", ["http", "https"])
def test_twisted_does_not_log_each_connection_attempt(scheme):
    reactor = MemoryReactorClock()
    EndpointFactory(reactor, CertificateFiles(None, None, None, LABELS)).http_client(None).get(f"{scheme}://127.0.0.1/")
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
