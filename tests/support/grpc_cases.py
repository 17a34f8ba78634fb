"""The base of tests that call a node through gRPC."""

from typing import Any, TypeVar

from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.errors import ErrorCodes
from h2.events import ConnectionTerminated, DataReceived, Event, ResponseReceived, StreamEnded, TrailersReceived
from msgspec import Struct

from hraft.auth.logins import Logins
from hraft.etcd.grpc import GrpcServer
from hraft.etcd.protobuf import decode, encode, framed
from hraft.etcd.service import EtcdService
from hraft.web.guard import Guard, Hosts
from tests.support.site_cases import SiteTestCase
from tests.support.web_doubles import FakeLeaseClock, FakeNode, SiteHarness

T = TypeVar("T", bound=Struct)


class GrpcTestCase(SiteTestCase):
    """A node that answers at once, and a connection to its gRPC API."""

    logins: Logins | None = None

    def setUp(self) -> None:
        self.node: Any = FakeNode(is_fresh=True)
        self.service = service = EtcdService(self.node, FakeLeaseClock(self.node), self.logins)  # type: ignore[arg-type]
        guard = None if self.logins is None else Guard(Hosts(has_users=True), self.logins)
        self.served = SiteHarness(node=self.node, guard=guard, http2=lambda api, hub: GrpcServer(api, service, hub))
        self.clock = self.served.clock
        self.client = self.served.connect()
        self.h2 = H2Connection(H2Configuration(client_side=True, header_encoding="utf-8"))
        self.h2.initiate_connection()
        #: What came in each stream: headers, messages, and the trailers.
        self.heads: dict[int, dict[str, str]] = {}
        self.data: dict[int, bytearray] = {}
        self.ends: dict[int, dict[str, str]] = {}

    def talk(self) -> None:
        """Exchange data until both ends are idle."""
        while True:
            data = self.h2.data_to_send()
            if data and not self.client.is_closed:
                self.client.send(data)
            self.clock.advance(0)
            received = self.client.received()
            if not (data or received):
                return
            for event in self.h2.receive_data(received):
                self.seen(event)

    def seen(self, event: Event) -> None:
        if isinstance(event, ResponseReceived):
            self.heads[event.stream_id or 0] = dict(event.headers or ())  # type: ignore[arg-type]
        elif isinstance(event, DataReceived):
            self.data.setdefault(event.stream_id or 0, bytearray()).extend(event.data or b"")
            self.h2.acknowledge_received_data(event.flow_controlled_length or 0, event.stream_id or 0)
        elif isinstance(event, TrailersReceived):
            self.ends[event.stream_id or 0] = dict(event.headers or ())  # type: ignore[arg-type]
        elif isinstance(event, StreamEnded):
            self.ends.setdefault(event.stream_id or 0, self.heads.get(event.stream_id or 0, {}))
        elif isinstance(event, ConnectionTerminated):
            self.assertEqual(ErrorCodes.NO_ERROR, event.error_code)

    def open(self, method: str, **metadata: str) -> int:
        """Begin a stream."""
        number: int = self.h2.get_next_available_stream_id()
        head = {":method": "POST", ":scheme": "http", ":path": f"/etcdserverpb.{method}", ":authority": "db.example"}
        headers = {**head, "content-type": "application/grpc", "te": "trailers", **metadata}
        self.h2.send_headers(number, [*headers.items()])
        return number

    def send(self, number: int, message: Struct, is_last: bool = False) -> None:
        self.h2.send_data(number, framed(encode(message)), end_stream=is_last)
        self.talk()

    def messages(self, number: int, kind: type[T]) -> list[T]:
        """What came in a stream since the last time."""
        data, found = self.data.get(number, bytearray()), []
        while data:
            size = int.from_bytes(data[1:5], "big")
            found.append(decode(kind, bytes(data[5 : 5 + size])))
            del data[: 5 + size]
        return found

    def call(self, method: str, message: Struct, kind: type[T], **metadata: str) -> T:
        number = self.open(method, **metadata)
        self.send(number, message, is_last=True)
        self.assertEqual("0", self.ends[number].get("grpc-status"), self.ends[number])
        [answer] = self.messages(number, kind)
        return answer

    def failed(self, method: str, message: Struct, **metadata: str) -> tuple[int, str]:
        """The code and text of an error, which comes alone: the headers are the trailers."""
        number = self.open(method, **metadata)
        self.send(number, message, is_last=True)
        self.assertEqual(("200", None), (self.heads[number][":status"], self.data.get(number)))
        return int(self.ends[number]["grpc-status"]), self.ends[number]["grpc-message"]
