"""On a full node with logins, only a user keeps a place."""

import pytest

from hraft.etcd import messages as m
from hraft.http.admission import KEPT_SECONDS, SERVED
from tests.support.full_nodes import FullNode, GrpcClient
from tests.support.users_doubles import EVERYBODY, USERS
from tests.support.web_doubles import get, post

PUBLIC = [get("/v1/discovery"), post(b"{}", path="/v3/cluster/member/list")]
READER = f"Authorization: {EVERYBODY['reader']}"
RANGE = "/etcdserverpb.KV/Range"
MEMBERS = "/etcdserverpb.Cluster/MemberList"


@pytest.mark.parametrize("has_logins", [True, False])
@pytest.mark.parametrize("request_bytes", PUBLIC)
def test_a_public_route_earns_a_place_only_without_logins(request_bytes, has_logins):
    node = FullNode(1, has_logins=has_logins)
    node.connect().send(request_bytes)
    assert node.status_of_a_write() == (200 if has_logins else 503)


@pytest.mark.parametrize("has_logins", [True, False])
@pytest.mark.parametrize("path", [MEMBERS, "/grpc.health.v1.Health/Watch"])
def test_a_public_call_of_grpc_earns_a_place_only_without_logins(path, has_logins):
    node = FullNode(1, has_logins=has_logins)
    GrpcClient(node).call(path)
    assert node.status_of_a_write() == (200 if has_logins else 503)


def test_a_user_keeps_its_place_after_a_request_without_a_login():
    node = FullNode(1)
    node.connect().send(get("/key/a", READER) + get("/livez"))
    assert node.status_of_a_write() == 503


@pytest.mark.parametrize(
    ("path", "message", "token"),
    [
        (RANGE, m.RangeRequest(b"a"), EVERYBODY["reader"]),
        (RANGE, m.RangeRequest(b"a"), EVERYBODY["admin"]),
        ("/etcdserverpb.Auth/Authenticate", m.AuthenticateRequest("admin", "sesame:street"), None),
    ],
)
def test_a_user_of_grpc_keeps_its_place(path, message, token):
    node = FullNode(1)
    GrpcClient(node).call(path, message, token)
    assert node.status_of_a_write() == 503


@pytest.mark.parametrize("way", ["http", "grpc", "watch"])
def test_a_removed_user_cannot_keep_its_place(way):
    node = FullNode(1)
    if way == "http":
        client = node.connect()
        client.send(get("/key/a", READER))
    else:
        client = GrpcClient(node)
        client.call(RANGE, m.RangeRequest(b"a"), EVERYBODY["reader"])
        progress = m.WatchRequest(progress_request=m.WatchProgressRequest())
        stream = client.call("/etcdserverpb.Watch/Watch", progress, EVERYBODY["reader"], is_last=False)
    node.logins.replace({name: user for name, user in USERS.items() if name != "reader"})
    for _ in range(3 * int(KEPT_SECONDS[SERVED])):
        node.clock.advance(1)
        if way == "http":
            client.send(PUBLIC[0])
        elif way == "grpc":
            client.call(MEMBERS)
        else:  # An empty range is refused before the login is checked.
            client.send(stream, m.WatchRequest(m.WatchCreateRequest(b"b", b"a")))
    assert node.status_of_a_write() == 200
