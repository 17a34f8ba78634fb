"""Each guard applies alike to the doors of a node: the HTTP port, gRPC, a resource in a twisted.web Site, and a batch.

The tests use the calls of etcd. A batch has their counterparts for one key, and no streams or large messages.
"""

import json
from base64 import b64encode
from typing import Any
from urllib.parse import unquote

import msgspec
import pytest
import pytest_twisted
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.events import DataReceived, ResponseReceived, TrailersReceived
from msgspec import Struct
from twisted.internet import reactor
from twisted.internet.defer import Deferred, fail
from twisted.internet.endpoints import TCP4ClientEndpoint, connectProtocol
from twisted.internet.task import Clock, deferLater
from twisted.internet.testing import AccumulatingProtocol
from twisted.protocols.policies import ProtocolWrapper, WrappingFactory

from hraft import limits
from hraft.auth.logins import FAILED_LOGINS_OF_USER_COUNT, Logins
from hraft.errors import QuotaExceeded
from hraft.etcd import messages as m
from hraft.etcd.gateway import EtcdApi
from hraft.etcd.grpc import GrpcServer
from hraft.etcd.protobuf import decode, encode, framed
from hraft.etcd.service import CALLS, EtcdService
from hraft.http.memory import UNCOUNTED_BYTES
from hraft.kv.commands import Set, SetMany
from hraft.web.access_log import access_log
from hraft.web.admin.top import Sample
from hraft.web.guard import Guard, Hosts
from tests.http.resource_cases import application
from tests.support.users_doubles import EVERYBODY, USERS, at_once, basic
from tests.support.web_doubles import FakeLeaseClock, FakeNode, SiteHarness, get, post

PATHS = {"Watch/Watch": "watch", **{call.name: call.paths[0] for call in CALLS if call.paths}}
LARGE = b"x" * 1_000_000
WATCH = m.WatchRequest(m.WatchCreateRequest(b"web/a"))
OK = (0, "")


class Door:
    """A node with users, an access log, and a sample as for `hraft top`. It has room for six watches."""

    def __init__(self) -> None:
        self.clock, self.node = Clock(), FakeNode(is_fresh=True)
        self.lines: list[str] = []
        self.sample = Sample()
        logins = Logins(USERS, at_once, self.clock.seconds)
        etcd = EtcdService(self.node, FakeLeaseClock(self.node), logins)
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(limits, "WATCHERS_COUNT", 6)
            self.served = SiteHarness(
                node=self.node,
                clock=self.clock,
                guard=Guard(Hosts(has_users=True), logins),
                observers=[access_log(self.lines.append, lambda: 0.0), self.sample],
                extensions=lambda hub: [EtcdApi(etcd, hub)],
                http2=lambda api, hub: GrpcServer(api, etcd, hub),
            )
        self.memory = self.served.site.memory
        self.hub = self.served.api.http2.hub

    @property
    def logged(self) -> list[tuple[str, int]]:
        """The user and the status in each line of the access log."""
        return [(line.split()[2], int(line.split()[-3])) for line in self.lines]

    async def begin(self, name: str, message: Struct, who: str = "writer") -> Any:
        """Send a call, and return when the node has received it. The client reads nothing yet."""
        raise NotImplementedError

    async def result(self, call: Any) -> tuple[int, str]:
        """Read a response to its end, and return the code and the text of its error."""
        raise NotImplementedError

    async def ask(self, name: str, message: Struct, who: str = "writer") -> tuple[int, str]:
        return await self.result(await self.begin(name, message, who))

    async def close(self) -> None:
        for client in self.served.clients:
            if not client.is_closed:
                client.hang_up()


def json_request(name: str, message: Struct, who: str, prefix: str = "") -> bytes:
    login = EVERYBODY.get(who, who)
    headers = ["Connection: close", *([] if login is None else [f"Authorization: {login}"])]
    return post(msgspec.json.encode(m.document_of(message)), *headers, path=f"{prefix}/v3/{PATHS[name]}")


def json_result(data: bytes) -> tuple[int, str]:
    head, _, body = data.partition(b"\r\n\r\n")
    if head.startswith(b"HTTP/1.1 200"):
        return OK
    found = json.loads(body)
    error = found["error"] if isinstance(found.get("error"), dict) else found
    return error.get("grpc_code") or found.get("status") or found["code"], found.get("detail") or error["message"]


class HttpPort(Door):
    async def begin(self, name: str, message: Struct, who: str = "writer") -> Any:
        client = self.served.connect()
        client.transport.is_slow_to_send = True
        client.send(json_request(name, message, who))
        self.clock.advance(0)
        return client

    async def result(self, call: Any) -> tuple[int, str]:
        call.data = b""
        while data := call.received():
            call.data += data
            self.clock.advance(0)
        return json_result(call.data)


class Batch(HttpPort):
    """Each put and get is the only part of a batch."""

    CODES = {200: 0, 404: 0, 401: 16, 403: 7, 503: 14, 507: 8}

    async def begin(self, name: str, message: Any, who: str = "writer") -> Any:
        if name not in ("KV/Put", "KV/Range"):
            return await super().begin(name, message, who)
        part = {"method": "GET", "path": f"/v1/kv/{message.key.decode()}"}
        part |= {"method": "PUT", "body": message.value.decode()} if name == "KV/Put" else {}
        client, login = self.served.connect(), EVERYBODY.get(who, who)
        client.send(post(json.dumps({"requests": [part]}).encode(), f"Authorization: {login}", path="/v1/batch"))
        client.is_batch = True
        self.clock.advance(0)
        return client

    async def result(self, call: Any) -> tuple[int, str]:
        if not hasattr(call, "is_batch"):
            return await super().result(call)
        found = json.loads(call.received().partition(b"\r\n\r\n")[2])
        [answer] = found.get("responses", [{"status": found.get("status"), "body": found}])
        code = self.CODES[answer["status"]]
        return code, answer["body"]["detail"] if code else ""


class Mounted(Door):
    """With real sockets. The reactor sends nothing until a test awaits something, so until then each client is slow."""

    def __init__(self) -> None:
        super().__init__()
        door = self
        self._left_bytes = 0
        self._arrived: Deferred[None] = Deferred()
        self._clients: list[Any] = []

        class Noting(ProtocolWrapper):
            def dataReceived(self, data: bytes) -> None:
                super().dataReceived(data)
                door.clock.advance(0)
                door._left_bytes -= len(data)
                if not door._left_bytes:
                    door._arrived.callback(None)

        self._factory = WrappingFactory(application(self.served.site))
        self._factory.protocol = Noting
        self._port = reactor.listenTCP(0, self._factory, interface="127.0.0.1")

    async def begin(self, name: str, message: Struct, who: str = "writer") -> Any:
        client, data = AccumulatingProtocol(), json_request(name, message, who, "/store")
        client.ended = client.closedDeferred = Deferred()
        self._clients.append(client)
        await connectProtocol(TCP4ClientEndpoint(reactor, "127.0.0.1", self._port.getHost().port), client)
        self._left_bytes, self._arrived = len(data), Deferred()
        client.transport.write(data)
        await self._arrived
        return client

    async def result(self, call: Any) -> tuple[int, str]:
        while not call.closed:
            await self._turn()
        return json_result(call.data)

    async def _turn(self) -> None:
        await deferLater(reactor, 0)
        self.clock.advance(0)

    async def close(self) -> None:
        await self._port.stopListening()
        for client in self._clients:
            if not client.closed:
                client.transport.abortConnection()
        while self._factory.protocols or not all(client.closed for client in self._clients):
            await self._turn()


class GrpcClient:
    """One connection. It receives no more than its window of 64 KiB until it `is_reading`."""

    def __init__(self, door: Door) -> None:
        self._clock, self._client = door.clock, door.served.connect()
        self._h2 = H2Connection(H2Configuration(client_side=True, header_encoding="utf-8"))
        self._h2.initiate_connection()
        self._unacknowledged: list[tuple[int, int]] = []
        self.is_reading = False
        self.data = b""
        self.results: dict[int, tuple[int, str]] = {}

    def open(self, name: str, who: str) -> int:
        number, login = self._h2.get_next_available_stream_id(), EVERYBODY.get(who, who)
        head = {":method": "POST", ":scheme": "http", ":path": f"/etcdserverpb.{name}", ":authority": "localhost"}
        self._h2.send_headers(number, [*head.items(), ("content-type", "application/grpc"), *[("token", login)] * bool(login)])
        return number

    def send(self, number: int, data: bytes) -> None:
        for start in range(0, len(data), 16_000):
            if number not in self.results:
                self._h2.send_data(number, data[start : start + 16_000])
                self.talk()

    def talk(self) -> None:
        while True:
            while self.is_reading and self._unacknowledged:
                self._h2.acknowledge_received_data(*self._unacknowledged.pop())
            data = self._h2.data_to_send()
            if data and not self._client.is_closed:
                self._client.send(data)
            self._clock.advance(0)
            received = self._client.received()
            if not (data or received):
                return
            for event in self._h2.receive_data(received):
                if isinstance(event, DataReceived):
                    self.data += event.data
                    self._unacknowledged.append((event.flow_controlled_length, event.stream_id))
                elif isinstance(event, ResponseReceived | TrailersReceived) and "grpc-status" in (end := dict(event.headers)):
                    self.results[event.stream_id] = int(end["grpc-status"]), unquote(end["grpc-message"])

    def watch_messages(self) -> list[m.WatchResponse]:
        found, data = [], self.data
        while data:
            end = 5 + int.from_bytes(data[1:5], "big")
            found.append(decode(m.WatchResponse, data[5:end]))
            data = data[end:]
        return found


class Grpc(Door):
    async def begin(self, name: str, message: Struct, who: str = "writer") -> Any:
        client = GrpcClient(self)
        client.name = name
        client.send(client.open(name, who), framed(encode(message)))
        return client

    async def result(self, call: Any) -> tuple[int, str]:
        call.is_reading = True
        call.talk()
        if call.name == "Watch/Watch" and 1 not in call.results:
            return 8, call.watch_messages()[-1].cancel_reason  # A refused watch has no code of its own.
        return call.results[1]


@pytest_twisted.async_yield_fixture(params=[HttpPort, Grpc, Mounted])
async def door(request: Any) -> Any:
    made = request.param()
    yield made
    await made.close()
    assert (0, 0) == (made.memory.used_bytes, len(made.hub))


@pytest_twisted.async_yield_fixture(params=[HttpPort, Grpc, Mounted, Batch])
async def any_door(request: Any) -> Any:
    made = request.param()
    yield made
    await made.close()
    assert 0 == made.memory.used_bytes


# --- all doors --------------------------------------------------------------------------------------


@pytest.mark.parametrize("value", [b"small", LARGE], ids=["small", "large"])
@pytest_twisted.ensureDeferred
async def test_permissions(any_door: Door, value: bytes) -> None:
    """Each call has one line in the access log and counts for `hraft top`, wherever it is refused."""
    door = any_door
    value = value[: limits.BATCH_BYTES // 2] if isinstance(door, Batch) else value
    asked = [("wrong", b"web/a"), ("reader", b"web/a"), ("web", b"other/a"), ("web", b"web/a")]
    codes = [(await door.ask("KV/Put", m.PutRequest(key, value), who))[0] for who, key in asked]
    assert [16, 7, 7, 0] == codes
    assert 1 == door.node.state_machine.revision
    assert [("-", 401), ("reader", 403), ("web", 403), ("web", 200)] == door.logged
    assert ([3, 1] if isinstance(door, Batch) else [4]) == [route.count for route in door.sample.document(1).routes]


@pytest_twisted.ensureDeferred
async def test_the_access_log_has_the_changes(any_door: Door) -> None:
    await any_door.ask("KV/Put", m.PutRequest(b"web/a", b"SECRET"))
    await any_door.ask("KV/DeleteRange", m.DeleteRangeRequest(b"web/", b"web0"))
    assert [(line.split()[2], *line.split()[-5:-3]) for line in any_door.lines] == [
        ("writer", "revision=1", "put=web/a"),
        ("writer", "revision=2", "delete_range=web/,web0"),
    ]


@pytest_twisted.ensureDeferred
async def test_top_shows_the_keys(any_door: Door) -> None:
    """The access log also names the protocol."""
    door = any_door
    for _ in range(3):
        await door.ask("KV/Put", m.PutRequest(b"web/a"))
    assert [("web/", 3)] == [(use.name, use.count) for use in door.sample.document(1).prefixes]
    assert {Grpc: "KV/Put HTTP/2.0", Batch: "PUT /v1/kv/web/a HTTP/1.1"}.get(type(door), "/v3/kv/put HTTP/1.1") in door.lines[0]


@pytest_twisted.ensureDeferred
async def test_a_request_that_is_too_large(door: Door) -> None:
    """gRPC has the limit and the code of etcd."""
    code, _ = await door.ask("KV/Put", m.PutRequest(b"a", LARGE * 3))
    assert ((8, 429) if isinstance(door, Grpc) else (413, 413)) == (code, *(status for _, status in door.logged))


@pytest_twisted.ensureDeferred
async def test_the_quota(any_door: Door) -> None:
    """Writes are refused, and reads continue."""
    door = any_door
    text = "the store is full" if isinstance(door, Batch) else "etcdserver: mvcc: database space exceeded"
    door.node.submit = lambda command: fail(QuotaExceeded("the store is full"))
    assert (8, text) == await door.ask("KV/Put", m.PutRequest(b"a"))
    assert OK == await door.ask("KV/Range", m.RangeRequest(b"a"))


@pytest_twisted.ensureDeferred
async def test_too_many_wrong_passwords(any_door: Door) -> None:
    """The error names the limit. Its code lets clients try again."""
    door = any_door
    for number in range(FAILED_LOGINS_OF_USER_COUNT):
        assert 16 == (await door.ask("KV/Range", m.RangeRequest(b"a"), basic("admin", str(number))))[0]
    code, text = await door.ask("Auth/Authenticate", m.AuthenticateRequest("admin", "other"), "nobody")
    assert (14, True) == (code, "too many failed logins from this address (the limit is 10 " in text)


@pytest_twisted.ensureDeferred
async def test_reads_of_the_past_have_the_limits_of_a_transaction(door: Door) -> None:
    """If it writes, too. With the same error as without a revision, and only in the branch that is executed."""
    door.node.put(SetMany(tuple((b"%d" % number, b"v") for number in range(100))))

    def reads(count: int, **options: Any) -> list[m.RequestOp]:
        write = m.RequestOp(request_delete_range=m.DeleteRangeRequest(b"z"))
        return [*[m.RequestOp(m.RangeRequest(b"\0", b"\0", **options))] * count, write]

    refusal = await door.ask("KV/Txn", m.TxnRequest(success=reads(127)))
    assert 8 == refusal[0]
    assert refusal == await door.ask("KV/Txn", m.TxnRequest(success=reads(41, revision=2)))
    nested = m.RequestOp(request_txn=m.TxnRequest(success=reads(21, revision=2)))
    assert refusal == await door.ask("KV/Txn", m.TxnRequest(success=[nested, nested]))
    assert OK == await door.ask("KV/Txn", m.TxnRequest(success=reads(40, revision=2), failure=reads(127, revision=2)))
    assert OK == await door.ask("KV/Txn", m.TxnRequest(success=reads(127, revision=2, limit=2)))
    door.node.put(Set(b"large", LARGE))
    assert refusal == await door.ask("KV/Txn", m.TxnRequest(success=reads(5, revision=3)))


@pytest_twisted.ensureDeferred
async def test_an_unread_response_counts_until_it_is_read(door: Door) -> None:
    """The client still gets all of it."""
    door.node.put(Set(b"a", LARGE))
    call = await door.begin("KV/Range", m.RangeRequest(b"a"))
    assert door.memory.used_bytes > len(LARGE) - UNCOUNTED_BYTES
    assert OK == await door.result(call)
    assert (0, True) == (door.memory.used_bytes, len(call.data) > len(LARGE))


@pytest_twisted.ensureDeferred
async def test_an_unread_response_is_dropped(door: Door) -> None:
    """Otherwise, a few clients could occupy the budget for ever."""
    door.node.put(Set(b"a", LARGE))
    await door.begin("KV/Range", m.RangeRequest(b"a"))
    door.clock.pump([5] * 16)
    await deferLater(reactor, 0)
    assert 0 == door.memory.used_bytes


@pytest_twisted.ensureDeferred
async def test_no_memory_for_a_response(any_door: Door) -> None:
    """The access log has what the client got. Small responses continue."""
    door = any_door
    door.node.put(Set(b"a", LARGE))
    door.memory.limit_bytes = 500_000
    code, text = await door.ask("KV/Range", m.RangeRequest(b"a"))
    assert (14, True) == (code, "the memory limit of 500000 bytes" in text)
    assert OK == await door.ask("KV/Range", m.RangeRequest(b"b"))
    assert [("writer", 503), ("writer", 404 if isinstance(door, Batch) else 200)] == door.logged


@pytest_twisted.ensureDeferred
async def test_too_many_watches(door: Door, monkeypatch: pytest.MonkeyPatch) -> None:
    """The error names the limit, and the other watches continue."""
    monkeypatch.setattr(limits, "GRPC_WATCHERS_COUNT", 6)
    for _ in range(6):
        await door.begin("Watch/Watch", WATCH)
    assert (8, "etcdserver: the limit of 6 watches on this node is reached") == await door.ask("Watch/Watch", WATCH)
    assert 6 == len(door.hub)


@pytest_twisted.ensureDeferred
async def test_a_slow_watcher(door: Door) -> None:
    """The node holds one message for it, for as long as it takes: clients of etcd expect to catch up."""
    await door.begin("Watch/Watch", WATCH)
    for _ in range(10):
        door.node.change(Set(b"web/a", LARGE))
        door.clock.advance(0.1)
    assert (1, True) == (len(door.hub), UNCOUNTED_BYTES < door.memory.used_bytes < 2 * len(LARGE))
    door.clock.pump([5] * 10)
    assert (1, True) == (len(door.hub), door.memory.used_bytes < 2 * len(LARGE))


@pytest_twisted.ensureDeferred
async def test_stopping(door: Door) -> None:
    """A write in progress is answered, and watches end."""
    await door.begin("Watch/Watch", WATCH)
    door.node.at_once = False
    call = await door.begin("KV/Put", m.PutRequest(b"a"))
    asked = door.node.asked[-1]
    door.served.site.drained()
    assert (0, False) == (len(door.hub), asked.is_cancelled)
    door.node.at_once = True
    door.node.submit(*asked.arguments).chainDeferred(asked.answer)
    if isinstance(door, Grpc):
        # `h2` accepts no frames after GOAWAY.
        assert ("writer", 200) == door.logged[-1]
    else:
        assert OK == await door.result(call)
        assert 14 == (await door.ask("KV/Range", m.RangeRequest(b"a")))[0]


@pytest_twisted.ensureDeferred
async def test_each_message_of_a_watch_is_whole(door: Door) -> None:
    """With HTTP/1.1, it is one chunk, although it is written in portions."""
    call = await door.begin("Watch/Watch", WATCH)
    value = b"v" * 3 * limits.WATCH_PORTION_BYTES
    door.node.change(Set(b"web/a", value))
    door.clock.advance(0.1)
    if isinstance(door, Grpc):
        await door.result(call)
        assert value == call.watch_messages()[1].events[0].kv.value
        return
    while door.memory.used_bytes:
        await (door.result(call) if isinstance(door, HttpPort) else deferLater(reactor, 0))
    if isinstance(door, Mounted):
        while not call.data.endswith(b"}]}}\n\r\n"):
            await deferLater(reactor, 0)
    rest, messages = call.data.partition(b"\r\n\r\n")[2], []
    while rest:
        size, _, rest = rest.partition(b"\r\n")
        messages.append(json.loads(rest[: int(size, 16)])["result"])
        rest = rest[int(size, 16) + 2 :]
    assert (2, b64encode(value).decode()) == (len(messages), messages[1]["events"][0]["kv"]["value"])


# --- only gRPC has many calls in one connection -----------------------------------------------------


def unfinished(client: GrpcClient, who: str, count: int) -> None:
    for _ in range(count):
        client.send(client.open("KV/Put", who), framed(bytes(60_000))[:-1])


def test_unfinished_messages_count_together() -> None:
    """Each is smaller than what a connection may hold without being counted."""
    door = Grpc()
    door.memory.limit_bytes = 500_000
    client = GrpcClient(door)
    unfinished(client, "writer", 10)
    assert 480_000 <= door.memory.used_bytes <= 500_000
    assert [(14, True)] * 2 == [(code, "memory limit" in text) for code, text in client.results.values()]
    door.clock.pump([5] * 8)
    assert (0, [503] * 10) == (door.memory.used_bytes, [status for _, status in door.logged])


def test_unfinished_messages_need_a_login() -> None:
    """Without one, a connection holds no more than is free for each."""
    door = Grpc()
    client = GrpcClient(door)
    unfinished(client, "nobody", 10)
    assert (0, [16] * 9) == (door.memory.used_bytes, [code for code, _ in client.results.values()])


def test_messages_in_progress_count() -> None:
    """They stay in memory until their writes are committed."""
    door = Grpc()
    door.node.at_once = False
    client = GrpcClient(door)
    for _ in range(5):
        client.send(client.open("KV/Put", "writer"), framed(encode(m.PutRequest(b"a", bytes(60_000)))))
    assert door.memory.used_bytes > 300_000


def test_a_refused_watch_leaves_the_others_in_its_stream(monkeypatch: pytest.MonkeyPatch) -> None:
    """Only the new one is cancelled."""
    monkeypatch.setattr(limits, "GRPC_WATCHERS_COUNT", 6)
    door = Grpc()
    client = GrpcClient(door)
    client.send(client.open("Watch/Watch", "reader"), framed(encode(WATCH)) * 7)
    door.node.change(Set(b"web/a", b"v"))
    client.talk()
    messages = client.watch_messages()
    assert ({}, 1, 6) == (client.results, sum(each.canceled for each in messages), sum(len(each.events) for each in messages))


# --- only the HTTP port parses HTTP/1.1 itself ------------------------------------------------------


@pytest.mark.parametrize(
    ("data", "line"),
    [
        (b"\x16\x03\x01", '"-" 400'),
        (get("/key/a", "X : y"), '"GET /key/a HTTP/1.1" 400'),
        (get("/key/a", "X: " + "y" * 20_000, method="HEAD"), '"HEAD /key/a HTTP/1.1" 431'),
        (get("/" + "a" * 20_000, method="HEAD")[:17_000], 'aaa HTTP/1.1" 414'),
        (get("/key/a", "X-Hraft-Cluster: other"), '"GET /key/a HTTP/1.1" 421'),
        (post(b"abc")[:-1], '"POST /key HTTP/1.1" 401'),
        (get("/key/a")[:-1], '"GET /key/a HTTP/1.1" 408'),
    ],
    ids=range(7),
)
def test_a_refused_request_is_logged(data: bytes, line: str) -> None:
    """The response to HEAD has no body. An idle connection is no request."""
    door = HttpPort()
    client, _ = door.served.connect(), door.served.connect()
    client.send(data)
    door.clock.pump([30] * 3)
    assert [True] == [line in each for each in door.lines]
    assert data.startswith(b"HEAD") == client.received().endswith(b"\r\n\r\n")


def test_a_chunked_login_in_several_packets() -> None:
    """It needs no login, as long as it is small."""
    head = get("/v3/auth/authenticate", "Transfer-Encoding: chunked", method="POST")
    for padding, status in ((0, b"200"), (2 * UNCOUNTED_BYTES, b"401")):
        body = b'{"name":"admin","password":"sesame:street"}' + b" " * padding
        client = HttpPort().served.connect()
        for packet in (head, b"%x\r\n%b\r\n" % (len(body), body), b"0\r\n\r\n"):
            client.send(packet)
        assert status == client.received().split()[1]


def test_waiting_pages_hold_no_large_values() -> None:
    """Responses are rendered one after the other, and only complete ones are counted."""
    served = SiteHarness(node=FakeNode(is_fresh=True))
    served.node.put(SetMany(tuple((key, b"\1" * 100_000) for key in (b"a", b"b", b"c"))))
    rendered, client = [], served.connect()
    client.transport.is_slow_to_send = True
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("hraft.web.bodies.fill", lambda *arguments: rendered.append(arguments))
        client.send(get("/v1/kv?prefix="))
        assert [] == rendered
    served.clock.advance(0)
    assert served.site.memory.used_bytes > 400_000  # Also the part that was written already.


def test_a_client_that_closes_its_half() -> None:
    """It gets the responses to its complete requests. A watch ends, because the client may be gone."""
    served = SiteHarness(node=FakeNode(is_fresh=True, at_once=False))
    writer, idle, watcher, late = (served.connect() for _ in range(4))
    watcher.send(get("/v1/watch?prefix="))
    writer.send(post(b'{"a":"b"}') + get("/key/a?level=stale") + b"GET /")
    write = served.node.asked[-1]
    served.node.is_fresh = False
    late.send(get("/v1/watch?prefix="))
    for client in served.clients:
        client.protocol.readConnectionLost()
    served.node.asked[-1].answer.callback(1)
    assert [False, True, True, True] == [client.is_closed for client in (writer, idle, watcher, late)]
    served.node.at_once = True
    served.node.propose(*write.arguments).chainDeferred(write.answer)
    assert (2, True, 0) == (writer.received().count(b"200 OK"), writer.is_closed, served.watchers_count)


def test_a_client_that_may_be_gone_makes_room() -> None:
    """It gets no error, because its write may still take effect."""
    served = SiteHarness(node=FakeNode(at_once=False), connections_count=1)
    first = served.connect()
    first.send(post(b'{"a":"b"}'))
    first.protocol.readConnectionLost()
    second = served.connect()
    second.send(get("/key/a?level=stale"))
    assert (b"", True) == (first.received(), b"200 OK" in second.received())


@pytest_twisted.ensureDeferred
async def test_a_half_closed_socket() -> None:
    """The read is answered only after the node has seen the end of the data."""
    served = SiteHarness()
    port = reactor.listenTCP(0, served.site, interface="127.0.0.1")
    client = AccumulatingProtocol()
    closed = client.closedDeferred = Deferred()
    await connectProtocol(TCP4ClientEndpoint(reactor, "127.0.0.1", port.getHost().port), client)
    client.transport.write(get("/v1/kv/a"))
    client.transport.loseWriteConnection()
    while not (
        client.closed or any(connection.eviction_rank and connection.eviction_rank[0] for connection in served.site._connections)
    ):
        await deferLater(reactor, 0)
    served.node.asked[0].answer.callback(1)
    await closed
    await port.stopListening()
    assert b"key_not_found" in client.data
