"""What test_large_responses.py shares with its slow tests in tests/slow/edges/etcd."""

from __future__ import annotations

import pytest
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.events import DataReceived
from h2.settings import SettingCodes

from hraft.etcd import messages as m
from hraft.etcd.gateway import EtcdApi
from hraft.etcd.grpc import GrpcServer
from hraft.etcd.protobuf import encode, framed
from hraft.etcd.service import EtcdService
from tests.support.counted_turns import CallClock
from tests.support.web_doubles import FakeLeaseClock, FakeNode, SiteHarness, post

ALL = m.RangeRequest(b"k/", b"k0")


@pytest.fixture
def served():
    node, clock = FakeNode(is_fresh=True), CallClock()
    service = EtcdService(node, FakeLeaseClock(node, clock=clock))
    return SiteHarness(
        node=node,
        clock=clock,
        extensions=lambda hub: [EtcdApi(service, hub)],
        http2=lambda api, hub: GrpcServer(api, service, hub),
    )


def grpc_call(served, method, message):
    """Return the client, and a function that returns the data of the response so far."""
    client, h2, data = served.connect(), H2Connection(H2Configuration(client_side=True)), bytearray()
    h2.initiate_connection()
    h2.update_settings({SettingCodes.INITIAL_WINDOW_SIZE: 2**30})
    h2.increment_flow_control_window(2**30)
    head = {":method": "POST", ":scheme": "http", ":path": f"/etcdserverpb.{method}", ":authority": "a"}
    h2.send_headers(1, [*head.items(), ("content-type", "application/grpc")])
    h2.send_data(1, message if isinstance(message, bytes) else framed(encode(message)))
    client.send(h2.data_to_send())

    def response():
        while received := client.received():
            data.extend(b"".join(event.data for event in h2.receive_data(received) if isinstance(event, DataReceived)))
        return bytes(data)

    return client, response


def gateway_call(served, path, message):
    client = served.connect()
    client.send(post(m._encode(m.document_of(message)), path=f"/v3/kv/{path}"))
    return client


def transaction(*ranges):
    return m.TxnRequest(success=[m.RequestOp(each) for each in ranges])
