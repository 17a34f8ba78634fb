"""A closed gRPC connection is freed without a garbage collection, in every state."""

from collections.abc import Iterator
from typing import Any

import pytest
from h2.connection import H2Connection
from msgspec import Struct

import twisted
from hraft import limits
from hraft.etcd import messages
from hraft.etcd.grpc import GrpcServer
from hraft.etcd.protobuf import encode, framed
from hraft.etcd.service import EtcdService
from hraft.kv.commands import GrantLease, Put, Transaction, encode_command
from tests.support.cycles import cyclic_garbage
from tests.support.web_doubles import FakeLeaseClock, FakeNode, SiteHarness, tls


def call(method: str, message: Struct | bytes, is_cancelled: bool = False) -> bytes:
    """Return all that a client sends for one call."""
    h2 = H2Connection()
    h2.initiate_connection()
    head = {":method": "POST", ":scheme": "http", ":path": method, ":authority": "h", "content-type": "application/grpc"}
    h2.send_headers(1, [*head.items()])
    h2.send_data(1, message if isinstance(message, bytes) else framed(encode(message)))
    if is_cancelled:
        h2.reset_stream(1)
    return h2.data_to_send()


PUT = "/etcdserverpb.KV/Put"
WATCH = "/etcdserverpb.Watch/Watch"
KEEP_ALIVE = "/etcdserverpb.Lease/LeaseKeepAlive"
LOCK = "/v3lockpb.Lock/Lock"
#: Lease 1 holds the lock "held".
HOLDER, WAITER = 1, 2
POINTS = {
    "put": call(PUT, messages.PutRequest(b"a", b"1")),
    "range": call("/etcdserverpb.KV/Range", messages.RangeRequest(b"a")),
    "half a message": call(PUT, b"\0\0\0\1\0abc"),
    "watch": call(WATCH, messages.WatchRequest(messages.WatchCreateRequest(b"a"))),
    "renewal": call(KEEP_ALIVE, messages.LeaseRequest(HOLDER)),
    "renewal of an unknown lease": call(KEEP_ALIVE, messages.LeaseRequest(99)),
    "time of an unknown lease": call("/etcdserverpb.Lease/LeaseTimeToLive", messages.LeaseRequest(99)),
    "observe": call("/v3electionpb.Election/Observe", messages.LeaderRequest(b"held")),
    "health": call("/grpc.health.v1.Health/Watch", messages.HealthCheckRequest()),
    "lock": call(LOCK, messages.LockRequest(b"held", WAITER)),
    "cancelled lock": call(LOCK, messages.LockRequest(b"held", WAITER), is_cancelled=True),
    "lock with an unknown lease": call(LOCK, messages.LockRequest(b"held", 99)),
    "put without a key": call(PUT, messages.PutRequest(b"", b"1")),
    "put with an unknown lease": call(PUT, messages.PutRequest(b"a", b"1", 99)),
    "unknown method": call("/etcdserverpb.KV/Nothing", framed(b"")),
    "malformed message": call(PUT, framed(b"\xff")),
    "malformed watch": call(WATCH, framed(b"\xff")),
    "message that is too large": call(PUT, b"\0\x7f\0\0\0"),
    "malformed frame": call(PUT, b"") + bytes(9),
}


@pytest.fixture(params=["plain", "TLS"])
def served(request: pytest.FixtureRequest) -> Iterator[SiteHarness]:
    before, tls["is_used"] = tls["is_used"], request.param == "TLS"
    node: Any = FakeNode(is_fresh=True)
    leases: Any = FakeLeaseClock(node)
    service = EtcdService(node, leases, None)
    for index in (HOLDER, WAITER):
        node.put_line(index, encode_command(GrantLease(60)))
    node.put(Transaction((), (Put(b"held/1", b"", HOLDER),)))
    assert node.state_machine.lease(WAITER) is not None
    yield SiteHarness(node=node, clock=leases.clock, http2=lambda api, hub: GrpcServer(api, service, hub))
    tls["is_used"] = before


def connect_and_hang_up(served: SiteHarness, data: bytes) -> None:
    client = served.connect()
    served.clients.clear()
    client.send(data)
    served.clock.advance(0)
    if client.transport.connected:
        client.hang_up()
    # A real transport does that when it is lost.
    client.transport.protocol = None
    client.transport.producer = None
    served.clock.advance(0)
    while served.node.asked:
        served.node.asked.pop().answer.cancel()
    served.clock.advance(limits.REQUEST_TIMEOUT_SECONDS)


@pytest.mark.parametrize("is_answered", [True, False], ids=["answered", "waiting"])
@pytest.mark.parametrize("point", POINTS)
def test_released_without_a_garbage_collection(served: SiteHarness, point: str, is_answered: bool) -> None:
    served.node.at_once = served.node.is_fresh = is_answered
    connect_and_hang_up(served, POINTS[point])  # Objects that are created only once exist from now on.
    kept = cyclic_garbage(lambda: connect_and_hang_up(served, POINTS[point]))
    if (twisted.version.major, twisted.version.minor) < (26, 10):
        # Twisted's own TLS connections refer to themselves there, and a Failure that was raised can do so, too.
        # These cycles must not keep the state of HTTP/2 or of a call.
        kept = {name for name in kept if name.startswith(("h2.", "hpack.", "hraft.etcd.", "hraft.http.h2_state."))}
    assert set() == kept
