"""A node in memory with few places for connections, and with all of its doors."""

from typing import Any

from h2.config import H2Configuration
from h2.connection import H2Connection
from msgspec import Struct
from twisted.internet.task import Clock

from hraft.auth.logins import Logins
from hraft.etcd.gateway import EtcdApi
from hraft.etcd.grpc import GrpcServer
from hraft.etcd.protobuf import encode, framed
from hraft.etcd.service import EtcdService
from hraft.web.guard import Guard, Hosts
from tests.support.users_doubles import EVERYBODY, USERS, at_once
from tests.support.web_doubles import Client, FakeLeaseClock, FakeNode, SiteHarness, post


class FullNode:
    """Has USERS, unless `has_logins` is false."""

    def __init__(self, connections_count: int, has_logins: bool = True) -> None:
        self.clock = Clock()
        self.node: Any = FakeNode(is_fresh=True)
        self.logins = Logins(USERS, at_once, self.clock.seconds) if has_logins else None
        leases: Any = FakeLeaseClock(self.node, clock=self.clock)
        etcd = EtcdService(self.node, leases, self.logins)
        self.served = SiteHarness(
            node=self.node,
            clock=self.clock,
            connections_count=connections_count,
            guard=Guard(Hosts(has_users=has_logins), self.logins),
            extensions=lambda hub: [EtcdApi(etcd, hub)],
            http2=lambda api, hub: GrpcServer(api, etcd, hub),
        )

    def connect(self) -> Client:
        return self.served.connect()

    def status_of(self, request: bytes) -> int:
        """Return the status of a request on a new connection."""
        client = self.connect()
        client.send(request)
        self.clock.advance(0)
        return int(client.received().split()[1])

    def status_of_a_write(self) -> int:
        """Return the status of a user's write on a new connection."""
        return self.status_of(post(b'{"a":"b"}', f"Authorization: {EVERYBODY['writer']}"))


class GrpcClient:
    """Calls methods on one connection, and reads nothing."""

    def __init__(self, node: FullNode) -> None:
        self._clock = node.clock
        self.client = node.connect()
        self._h2 = H2Connection(H2Configuration(client_side=True))
        self._h2.initiate_connection()

    def open(self, path: str, token: str | None = None) -> int:
        """Begin a call, and return the number of its stream. The next `send` sends the headers."""
        number: int = self._h2.get_next_available_stream_id()
        head = {":method": "POST", ":scheme": "http", ":path": path, ":authority": "h", "content-type": "application/grpc"}
        self._h2.send_headers(number, [*head.items(), *([] if token is None else [("token", token)])])
        return number

    def send(self, number: int, message: Struct | bytes | None, is_last: bool = False) -> None:
        """Send a message, an empty one for None, or these bytes."""
        if not isinstance(message, bytes):
            message = framed(b"" if message is None else encode(message))
        self._h2.send_data(number, message, end_stream=is_last)
        self.client.send(self._h2.data_to_send())
        self._clock.advance(0)

    def call(self, path: str, message: Struct | None = None, token: str | None = None, is_last: bool = True) -> int:
        number = self.open(path, token)
        self.send(number, message, is_last)
        return number
