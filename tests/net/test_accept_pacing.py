"""The rules by which a TLS port starts new connections, with a real Twisted port and sockets, but no running reactor."""

import select
import socket
import ssl
from unittest.mock import Mock

import pytest
from twisted.internet import tcp
from twisted.internet.protocol import Factory, connectionDone
from twisted.logger import capturedLogs

from hraft.net.accept_pacing import (
    BEHIND_TURNS_COUNT,
    LATE_RENEWAL_SECONDS,
    LATE_TURNS_COUNT,
    LONGEST_WAIT_SECONDS,
    OVERLOAD_SECONDS,
    AcceptPacing,
)
from hraft.net.urgent_connections import URGENT_PROTOCOLS
from tests.support.requirements import needs_linux

pytestmark = needs_linux


def client_hello(protocols):
    """Return OpenSSL's first message, for a very long host name that contains the marker."""
    context, sent = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), ssl.MemoryBIO()
    context.set_alpn_protocols(protocols)
    with pytest.raises(ssl.SSLWantReadError):
        context.wrap_bio(ssl.MemoryBIO(), sent, server_hostname=".".join(["hraft-renewal"] * 18)).do_handshake()
    return sent.read()


ORDINARY, URGENT = client_hello(["h2", "http/1.1"]), client_hello(URGENT_PROTOCOLS)
BOTH_KINDS = pytest.mark.parametrize("hello", [ORDINARY, URGENT], ids=["ordinary", "urgent"])


class Server(Factory):
    """Also the clock, whose timers fire in the next event loop iteration. `started` has the numbers of the started clients."""

    def __init__(self):
        self.now, self.timers, self.clients, self.ports, self.started = 0, [], [], [], []
        self.is_behind, self.limit = False, 1000
        self.pacing = AcceptPacing(self, lambda: self.is_behind, lambda: self.limit - len(self.started))
        self.port = tcp.Port(0, self, interface="127.0.0.1", reactor=Mock())
        self.port.startListening()
        self.pacing.apply_to(self.port)

    @property
    def queued(self):
        return [*self.port.socket.waiting, *self.port.socket.urgent]

    def seconds(self):
        return self.now

    def callLater(self, _, function):
        self.timers.append(function)
        return Mock(cancel=lambda: self.timers.remove(function))

    def buildProtocol(self, address):
        self.started.append(self.ports.index(address.port))

    def connect(self, count, data=b"hello"):
        for _ in range(count):
            self.clients.append(client := socket.create_connection(self.port.socket.getsockname()))
            self.ports.append(client.getsockname()[1])
            client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            client.sendall(data)

    def turn(self, count=1):
        for _ in range(count):
            self.port.numberAccepts = 32
            due, self.timers = self.timers, []
            if select.select([self.port], [], [], 0)[0]:
                self.port.doRead()
            for function in due:
                function()
        return self.started


@pytest.fixture
def server():
    yield (server := Server())
    for client in server.clients:
        client.close()
    if server.port.connected:
        server.port.connectionLost(connectionDone)


@BOTH_KINDS
def test_each_iteration_starts_one_handshake_and_the_newest_first(server, hello):
    server.connect(3, hello)
    assert [2] == server.turn()
    server.connect(1, hello)
    assert [2, 3] == server.turn()
    assert [2, 3, 1, 0] == server.turn(2)
    assert [] == server.timers


def test_a_server_that_is_always_behind_starts_fewer_handshakes_but_never_stops(server):
    server.is_behind = True
    server.connect(20)
    assert 3 == len(server.turn(3 * BEHIND_TURNS_COUNT))


def test_handshakes_slow_down_while_a_renewal_is_late_but_never_stop(server):
    server.connect(20)
    server.pacing.renewal_wait_seconds = lambda: LATE_RENEWAL_SECONDS
    assert [] == server.turn(4 * BEHIND_TURNS_COUNT)
    assert 3 == len(server.turn(3 * LATE_TURNS_COUNT - 4 * BEHIND_TURNS_COUNT))
    server.pacing.renewal_wait_seconds = lambda: LATE_RENEWAL_SECONDS / 2
    assert 8 == len(server.turn(5))


def test_the_connections_of_renewals_overtake_a_surge_that_never_ends(server):
    server.pacing.renewal_wait_seconds = lambda: LATE_RENEWAL_SECONDS
    server.connect(3, URGENT)
    for _ in range(5):
        server.connect(5, ORDINARY)
        server.turn()
    assert [2, 1, 0] == server.started


def test_a_client_hello_may_arrive_late_and_in_pieces_and_behind_silent_clients(server, monkeypatch):
    monkeypatch.setattr("hraft.net.accept_pacing.SOCKETS_PER_TURN_COUNT", 4)
    server.pacing.renewal_wait_seconds = lambda: LATE_RENEWAL_SECONDS
    server.connect(12, b"")
    assert [] == server.turn(5)
    for piece in (URGENT[:4], URGENT[4:100]):
        server.clients[9].sendall(piece)
        assert [] == server.turn(3)
    server.clients[9].sendall(URGENT[100:])
    assert [9] == server.turn(3)


def test_renewals_cannot_keep_a_health_check_out(server):
    server.connect(1, ORDINARY)
    for _ in range(LATE_TURNS_COUNT):
        server.connect(2, URGENT)
        server.turn()
    assert LATE_TURNS_COUNT - 1 == server.started.index(0)


@BOTH_KINDS
def test_nothing_is_built_for_clients_that_have_left(server, hello):
    server.connect(20, hello)
    for client in server.clients[:9] + server.clients[11:]:
        client.close()
    assert [10] == server.turn()
    assert 1 == len(server.queued)


def test_clients_that_send_nothing_do_not_delay_a_handshake(server):
    server.connect(1)
    server.connect(20, b"")
    assert 0 in server.turn()
    assert not server.port.socket._unclassified, "the queue must forget the sockets that it has handed over"


@BOTH_KINDS
def test_the_queue_stays_within_the_connection_limit_and_a_full_server_still_sees_each_client(server, hello):
    server.limit = 5
    server.connect(20, hello)
    assert 5 == len(server.turn(2)) + len(server.queued)
    assert list(range(20)) == sorted(server.turn(18))


@BOTH_KINDS
def test_no_client_waits_for_ever(server, hello):
    server.connect(9, hello)
    server.turn()
    server.now = LONGEST_WAIT_SECONDS
    assert [8, 7] == server.turn(9)


@BOTH_KINDS
def test_a_port_that_stops_closes_its_queue(server, hello):
    server.connect(3, hello)
    server.turn()
    sockets = [each.connection for each in server.queued]
    server.port.connectionLost(connectionDone)
    assert ([-1, -1], []) == ([each.fileno() for each in sockets], server.timers)


def test_an_overload_is_counted_and_logged_once_a_minute(server):
    server.connect(9)
    counts = []
    with capturedLogs() as events:
        for server.now in (0, OVERLOAD_SECONDS, 60 + OVERLOAD_SECONDS):
            server.turn(3)
            counts.append((server.pacing.delayed_count, len(events)))
    assert [(0, 0), (3, 1), (6, 2)] == counts


@pytest.mark.parametrize("state", [0, 3], ids=["gVisor", "TCP Fast Open"])
def test_a_connection_in_an_unusual_state_is_started(server, monkeypatch, state):
    server.connect(1)
    monkeypatch.setattr(socket.socket, "getsockopt", lambda *_: bytes([state]))
    assert [0] == server.turn()
