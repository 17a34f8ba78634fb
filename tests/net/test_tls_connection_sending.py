"""TLS records go to the socket at once, in order, and with backpressure. The sockets are real, but no reactor runs."""

import socket
from random import Random
from unittest.mock import Mock

import pytest
from OpenSSL import SSL
from twisted.internet import tcp
from twisted.internet.protocol import Factory
from twisted.internet.task import Clock

from hraft.net.sockets import send
from hraft.net.tls import client_context
from hraft.net.tls_connection import Secured
from tests.net.tls_doubles import Inner
from tests.support import certificates
from tests.support.requirements import needs_posix

pytestmark = needs_posix


class End:
    def __init__(self, handle, context, host=None):
        handle.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 8192)
        self.clock, self.inner = Clock(), Inner()
        self.tls = Secured(Factory.forProtocol(lambda: self.inner), context, self.clock, host).buildProtocol(None)
        self.tcp = tcp.Connection(handle, self.tls, Mock())
        self.tcp.connected = True
        self.tls.makeConnection(self.tcp)


def run(*ends, turns_count=5):
    for _ in range(turns_count):
        for end in ends:
            end.clock.advance(0)
            end.tcp.doWrite()
            end.tcp.doRead()


@pytest.fixture
def connect():
    """Return a function that returns a client and a server before their handshake."""
    near, far = socket.socketpair()
    with near, far:
        yield lambda context=None, host="localhost": (
            End(near, context or certificates.dialler(), host),
            End(far, certificates.server(certificates.node("localhost"))),
        )


@pytest.fixture
def ends(connect):
    run(*(ends := connect()))
    return ends


def test_data_needs_no_event_loop_iteration_and_follows_earlier_writes(ends):
    for sender, receiver in (ends, ends[::-1]):
        sender.tls.write(b"first ")
        send(sender.tls, b"second")
        receiver.tcp.doRead()
        assert b"first second" == receiver.inner.received


def test_a_slow_reader_gets_all_data_in_order_even_after_a_close(ends):
    (client, server), chance, sent = ends, Random(0), b""
    for _ in range(60):
        sent += (data := chance.randbytes(chance.choice([1, 100, 20_000, 70_000])))
        chance.choice([server.tls.write, server.tls.write_now])(data)
        chance.choice([client.tcp.doRead, server.tcp.doWrite, lambda: server.clock.advance(0)])()
    server.tls.loseConnection()
    assert len(client.inner.received) < len(sent)
    run(client, server, turns_count=300)
    assert sent == client.inner.received


def test_a_full_socket_pauses_the_producer_until_the_data_is_read(ends):
    client, server = ends
    server.tls.registerProducer(producer := Mock(), True)
    for _ in range(10):
        send(server.tls, b"x" * 10_000)
    assert (1, 0) == (producer.pauseProducing.call_count, producer.resumeProducing.call_count)
    run(client, server, turns_count=30)
    assert (100_000, 1) == (len(client.inner.received), producer.resumeProducing.call_count)


@pytest.mark.parametrize("is_callback_skipped", [False, True])
def test_no_data_reaches_a_server_whose_certificate_was_not_accepted(connect, is_callback_skipped):
    client, server = connect(accepting_context) if is_callback_skipped else connect(host="other.example")
    send(client.tls, b"secret")
    run(client, server)
    assert (b"", True) == (server.inner.received, bool(client.tls.objection))


def accepting_context():
    context = client_context(certificates.credentials(None, certificates.ca()))
    context.set_verify(SSL.VERIFY_NONE, lambda *_: True)
    return context


def test_an_abort_does_not_look_like_the_orderly_end_of_the_data(ends):
    client, server = ends
    server.tls.abortConnection()
    run(client, server)
    assert 0 == client.tls.getHandle().get_shutdown()


def test_data_is_sent_in_order_if_a_private_name_of_twisted_is_missing(ends):
    client, server = ends
    del server.tls._aggregator
    server.tls.write(b"first ")
    send(server.tls, b"second")
    run(client, server)
    assert b"first second" == client.inner.received


def test_bulk_data_pauses_its_producer_although_the_socket_has_room(ends):
    _, server = ends
    server.tcp.socket.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 200_000)
    server.tls.registerProducer(producer := Mock(), True)
    send(server.tls, b"x" * 100_000)
    assert producer.pauseProducing.called
