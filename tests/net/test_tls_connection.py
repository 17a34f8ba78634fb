"""TLS connections: which peers are accepted, which errors the others get, and that nothing leaks."""

import contextlib
import ssl
from types import SimpleNamespace
from unittest import TestCase

import pytest
from OpenSSL import SSL
from twisted.internet.defer import CancelledError
from twisted.trial.unittest import SynchronousTestCase

from hraft.errors import HandshakeFailed
from hraft.net.tls import client_context, explain_error, is_refusal
from hraft.net.tls_connection import TLS_CLOSE_TIMEOUT_SECONDS, TLS_HANDSHAKE_TIMEOUT_SECONDS
from tests.net.tls_doubles import Context, Ends
from tests.support import certificates
from tests.support.certificates import dialler, server


class TlsTestCase(SynchronousTestCase):
    """After each test no timer is left."""

    def ends(self, server: Context | None, client: Context | None, host: str = "localhost") -> Ends:
        ends = Ends(server, client, host)
        ends.flush()
        self.addCleanup(self.leave, ends)
        return ends

    def leave(self, ends: Ends) -> None:
        if not ends.is_over:
            ends.near.abortConnection()
            ends.flush()
        self.assertEqual([], ends.clock.getDelayedCalls())

    def refused(self, ends: Ends) -> str:
        """Why the client's end did not connect. Nothing was sent by either, and both ends are closed."""
        error = self.failureResultOf(ends.connecting, HandshakeFailed)
        self.assertEqual((b"", b"", True), (ends.client.received, ends.server.received, ends.is_over))
        return str(error.value)


class ResumptionTests(TestCase):
    def test_nothing_is_resumed(self) -> None:
        """A client presents its certificate on each connection, even if it has kept the TLS session."""
        context = ssl.create_default_context(cafile=certificates.ca())
        for version in (ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3):
            context.maximum_version = version
            first = self.shaken(context, None)
            self.assertEqual((version.name, False), (str(first.version()).replace(".", "_"), first.session_reused))
            self.assertFalse(self.shaken(context, first.session).session_reused)

    def shaken(self, context: ssl.SSLContext, session: ssl.SSLSession | None) -> ssl.SSLObject:
        """Complete a handshake, transfer some data, and return the client's end of the connection."""
        to_client, to_server = ssl.MemoryBIO(), ssl.MemoryBIO()
        client = context.wrap_bio(to_client, to_server, server_hostname="localhost", session=session)
        end = SSL.Connection(server(certificates.node("localhost"))(), None)
        end.set_app_data(SimpleNamespace(host=None, handshake_done=lambda: None))
        end.set_accept_state()
        for _ in range(3):
            with contextlib.suppress(ssl.SSLWantReadError):
                client.do_handshake()
            if to_server.pending:
                end.bio_write(to_server.read())
            with contextlib.suppress(SSL.WantReadError):
                end.do_handshake()
                end.send(b"words")
            with contextlib.suppress(SSL.WantReadError):
                to_client.write(end.bio_read(65536))
        self.assertIn(b"words", client.read(100))
        return client


class AcceptedTests(TlsTestCase):
    def test_data_flows_in_both_directions(self) -> None:
        """The server proves that it is the dialled host."""
        for made, host in ((certificates.node("localhost"), "localhost"), (certificates.node("10.1.2.3"), "10.1.2.3")):
            ends = self.ends(server(made), dialler(), host)
            self.assertIs(ends.client, self.successResultOf(ends.connecting))
            ends.client.say(b"x" * 200_000)
            ends.server.say(b"answer")
            ends.flush()
            self.assertEqual((200_000, b"answer"), (len(ends.server.received), ends.client.received))

    def test_both_show_a_certificate(self) -> None:
        """As peers do."""
        made = certificates.node("localhost")
        ends = self.ends(server(made, certificates.ca()), dialler(None, made))
        self.successResultOf(ends.connecting).say(b"hello")
        ends.flush()
        self.assertEqual(b"hello", ends.server.received)

    def test_no_data_before_the_end_of_the_handshake(self) -> None:
        """Otherwise an unknown server could receive a request."""
        ends = Ends(server(certificates.node("localhost")), dialler())
        self.addCleanup(self.leave, ends)
        self.assertNoResult(ends.connecting)
        ends.flush()
        self.successResultOf(ends.connecting)

    def test_closing_delivers_all_data(self) -> None:
        """In both directions, and ends the connection at both ends."""
        ends = self.ends(server(certificates.node("localhost")), dialler())
        ends.server.say(b"last words")
        ends.server.transport.loseConnection()  # type: ignore[union-attr]
        ends.flush()
        self.assertEqual((b"last words", True), (ends.client.received, ends.is_over))

    def test_closing_does_not_wait_for_a_hung_peer(self) -> None:
        """A TLS shutdown needs a close_notify from both sides, but a program must be able to exit without the peer's."""
        ends = self.ends(server(certificates.node("localhost")), dialler())
        ends.client.transport.loseConnection()  # type: ignore[union-attr]
        self.assertFalse(ends.near.disconnecting)
        ends.clock.advance(TLS_CLOSE_TIMEOUT_SECONDS)
        self.assertTrue(ends.near.was_aborted)

    def test_aborting_twice_and_after_the_end(self) -> None:
        """Timers can abort a connection that is already closed."""
        ends = self.ends(server(certificates.node("localhost")), dialler())
        for _ in range(2):
            ends.dialled.abortConnection()
            ends.flush()
            ends.dialled.abortConnection()
        self.assertTrue(ends.is_over)

    def test_old_versions_of_tls_are_rejected(self) -> None:
        """TLS 1.2 is the minimum."""
        ends = self.ends(server(certificates.node("localhost")), dialler())
        connection = ends.accepted.getHandle()
        self.assertIn(connection.get_protocol_version_name(), ("TLSv1.2", "TLSv1.3"))
        old = SSL.Context(SSL.TLS_METHOD)
        old.set_max_proto_version(SSL.TLS1_1_VERSION)
        old.set_cipher_list(b"ALL:@SECLEVEL=0")
        self.refused(self.ends(server(certificates.node("localhost")), lambda: old))

    def test_tls_1_2_alone(self) -> None:
        """For clients that have no other."""
        context = client_context(certificates.credentials(None, certificates.ca()))
        context.set_max_proto_version(SSL.TLS1_2_VERSION)
        ends = self.ends(server(certificates.node("localhost")), lambda: context)
        self.successResultOf(ends.connecting)
        self.assertIn("GCM", ends.accepted.getHandle().get_cipher_name())


@pytest.mark.scenario("O18")
class RejectedTests(TlsTestCase):
    def test_the_certificate_of_another_host(self) -> None:
        """A node cannot use its certificate to pose as another node."""
        for host in ("elsewhere", "127.0.0.1"):
            ends = self.ends(server(certificates.node("localhost")), dialler(), host)
            self.assertEqual(f"the certificate is valid for localhost, not for {host}", self.refused(ends))

    def test_an_unknown_authority_is_rejected(self) -> None:
        """A signature counts only if its authority is trusted."""
        ends = self.ends(server(certificates.node("localhost", by="other")), dialler())
        self.assertIn("the certificate was issued by an unknown authority", self.refused(ends))
        self.assertEqual(
            "the other side does not trust the authority that issued our certificate", explain_error(ends.server.reasons[0])
        )

    def test_an_expired_certificate_is_rejected(self) -> None:
        """This applies to both the server's and the client's certificate."""
        ends = self.ends(server(certificates.expired("localhost")), dialler())
        self.assertEqual("the certificate has expired", self.refused(ends))
        ends = self.ends(
            server(certificates.node("localhost"), certificates.ca()), dialler(None, certificates.expired("localhost"))
        )
        self.assert_turned_away(ends, "the other side reports that our certificate has expired")
        self.assertEqual("the certificate has expired", ends.accepted.objection)

    def test_a_client_without_a_certificate(self) -> None:
        """The server requires a certificate. With TLS 1.3, the client is rejected only after its side of the handshake."""
        ends = self.ends(server(certificates.node("localhost"), certificates.ca()), dialler())
        self.assert_turned_away(ends, "the other side requires a certificate, but none is configured")

    def test_a_client_of_another_authority(self) -> None:
        """The server rejects the client, whose error names the reason."""
        made = certificates.client("other")
        ends = self.ends(server(certificates.node("localhost"), certificates.ca()), dialler(None, made))
        self.assert_turned_away(ends, "the other side does not trust the authority that issued our certificate")

    def test_a_clients_certificate_is_no_servers(self) -> None:
        """Or any client could pose as a node."""
        self.assertIn("is not valid for this purpose", self.refused(self.ends(server(certificates.client()), dialler())))

    def assert_turned_away(self, ends: Ends, reason: str) -> None:
        ends.client.say(b"something")
        ends.flush()
        [error] = ends.client.reasons
        self.assertEqual((reason, True), (explain_error(error), is_refusal(error)))
        self.assertEqual((b"", True), (ends.server.received, ends.is_over))

    def test_system_authorities_are_used_without_cacert(self) -> None:
        """The system's authorities do not include the test authority, so the connection is refused."""
        context = client_context(certificates.credentials())
        self.refused(self.ends(server(certificates.node("localhost")), lambda: context))


@pytest.mark.scenario("O3", "O18")
class ProtocolMismatchTests(TlsTestCase):
    def test_plain_text_on_a_tls_port(self) -> None:
        """The client gets a fixed error in plain text, and the connection is closed at once."""
        ends = self.ends(server(certificates.node("localhost")), None)
        ends.client.say(b"GET / HTTP/1.1\r\n\r\n")
        ends.flush()
        self.assertEqual((b"use TLS\n", b"", True), (ends.client.received, ends.server.received, ends.is_over))
        self.assertEqual("the received data is not TLS", ends.accepted.objection)

    def test_tls_on_a_plain_text_port(self) -> None:
        """The client receives other data instead of a handshake."""
        ends = Ends(None, dialler())
        self.addCleanup(self.leave, ends)
        ends.server.say(b"220 welcome to something else\r\n")
        ends.flush()
        self.assertEqual("the other side does not use TLS", str(self.failureResultOf(ends.connecting).value))

    def test_noise_in_the_handshake(self) -> None:
        """Data that only begins like a TLS handshake closes the connection."""
        ends = self.ends(server(certificates.node("localhost")), None)
        ends.client.say(b"\x16\x03\x01\x00\x05hello and more")
        ends.flush()
        self.assertEqual((b"", True), (ends.server.received, ends.is_over))

    def test_slow_handshake_is_aborted(self) -> None:
        """Twisted has no handshake timeout, so a peer that sends one byte a second could keep the connection for ever."""
        for is_client in (False, True):
            ends = self.ends(None if is_client else server(certificates.node("localhost")), dialler() if is_client else None)
            hello = b"\x16\x03\x03\x02\x00\x02\x00\x01\xfc\x03" if is_client else b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03"
            for byte in hello:
                self.assertFalse(ends.is_over)
                (ends.server if is_client else ends.client).say(bytes([byte]))
                ends.flush(TLS_HANDSHAKE_TIMEOUT_SECONDS / 10)
            self.assertTrue(ends.is_over)
            if is_client:
                self.assertIn("TLS", str(self.failureResultOf(ends.connecting, HandshakeFailed).value))

    def test_a_silent_peer(self) -> None:
        """A peer that sends nothing is disconnected after the handshake timeout."""
        ends = self.ends(server(certificates.node("localhost")), None)
        ends.flush(TLS_HANDSHAKE_TIMEOUT_SECONDS - 1)
        self.assertFalse(ends.is_over)
        ends.flush(1)
        self.assertTrue(ends.is_over)
        self.assertEqual("no TLS handshake within 10 s", ends.accepted.objection)

    def test_giving_up_ends_the_connection(self) -> None:
        """The dialler cancels its attempt, because its own timeout is shorter than the handshake timeout."""
        ends = self.ends(None, dialler())
        ends.connecting.cancel()
        ends.flush()
        self.failureResultOf(ends.connecting, CancelledError, HandshakeFailed)
        self.assertTrue(ends.is_over)


class PausingTests(TlsTestCase):
    def test_a_pause_does_not_stop_the_handshake(self) -> None:
        """Data that is written before the handshake is buffered, which can cause a pause.

        If that pause stopped the handshake, it would never end.
        """
        ends = Ends(server(certificates.node("localhost")), dialler())
        self.addCleanup(self.leave, ends)
        ends.accepted.pauseProducing()
        self.assertFalse(ends.far.is_paused)
        ends.flush()
        self.successResultOf(ends.connecting)
        self.assertTrue(ends.far.is_paused)
        ends.accepted.resumeProducing()
        self.assertFalse(ends.far.is_paused)
