"""A TLS server does not rebuild zope.interface's declarations for each connection."""

import gc
from unittest.mock import patch

from twisted.internet.protocol import Factory, Protocol
from twisted.internet.task import Clock
from twisted.internet.testing import StringTransport
from zope.interface.declarations import ProvidesClass

from hraft.net.tls_connection import Secured
from tests.support import certificates


def test_a_garbage_collection_does_not_make_the_next_connection_rebuild_declarations():
    server = Secured(Factory.forProtocol(Protocol), certificates.server(certificates.node("localhost")), Clock())
    server.buildProtocol(None).makeConnection(StringTransport())
    gc.collect()
    with patch.object(ProvidesClass, "__init__", autospec=True, side_effect=ProvidesClass.__init__) as build:
        server.buildProtocol(None).makeConnection(StringTransport())
    assert 0 == build.call_count
