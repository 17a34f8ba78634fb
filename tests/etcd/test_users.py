"""The API of etcd with authentication: clients log in again after certain errors only, and see only keys that they may read."""

import json
from base64 import b64encode
from typing import Any

import pytest
from twisted.internet.task import Clock

from hraft.auth.logins import Logins
from hraft.etcd.gateway import EtcdApi
from hraft.etcd.service import EtcdService
from hraft.web.guard import Guard, Hosts
from tests.support.users_doubles import EVERYBODY, USERS, at_once
from tests.support.web_doubles import FakeLeaseClock, FakeNode, Reply, SiteHarness, post


def b64(text: str) -> str:
    return b64encode(text.encode()).decode()


class UserSite:
    """A node with users and the API of etcd. The user `web` has the lease 1, to which another user has attached a key."""

    def __init__(self) -> None:
        node: Any = FakeNode(is_fresh=True)
        logins = Logins(USERS, at_once, Clock().seconds)
        guard = Guard(Hosts(has_users=True), logins)
        service = EtcdService(node, FakeLeaseClock(node), logins)
        self.served = SiteHarness(node=node, guard=guard, extensions=lambda hub: [EtcdApi(service, hub)])
        node.put_line(1, b'{"op":"lease_grant","ttl_seconds":60,"owner":"web"}')
        node.put_line(2, b'{"op":"txn","then":[{"op":"put","key":"other/a","value":"SECRET","lease":1}]}')

    def ask(self, path: str, body: Any, token: str | None = None, method: str = "POST") -> Reply:
        """Send the headers and the body separately, as Python's http.client does."""
        client, data = self.served.connect(), json.dumps(body).encode()
        lines = [f"{method} /v3/{path} HTTP/1.1".replace("/v3//", "/"), "Host: localhost", f"Content-Length: {len(data)}"]
        lines += [] if token is None else [f"authorization: {token}"]
        client.send("\r\n".join([*lines, "", ""]).encode())
        client.send(data)
        head, _, content = client.received().partition(b"\r\n\r\n")
        client.hang_up()
        return Reply(int(head.split(b" ")[1]), {}, content)


def test_a_login() -> None:
    """The token is used as it is. Clients can get one, and the version and the members, without a token."""
    site = UserSite()
    assert site.ask("/version", {}, method="GET").json()["etcdserver"] == "3.5.24"
    token = site.ask("auth/authenticate", {"name": "admin", "password": "sesame:street"}).json()["token"]
    assert site.ask("kv/range", {"key": b64("other/a")}, token).json()["count"] == "1"


def test_the_members() -> None:
    """Clients ask before they log in. Others than users get only the addresses to connect to, and foreign pages nothing."""
    site = UserSite()
    for token in (None, "an old token"):
        reply = site.ask("cluster/member/list", {}, token)
        assert [{"ID", "clientURLs"}, {"ID", "clientURLs"}, {"ID"}] == [set(member) for member in reply.json()["members"]]
    found = site.ask("cluster/member/list", {}, EVERYBODY["reader"]).json()["members"]
    assert [("node0", ["http://host0:12000"])] == [(each["name"], each["peerURLs"]) for each in found][:1]
    client = site.served.connect()
    client.send(post(b"{}", "Origin: http://evil.example", path="/v3/cluster/member/list"))
    assert client.received().startswith(b"HTTP/1.1 403 ")


@pytest.mark.parametrize(
    ("path", "body", "token", "expected"),
    [
        ("auth/authenticate", {"name": "admin", "password": "wrong"}, None, (400, 3)),
        ("auth/authenticate", {"name": "\ud800", "password": "\ud800"}, None, (400, 3)),
        ("kv/range", {"key": "YQ=="}, None, (400, 3)),
        ("kv/range", {"key": "YQ=="}, "an old token", (401, 16)),
        ("kv/compaction", {"revision": 1}, EVERYBODY["writer"], (403, 7)),
    ],
)
def test_errors(path: str, body: Any, token: str | None, expected: tuple[int, int]) -> None:
    """Without a token: log in; with an old one: log in again."""
    reply = UserSite().ask(path, body, token)
    assert (reply.status, reply.json()["code"]) == expected


_READ = {"key": b64("other/a")}


@pytest.mark.parametrize(
    ("path", "body"),
    [
        ("kv/range", _READ),
        ("kv/range", {"key": "AA==", "range_end": "AA==", "count_only": True}),
        ("kv/range", {**_READ, "revision": 1}),
        ("kv/txn", {"compare": [_READ]}),
        ("kv/txn", {"compare": [{**_READ, "target": "CREATE", "create_revision": 1, "result": "NOT_EQUAL"}]}),
        ("kv/txn", {"failure": [{"request_txn": {"compare": [_READ]}}]}),
        ("kv/txn", {"success": [{"request_txn": {"failure": [{"request_range": _READ}]}}]}),
        ("kv/txn", {"success": [{"request_range": {**_READ, "revision": 1}}]}),
        ("kv/put", {**_READ, "prev_kv": True}),
        ("kv/deleterange", {**_READ, "prev_kv": True}),
        ("watch", {"create_request": _READ}),
        ("lease/timetolive", {"ID": 1, "keys": True}),
        ("lease/leases", {}),
    ],
)
def test_keys_of_others_are_hidden(path: str, body: Any) -> None:
    """Also their number, their presence, and their names in an own lease."""
    reply = UserSite().ask(path, body, EVERYBODY["web"])
    assert reply.status == 403
    assert b64("other/a").encode() not in reply.body


def test_an_unknown_lease() -> None:
    """A client that has moved from etcd renews its old lease once. An error would make Patroni stop PostgreSQL."""
    assert UserSite().ask("lease/keepalive", {"ID": "7587862094182739000"}, EVERYBODY["web"]).json() == {"result": {}}
