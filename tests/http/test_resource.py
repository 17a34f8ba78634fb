"""The Klein resource: it answers on the HTTP port, and at any path of an unchanged twisted.web Site."""

import json
from base64 import b64encode
from collections.abc import Callable
from typing import Any

import pytest
import pytest_twisted
from h2.connection import H2Connection
from h2.events import TrailersReceived
from klein import Klein
from klein.resource import KleinResource
from twisted.internet import reactor
from twisted.internet.defer import Deferred
from twisted.internet.endpoints import TCP4ClientEndpoint, connectProtocol
from twisted.internet.protocol import Protocol
from twisted.internet.testing import AccumulatingProtocol
from twisted.protocols.policies import WrappingFactory
from twisted.web.server import Site

from hraft import limits
from hraft.etcd.gateway import EtcdApi
from hraft.etcd.grpc import GrpcServer
from hraft.etcd.messages import RangeRequest
from hraft.etcd.protobuf import encode, framed
from hraft.etcd.service import EtcdService
from hraft.http.site import HttpSite, MountedResource
from hraft.kv.commands import Set
from hraft.web.startup import StartupApi
from tests.http.resource_cases import application
from tests.support.web_doubles import Client, FakeLeaderHint, FakeLeaseClock, FakeNode, SiteHarness, get, post


def node(clock: Any = None) -> SiteHarness:
    """Return a node that answers at once, also clients of etcd."""
    fake = FakeNode(is_fresh=True)
    etcd = EtcdService(fake, FakeLeaseClock(fake))
    return SiteHarness(
        node=fake, clock=clock, extensions=lambda hub: [EtcdApi(etcd, hub)], http2=lambda api, hub: GrpcServer(api, etcd, hub)
    )


def mounted(served: SiteHarness) -> Client:
    return Client(application(served.site))


def ask(client: Client, request: bytes) -> tuple[int, bytes, bytes]:
    """Return the status, the head and the body of the response."""
    client.send(request)
    head, _, body = client.received().partition(b"\r\n\r\n")
    return int(head.split()[1]), head + b"\r\n", body


# --- Klein executes each request --------------------------------------------------------------------


@pytest.fixture
def executed(monkeypatch: pytest.MonkeyPatch) -> list[tuple[str, dict[str, bytes]]]:
    """The endpoints that Klein executes, and their arguments."""
    calls, execute = [], Klein.execute_endpoint

    def noting(app: Klein, endpoint: str, request: Any, **arguments: bytes) -> Any:
        calls.append((endpoint, arguments))
        return execute(app, endpoint, request, **arguments)

    monkeypatch.setattr(Klein, "execute_endpoint", noting)
    return calls


class Port(WrappingFactory):
    """Serves a factory on a free port, for one connection at a time."""

    def __init__(self, factory: Any) -> None:
        super().__init__(factory)
        self._port = reactor.listenTCP(0, self, interface="127.0.0.1")
        self.number = self._port.getHost().port
        self.disconnected: Deferred[None] = Deferred()

    def unregisterProtocol(self, protocol: Any) -> None:
        super().unregisterProtocol(protocol)
        reactor.callLater(0, self.disconnected.callback, None)

    async def status_of(self, method: str, path: str) -> int:
        self.disconnected = Deferred()
        client = AccumulatingProtocol()
        closed = client.closedDeferred = Deferred()
        await connectProtocol(TCP4ClientEndpoint(reactor, "127.0.0.1", self.number), client)
        client.transport.write(get(path, "Connection: close", method=method))
        await closed
        await self.disconnected
        return int(client.data.split()[1])

    async def close(self) -> None:
        await self._port.stopListening()


@pytest.mark.parametrize(("factory_of", "prefix"), [(lambda site: site, ""), (application, "/store")], ids=["port", "mounted"])
@pytest_twisted.ensureDeferred
async def test_klein_executes_each_request(executed: list[Any], factory_of: Callable[[HttpSite], Any], prefix: str) -> None:
    """Repeated and refused requests take no other way."""
    served = node(reactor)
    port = Port(factory_of(served.site))
    asked = [("GET", "/key/a"), ("GET", "/key/a"), ("PATCH", "/key/b"), ("GET", "/c")]
    statuses = [await port.status_of(method, prefix + path) for method, path in asked]
    await port.close()
    assert isinstance(served.api.resource, KleinResource)
    assert [200, 200, 405, 404] == statuses
    assert [{"key": b"a"}, {"key": b"a"}, {"key": b"b"}, {"rest": b"c"}] == [arguments for _, arguments in executed]


@pytest_twisted.ensureDeferred
async def test_klein_executes_the_requests_of_a_starting_node(executed: list[Any]) -> None:
    """It has an application of its own."""
    port = Port(HttpSite(StartupApi({}), reactor))
    statuses = [await port.status_of("GET", path) for path in ("/livez", "/readyz", "/key/a")]
    await port.close()
    assert [200, 503, 503] == statuses
    assert ["livez", "readyz", "other"] == [endpoint for endpoint, _ in executed]


class GrpcRange(Protocol):
    """Reads a key. `ended` fires with the trailers."""

    def __init__(self) -> None:
        self._h2 = H2Connection()
        self._trailers: dict[bytes, bytes] = {}
        self.ended: Deferred[dict[bytes, bytes]] = Deferred()

    def connectionMade(self) -> None:
        self._h2.initiate_connection()
        head = {":method": "POST", ":scheme": "http", ":path": "/etcdserverpb.KV/Range", ":authority": "localhost"}
        self._h2.send_headers(1, [*head.items(), ("content-type", "application/grpc")])
        self._h2.send_data(1, framed(encode(RangeRequest(b"a"))), end_stream=True)
        self.transport.write(self._h2.data_to_send())

    def dataReceived(self, data: bytes) -> None:
        for event in self._h2.receive_data(data):
            if isinstance(event, TrailersReceived):
                self._trailers = dict(event.headers)
                self.transport.loseConnection()

    def connectionLost(self, reason: Any = None) -> None:
        self.ended.callback(self._trailers)


@pytest_twisted.ensureDeferred
async def test_klein_executes_grpc_calls(executed: list[Any]) -> None:
    """Each method is a route."""
    port, call = Port(node(reactor).site), GrpcRange()
    await connectProtocol(TCP4ClientEndpoint(reactor, "127.0.0.1", port.number), call)
    trailers = await call.ended
    await port.disconnected
    await port.close()
    assert b"0" == trailers[b"grpc-status"]
    assert [("POST /etcdserverpb.KV/Range", {})] == executed


# --- paths ------------------------------------------------------------------------------------------


@pytest.mark.parametrize(("path", "key"), [("%ff%00", b"\xff\0"), ("/a//b/", b"/a//b/"), ("a%2Fb%2541%0A", b"a/b%41\n")])
def test_a_key_is_any_bytes(path: str, key: bytes) -> None:
    """It is decoded exactly once, on the port and under a Site."""
    served = node()
    served.node.put(Set(key, b"found"))
    for prefix, client in (("", served.connect()), ("/store", mounted(served)), ("/%73tore", mounted(served))):
        assert b"found" == ask(client, get(f"{prefix}/v1/kv/{path}?raw"))[2]


@pytest.mark.parametrize(
    ("method", "path", "status"), [("GET", "//key/a", 404), ("GET", "/v1//status", 404), ("delete", "/key/a", 405)]
)
def test_similar_requests_are_not_corrected(method: str, path: str, status: int) -> None:
    """Werkzeug alone would accept them, but a proxy that restricts paths or methods takes them for others."""
    served = node()
    for prefix, client in (("", served.connect()), ("/store", mounted(served))):
        assert status == ask(client, get(prefix + path, method=method))[0]


def test_below_a_route_of_klein() -> None:
    """An application that uses Klein itself returns the resource from a branch."""
    served, app = node(), Klein()
    app.route("/apps/<name>/store/", branch=True)(lambda request, name: MountedResource(served.site))
    client = Client(Site(app.resource(), reactor=served.clock))
    assert b'{"a/b":""}' == ask(client, get("/apps/x/store/key/a%2Fb"))[2]
    assert b"<title>hraft</title>" in ask(client, get("/apps/x/store/"))[2]


def test_at_the_root_of_a_site() -> None:
    """Only there does twisted.web pass on a target that is no path."""
    served = node()
    client = Client(Site(MountedResource(served.site), reactor=served.clock))
    for target in ("/key/a", "http://localhost:80/key/a?level=stale"):
        assert b'{"a":""}' == ask(client, get(target))[2]
    assert b"<title>hraft</title>" in ask(client, get("HTTP://localhost"))[2]
    assert 200 == ask(client, get("*", method="OPTIONS"))[0]
    assert 404 == ask(client, get("key/a"))[0]


# --- under a Site -----------------------------------------------------------------------------------


def test_the_prefix_alone_leads_to_the_dashboard() -> None:
    """Its links are relative."""
    status, head, _ = ask(mounted(node()), get("/store?a=b"))
    assert 307 == status
    assert b"Location: ./store/?a=b\r\n" in head


def test_locations() -> None:
    """One on this node has the prefix. The leader is only known by the address of its own port."""
    served = node()
    client = mounted(served)
    assert b"Location: /store/v1/leases/1\r\n" in ask(client, post(b'{"ttl":5}', path="/store/v1/leases"))[1]
    served.node.leads, served.node.known_leader = False, FakeLeaderHint()
    head = ask(client, post(b'{"ttl":5}', path="/store/v1/leases?redirect"))[1]
    assert b"Location: http://host1:11001/v1/leases?redirect\r\n" in head


def test_refusals_before_the_route() -> None:
    """The same as on the port."""
    client = mounted(node())
    for request, refusal in (
        (get("/store/key/a", "X-Hraft-Cluster: other"), (421, "wrong_cluster")),
        (post(b"x" * (limits.REQUEST_BODY_BYTES + 1), path="/store/key"), (413, "body_too_large")),
    ):
        status, _, body = ask(client, request)
        assert refusal == (status, json.loads(body)["code"])


def test_the_resource_follows_the_life_of_the_node() -> None:
    """It is mounted once. The Site may outlive the node, whose data must not be read any more."""
    served = node()
    site = HttpSite(StartupApi({}), served.clock)
    client = Client(application(site))
    assert b'"code":"joining"' in ask(client, get("/store/key/a"))[2]
    site.serve(served.api)
    assert 200 == ask(client, get("/store/key/a"))[0]
    site.drained()
    status, _, body = ask(client, get("/store/key/a"))
    assert (503, "stopping") == (status, json.loads(body)["code"])


def test_a_watch_under_a_site() -> None:
    """It gets changes, and ends with its client."""
    served = node()
    client = mounted(served)
    client.send(get("/store/v1/watch?prefix="))
    served.node.change(Set(b"a", b"changed"))
    served.clock.advance(0.1)
    assert b"changed" in client.received()
    client.hang_up()
    assert 0 == served.watchers_count


def test_each_message_of_an_etcd_watch_is_one_chunk() -> None:
    """Also one that is written in portions. Clients decode chunk by chunk."""
    served, value = node(), b"v" * 3 * limits.WATCH_PORTION_BYTES
    client = mounted(served)
    rest = ask(client, post(b'{"create_request":{"key":"YQ=="}}', path="/store/v3/watch"))[2]
    served.node.change(Set(b"a", value))
    served.clock.pump([0.1] * 5)
    served.site.drained()
    rest, messages = rest + client.received(), []
    while rest != b"0\r\n\r\n":
        size, _, rest = rest.partition(b"\r\n")
        messages.append(json.loads(rest[: int(size, 16)]))
        rest = rest[int(size, 16) + 2 :]
    assert messages[0]["result"]["created"]
    assert b64encode(value).decode() == messages[1]["result"]["events"][0]["kv"]["value"]


def test_a_client_of_a_site_that_disconnects() -> None:
    """Its read stops waiting for the leader."""
    served = SiteHarness()
    client = mounted(served)
    client.send(get("/store/v1/kv/a"))
    client.hang_up()
    assert [True] == [asked.is_cancelled for asked in served.node.asked]
