"""What test_endings.py shares with its slow tests in tests/slow/edges/http."""

from __future__ import annotations

from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.events import DataReceived, StreamEnded

from hraft.etcd import messages as m
from hraft.etcd.gateway import EtcdApi
from hraft.etcd.grpc import GrpcServer
from hraft.etcd.protobuf import encode, framed
from hraft.etcd.service import EtcdService
from hraft.web.guard import Guard, Hosts
from tests.support.counted_turns import CallClock
from tests.support.web_doubles import FakeLeaseClock, FakeNode, SiteHarness

COUNT = 200


TURN_SECONDS = 0.025


def serve(logins=None):
    node, clock = FakeNode(is_fresh=True), CallClock()
    service = EtcdService(node, FakeLeaseClock(node, clock=clock), logins)
    served = SiteHarness(
        node=node,
        clock=clock,
        guard=None if logins is None else Guard(Hosts(has_users=True), logins),
        extensions=lambda hub: [EtcdApi(service, hub)],
        http2=lambda api, hub: GrpcServer(api, service, hub),
    )
    served.hub = served.api.http2.hub
    return served


class GrpcClient:
    """Opens streams in which it sends the same request several times."""

    def __init__(self, served, path, request, streams_count, requests_count=1, headers=()):
        self.client, self.h2 = served.connect(), H2Connection(H2Configuration(client_side=True))
        self.h2.initiate_connection()
        head = {":method": "POST", ":scheme": "http", ":path": path, ":authority": "a", "content-type": "application/grpc"}
        for number in range(1, 2 * streams_count, 2):
            self.h2.send_headers(number, [*head.items(), ("authorization", "Bearer ada"), *headers])
            self.h2.send_data(number, framed(encode(request)) * requests_count)
        self.client.send(self.h2.data_to_send())
        served.clock.advance(0)
        assert self.received()[1] == 0

    def received(self):
        """Return the new data, and how many streams have ended."""
        events = self.h2.receive_data(self.client.received())
        data = b"".join(event.data for event in events if isinstance(event, DataReceived))
        return data, sum(isinstance(event, StreamEnded) for event in events)


def grpc_watches(served, streams_count, watches_count=1):
    return GrpcClient(
        served, "/etcdserverpb.Watch/Watch", m.WatchRequest(m.WatchCreateRequest(b"k")), streams_count, watches_count
    )
