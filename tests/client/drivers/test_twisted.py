"""The connections of the Twisted driver, which a joining node uses, too."""

import pytest
from twisted.internet.testing import MemoryReactorClock
from twisted.logger import capturedLogs

from hraft.client.drivers.tls import LABELS
from hraft.client.drivers.twisted import EndpointFactory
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
