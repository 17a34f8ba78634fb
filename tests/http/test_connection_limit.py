"""Clients without a login fill a node through each of its doors. A user gets in, and the node stays within its files.

The doors come from the route tables of the application, so a new public route or method is tried, too.
"""

import re

import pytest
from twisted.internet.defer import Deferred

from hraft import limits
from hraft.etcd import messages as m
from hraft.execution.permissions import BEFORE_LOGIN, OPEN
from hraft.http.admission import GUESTS_COUNT
from hraft.kv.commands import GrantLease
from tests.support import web_doubles
from tests.support.full_nodes import FullNode, GrpcClient
from tests.support.users_doubles import EVERYBODY
from tests.support.web_doubles import get, post

pytestmark = pytest.mark.edge

PLACES_COUNT = 2
#: What the reactor accepts in one turn. The sockets of as many aborted connections can still be open.
ACCEPTED_COUNT = 32
ADMIN = f"Authorization: {EVERYBODY['admin']}"
#: The node asks its leader about this token, and gets no answer.
UNCHECKED = "Bearer unchecked"


def doors(api, private):
    """Return the method, the path and the credentials of each public route, and of a private one in each way to fail."""
    public = [route for route in api.routes if route.endpoint.permission in (OPEN, BEFORE_LOGIN)]
    found = [(route.method, re.sub(r"\{\w+\}", "leader", route.path), None) for route in public]
    return found + [(*private, token) for token in (None, EVERYBODY["wrong"], UNCHECKED)]


_API = FullNode(1).served.api
HTTP_DOORS = [*doors(_API, ("GET", "/v1/kv/a")), ("OPTIONS", "*", None), ("GET", "/v1/unknown", None)]
GRPC_DOORS = doors(_API.http2.api, ("POST", "/etcdserverpb.Watch/Watch"))
MANNERS = ["idle", "polling", "streaming", "half-sent", "never closing"]


class HttpStranger:
    """Uses one route. Streaming means that the next request has always begun."""

    def __init__(self, node, door, manner):
        method, path, token = door
        headers = [] if token is None else [f"Authorization: {token}"]
        if manner == "never closing":
            headers.append("Connection: close")
        request = post(b"{}", *headers, path=path) if method == "POST" else get(path, *headers, method=method)
        self.client = node.connect()
        self.client.transport.is_slow_to_close = True
        self._next = {"polling": request, "streaming": request[1:] + request[:1]}.get(manner)
        self.client.send({"half-sent": request[:-1], "streaming": request + request[:1]}.get(manner, request))

    def go_on(self):
        if self._next and self.client.transport.connected:
            self.client.send(self._next)


class GrpcStranger:
    """Uses one method. Streaming means that the call is not ended."""

    def __init__(self, node, door, manner):
        _, self._path, self._token = door
        self._manner, self._grpc = manner, GrpcClient(node)
        self.client = self._grpc.client
        self.client.transport.is_slow_to_close = True
        self._message = m.WatchRequest(m.WatchCreateRequest(b"a")) if self._path.endswith("Watch/Watch") else None
        if manner == "half-sent":
            self._grpc.send(self._grpc.open(self._path, self._token), b"\0\0")
        else:
            self._call()
        if manner == "never closing":
            self.client.send(bytes(9))  # An invalid frame, after which the node closes the connection.

    def _call(self):
        self._grpc.call(self._path, self._message, self._token, is_last=self._manner != "streaming")

    def go_on(self):
        if self._manner == "polling" and self.client.transport.connected:
            self._call()


@pytest.fixture(params=["plain", "tls"])
def node(request, monkeypatch):
    monkeypatch.setitem(web_doubles.tls, "is_used", request.param == "tls")
    node = FullNode(PLACES_COUNT)
    check = node.logins.check
    monkeypatch.setattr(
        node.logins, "check", lambda header, peer: Deferred() if header == UNCHECKED.encode() else check(header, peer)
    )
    return node


def open_count(node):
    transports = [client.transport for client in node.served.clients]
    return sum(transport.connected and not transport.is_aborted for transport in transports)


def cases(kind, doors):
    return [pytest.param(kind, door, id=" ".join(filter(None, door))) for door in doors]


def test_the_tables_have_the_known_doors():
    assert {"/v1/discovery", "/livez", "/v3/cluster/member/list"} <= {path for _, path, _ in HTTP_DOORS}
    assert {"/grpc.health.v1.Health/Watch", "/etcdserverpb.Cluster/MemberList"} <= {path for _, path, _ in GRPC_DOORS}


@pytest.mark.parametrize(("kind", "door"), cases(HttpStranger, HTTP_DOORS) + cases(GrpcStranger, GRPC_DOORS))
def test_a_user_gets_in(node, kind, door):
    statuses = {}
    for manner in MANNERS:
        strangers = [kind(node, door, manner) for _ in range(PLACES_COUNT)]
        for _ in range(3):
            node.clock.advance(1)
            for stranger in strangers:
                stranger.go_on()
        statuses[manner] = node.status_of_a_write()
        while node.served.clients:
            client = node.served.clients.pop()
            if client.transport.connected:
                client.hang_up()
    assert statuses == dict.fromkeys(MANNERS, 200)


@pytest.mark.parametrize(("kind", "door"), cases(HttpStranger, HTTP_DOORS[:1]) + cases(GrpcStranger, GRPC_DOORS[:1]))
def test_the_node_stays_within_its_files(node, kind, door):
    for number in range(1, limits.HTTP_REFUSED_COUNT + ACCEPTED_COUNT):
        kind(node, door, "never closing")
        if number % 8 == 0:
            end_turn(node)
        assert open_count(node) <= PLACES_COUNT + limits.HTTP_REFUSED_COUNT
    node.clock.advance(3)
    assert node.status_of_a_write() == 200


def end_turn(node):
    """Close the sockets of aborted connections, as the reactor does."""
    for client in node.served.clients:
        if client.transport.is_aborted and client.transport.connected:
            client.hang_up()
    node.clock.advance(0.01)


def test_a_burst_in_one_turn_gets_no_more_files(monkeypatch):
    node = FullNode(PLACES_COUNT)
    monkeypatch.setattr(web_doubles._Transport, "abortConnection", lambda transport: None)
    for _ in range(PLACES_COUNT + limits.HTTP_REFUSED_COUNT + ACCEPTED_COUNT):
        node.connect()
    assert node.served.site.buildProtocol(None) is None
    for client in node.served.clients:
        client.hang_up()
    assert node.status_of_a_write() == 200


def test_a_slow_handshake_outlasts_clients_that_poll(node):
    node.connect().send(get("/livez"))
    user = node.connect()
    node.clock.advance(1)
    node.connect().send(get("/livez"))
    user.send(get("/key/a", ADMIN))
    assert b"200 OK" in user.received()


def test_new_connections_do_not_protect_clients_that_poll(node):
    node.connect().send(get("/livez"))
    node.connect()
    assert node.status_of_a_write() == 200


def test_the_first_request_of_a_user_keeps_its_place_while_it_waits(node):
    node.node.at_once = False
    node.connect().send(post(b'{"a":"b"}', ADMIN))
    GrpcClient(node).call("/etcdserverpb.KV/Put", m.PutRequest(b"a"), EVERYBODY["admin"])
    node.clock.advance(5)
    assert node.status_of(get("/key/a", ADMIN)) == 503


def fill_with_a_user(node):
    for _ in range(PLACES_COUNT):
        GrpcClient(node).call("/etcdserverpb.Watch/Watch", m.WatchRequest(m.WatchCreateRequest(b"a")), EVERYBODY["reader"], False)
    assert node.status_of_a_write() == 503


def changes_users(route):
    return re.match(r"/v1/user|/v3(beta)?/auth/(user|authenticate)|/etcdserverpb.Auth/(User|Authenticate)", route.path)


def test_a_node_that_a_user_has_filled_serves_each_route_for_users(node):
    fill_with_a_user(node)
    routes = list(filter(changes_users, node.served.api.routes))
    assert len(routes) > 20
    for route in routes:
        client = node.connect()
        client.send(get(re.sub(r"\{\w+\}", "reader", route.path), ADMIN, method=route.method))
        node.clock.advance(0)
        response = client.received()
        assert response.startswith(b"HTTP/1.1 ")
        assert b"too_many_connections" not in response, route
    for route in filter(changes_users, node.served.api.http2.api.routes):
        GrpcClient(node).call(route.path, token=EVERYBODY["admin"])
        assert sum(route.counters.counts) == 1, route


@pytest.mark.parametrize("request_bytes", [b"", get("/livez")], ids=["silent", "never closing"])
def test_other_guests_do_not_keep_an_admin_out(node, request_bytes):
    fill_with_a_user(node)
    for _ in range(limits.HTTP_REFUSED_COUNT):
        guest = node.connect()
        guest.transport.is_slow_to_close = True
        if request_bytes:
            guest.send(request_bytes)
    node.clock.advance(1)
    assert node.status_of(get("/v1/users", ADMIN)) == 200


@pytest.mark.parametrize(("request_bytes", "seconds"), [(b"", 0.1), (get("/v1/users", ADMIN), 1)])
def test_guests_that_have_just_arrived_or_are_users_keep_their_places(request_bytes, seconds):
    node = FullNode(0)
    node.node.at_once = node.node.is_fresh = False
    for _ in range(limits.HTTP_REFUSED_COUNT):
        guest = node.connect()
        if request_bytes:
            guest.send(request_bytes)
    node.clock.advance(seconds)
    assert node.status_of(get("/livez")) == 503


@pytest.mark.parametrize("handshake_seconds", [0.75, 1.75])
def test_newcomers_do_not_replace_all_guests_with_a_slow_handshake(handshake_seconds):
    """In a failover, more holders of leases arrive than there are places, and each one's renewal comes late."""
    node = FullNode(0)
    node.node.put(GrantLease(60))
    lease = node.node.state_machine.leases_after(0)[-1]
    holders = [node.connect() for _ in range(limits.HTTP_REFUSED_COUNT)]
    node.clock.advance(handshake_seconds)
    for _ in range(limits.HTTP_REFUSED_COUNT):
        node.connect()
    for holder in holders:
        if holder.transport.connected:
            holder.send(post(b"", ADMIN, path=f"/v1/leases/{lease}/keepalive"))
    node.clock.pump([0.01] * 3)
    assert sum(b"200 OK" in holder.received() for holder in holders) == GUESTS_COUNT


def test_observing_an_election_counts_as_a_watch(monkeypatch):
    monkeypatch.setattr(limits, "GRPC_WATCHERS_COUNT", 1)
    node = FullNode(8)
    observe = post(b'{"name":"YQ=="}', ADMIN, path="/v3/election/observe")
    assert [node.status_of(observe) for _ in range(7)] == [200] * 6 + [429]
    assert node.status_of(get("/v1/watch?key=a", ADMIN)) == 429
    node.served.clients[0].hang_up()
    assert node.status_of(observe) == 200
    grpc = GrpcClient(node)
    for _ in range(2):
        grpc.call("/v3electionpb.Election/Observe", m.LeaderRequest(b"a"), EVERYBODY["admin"])
    assert len(node.served.api.http2.hub) == 7
