"""Tests of the web once more with every client under TLS: the responses are the same.

And what only TLS can do wrong.
"""

from unittest import TestCase
from unittest.mock import patch

import pytest

from hraft import limits
from hraft.http.http1 import HTTP_CLOSE_TIMEOUT_SECONDS, HTTP_GRACE_SECONDS, REFUSED_LINGER_SECONDS
from hraft.kv.commands import Set
from tests.http import test_http1, test_site
from tests.support import web_doubles
from tests.support.web_doubles import SiteHarness, TlsClient, get
from tests.web.store import test_hraftd_contract, test_kv

pytestmark = pytest.mark.edge

#: These compare no answers of their own, or ask thousands of connections.
_NOT_AGAIN = {"test_split_anywhere", "test_the_same_headers_again"}
#: These look at the bytes in the transport, or at one that closes without the client's last word.
_ABOUT_SOCKETS = {
    "test_a_client_that_never_reads",
    "test_refused_clients_are_limited",
    "test_half_a_request_is_refused",
    "test_idle_connections_are_closed",
    "test_a_new_turn_sends_nothing_to_a_client_that_does_not_read",
}


class _OverTls:
    @classmethod
    def setUpClass(cls) -> None:
        web_doubles.tls["is_used"] = True

    @classmethod
    def tearDownClass(cls) -> None:
        web_doubles.tls["is_used"] = False


for _module in (test_http1, test_hraftd_contract, test_site, test_kv):
    for _name, _value in vars(_module).items():
        if isinstance(_value, type) and issubclass(_value, TestCase) and _value.__module__ == _module.__name__:
            _left_out = {name: None for name in _ABOUT_SOCKETS | _NOT_AGAIN if hasattr(_value, name)}
            globals()[f"{_name}OverTls"] = type(f"{_name}OverTls", (_OverTls, _value), _left_out)


class TlsAloneTests(TestCase):
    """A site whose clients are under TLS."""

    def setUp(self) -> None:
        self.served = SiteHarness()
        self.client = TlsClient(self.served.site)
        self.addCleanup(lambda: self.assertEqual([], self.served.clock.getDelayedCalls()))

    def test_a_client_that_never_reads(self) -> None:
        """TLS would wait forever for the client to confirm the shutdown, so the connection is aborted after a timeout."""
        self.client.transport.is_slow_to_close = self.client.transport.is_slow_to_send = True
        self.served.node.put(Set(b"k", b"x" * 50_000))
        self.client.send(get("/key/k?level=stale") * 10)
        self.served.clock.advance(limits.IDLE_CONNECTION_TIMEOUT_SECONDS)
        self.assertFalse(self.client.transport.is_aborted)
        self.served.clock.advance(HTTP_CLOSE_TIMEOUT_SECONDS)
        self.assertTrue(self.client.transport.is_aborted and self.client.is_closed)

    def test_a_stop_waits_for_the_tls_shutdown(self) -> None:
        """The client confirms it, and then no connection is open."""
        self.served.clock.advance(HTTP_GRACE_SECONDS)
        drained: list[object] = []
        self.served.site.drained().addCallback(drained.append)
        self.assertEqual(([], True, [None]), (list(drained), self.client.is_closed, drained))

    def test_a_refusal_before_the_handshake_is_delivered(self) -> None:
        """One client too many is refused under TLS, too: what is written before the handshake must not stop it."""
        served = SiteHarness(connections_count=0)
        with patch.multiple("hraft.http.site", GUESTS_COUNT=0, SPARE_GUESTS_COUNT=0):
            client = TlsClient(served.site)
        self.assertIn(b"too_many_connections", client.received())
        served.clock.advance(REFUSED_LINGER_SECONDS)
        self.assertTrue(client.is_closed)
        self.client.hang_up()
