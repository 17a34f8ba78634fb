"""A real node with all of its doors on the counting reactor, and clients that cost nothing."""

import json
import re
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from contextlib import AbstractContextManager
from operator import attrgetter
from random import Random
from types import SimpleNamespace
from typing import Any

from hpack import Encoder
from hyperframe.frame import DataFrame, HeadersFrame, SettingsFrame, WindowUpdateFrame
from msgspec import Struct

from hraft.auth.logins import Logins
from hraft.etcd.gateway import EtcdApi
from hraft.etcd.grpc import GrpcServer
from hraft.etcd.protobuf import encode
from hraft.etcd.service import EtcdService
from hraft.http.site import HttpSite
from hraft.kv.commands import Command, GrantLease, Put, Transaction, encode_command
from hraft.kv.growth import may_grow, most_growth_bytes
from hraft.node.interface import BackgroundChecks, Quota, Timing
from hraft.server.lease_expiry import LeaseClock
from hraft.server.security import ClusterUsers
from hraft.simulation.machine.network import Network
from hraft.web.guard import Guard, Hosts
from hraft.web.tree import node_api
from tests.support.node_clusters import Cluster, Outcome
from tests.support.simulated_thread import SimulatedThread
from tests.support.stalls.reactor import EPollReactor, Socket, Work
from tests.support.users_doubles import USERS, at_once

_PATIENCE_SECONDS = 200
_PROPOSED_BYTES = 32 * 1024 * 1024
_WINDOW_BYTES = 2**31 - 1
_FRAME_BYTES = 16 * 1024
_SERVICES = {"Lock": "v3lockpb", "Election": "v3electionpb", "Health": "grpc.health.v1"}


class Node:
    """`node0`, which leads a cluster of its own. A row fills it, and then acts in the block `counting`."""

    def __init__(self, slowdown: float, counts_copies: bool, has_users: bool) -> None:
        reactor: Any = EPollReactor(slowdown, counts_copies)
        self.reactor, self.work = reactor, Work()
        quota = Quota(1 << 40, attrgetter("size_bytes"), most_growth_bytes, may_grow)
        self.cluster = Cluster(background_checks=BackgroundChecks(quota=quota), timing=Timing(election_timeout_ticks=100))
        self.cluster.clock, self.cluster.network = reactor, Network(reactor, Random(1))
        self.service = service = self._start("node0", bootstrap=True)
        self.site = site = HttpSite(SimpleNamespace(cluster=b""), reactor)
        self.leases = leases = LeaseClock(reactor, service, after_renewals=site.after_renewals)
        logins = Logins(USERS, at_once, reactor.seconds) if has_users else None
        if logins is not None:
            ClusterUsers(service, logins)
        etcd = EtcdService(service, leases, logins)
        api = node_api(
            service,
            site,
            leases=leases,
            guard=Guard(Hosts(has_users=has_users), logins),
            extensions=lambda hub: [EtcdApi(etcd, hub)],
            http2=lambda api, hub: GrpcServer(api, etcd, hub),
        )
        api.streaming = (*api.streaming, etcd.queues)
        site.serve(api)
        self.until(lambda: self.cluster.leader() is not None)
        self.run(0.1)

    def _start(self, node_id: str, **options: Any) -> Any:
        def thread() -> Callable[..., Any]:
            run = SimulatedThread(self.reactor)
            return lambda *call: run(self.reactor.uncounted, *call)

        writer = thread()
        threads = {"run_in_writer": writer, "save_in_writer": writer, "run_in_background": thread(), "run_in_transfers": thread()}
        return self.cluster.member(node_id).start(**threads, **options)

    def add_voters(self, count: int, **options: Any) -> None:
        """The work of the other nodes counts as that of this one."""
        for _ in range(count):
            node_id = f"node{len(self.cluster.members)}"
            self._start(node_id, **options)
            joined = self.cluster.join(self.cluster.members[node_id])
            self.until(lambda joined=joined: joined.is_over)
            assert joined.error is None
        self.until(self.cluster.is_settled)

    def lose_majority(self) -> None:
        self.cluster.network.isolate("node0", self.cluster.members)

    # --- time ------------------------------------------------------------------------------------

    def counting(self) -> AbstractContextManager[None]:
        return self.reactor.counting(self.work)

    def until(self, holds: Callable[[], object]) -> None:
        deadline_seconds = self.reactor.seconds() + _PATIENCE_SECONDS
        while not holds():
            assert self.reactor.seconds() < deadline_seconds, "the node does not finish"
            self.reactor.turn()

    def until_each(self, items: Iterable[Any], holds: Callable[[Any], object]) -> None:
        for item in items:
            self.until(lambda item=item: holds(item))

    def run(self, seconds: float) -> None:
        end_seconds = self.reactor.seconds() + seconds
        self.until(lambda: self.reactor.seconds() >= end_seconds)

    # --- filling the store -----------------------------------------------------------------------

    @property
    def store(self) -> Any:
        return self.service.state_machine

    def apply(self, commands: Iterable[Command]) -> list[Any]:
        """Return the results of commands, which go into the log without a door."""
        lines, results = [encode_command(command) for command in commands], []
        step = min(1000, _PROPOSED_BYTES // max(map(len, lines)))
        for start in range(0, len(lines), step):
            leader = self.cluster.the_leader().service
            outcomes = [Outcome(leader.propose(line)) for line in lines[start : start + step]]
            self.until_each(outcomes, attrgetter("is_over"))
            errors = {repr(outcome.error) for outcome in outcomes if outcome.error}
            assert not errors, errors
            results += [outcome.value.result for outcome in outcomes]
        return results

    def put(self, puts: Iterable[Put]) -> None:
        puts = tuple(puts)
        step = max(1, min(128, 1_000_000 // (len(puts[0].value) + 1)))
        self.apply(Transaction((), puts[start : start + step]) for start in range(0, len(puts), step))

    def grant(self, count: int, ttl_seconds: int = 100_000) -> list[int]:
        return [result.lease for result in self.apply([GrantLease(ttl_seconds)] * count)]

    # --- clients ---------------------------------------------------------------------------------

    def send(self, method: str, target: str, body: Any = b"", *headers: str) -> Socket:
        """Send a request on a new connection. A body that is not bytes becomes JSON."""
        socket = Socket(self.reactor, self.site)
        socket.send(request(method, target, body, *headers))
        return socket

    def answered(self, sockets: Sequence[Socket], status: int = 200) -> None:
        """Wait for the whole response on each connection."""
        self.until_each(sockets, _has_response)
        assert {status} == {int(socket.received[9:12]) for socket in sockets}, bytes(sockets[-1].received[:1000])

    def ask(self, method: str, target: str, body: Any = b"", *headers: str, status: int = 200) -> bytes:
        socket = self.send(method, target, body, *headers)
        self.answered([socket], status)
        return bytes(socket.received.partition(b"\r\n\r\n")[2])

    def told(self, sockets: Iterable[Socket], words: bytes) -> None:
        """Wait until each client has received these words, and forget what it has received."""
        for socket in sockets:
            self.until(lambda socket=socket: words in socket.received or not socket.connected)
            assert words in socket.received, bytes(socket.received[-1000:])
            socket.received.clear()

    def watch(self, count: int, query: str = "prefix=k/", *headers: str) -> list[Socket]:
        """Open watches over HTTP. `{}` in the query is the number of the watch."""
        sockets = [self.send("GET", "/v1/watch?" + query.format(number), b"", *headers) for number in range(count)]
        self.told(sockets, b"progress")
        return sockets

    def grpc(self, count: int = 1) -> list[Grpc]:
        clients = [Grpc(self) for _ in range(count)]
        self.until_each(clients, attrgetter("socket.received"))
        return clients


def request(method: str, target: str, body: Any = b"", *headers: str) -> bytes:
    data = body if isinstance(body, bytes) else json.dumps(body).encode()
    lines = [f"{method} {target} HTTP/1.1", "Host: localhost", *headers, f"Content-Length: {len(data)}", "", ""]
    return "\r\n".join(lines).encode() + data


def _has_response(socket: Socket) -> bool:
    end = socket.received.find(b"\r\n\r\n")
    length = re.search(rb"(?i)content-length: (\d+)", socket.received[: max(end, 0)])
    if length is None:
        return socket.received.endswith(b"\r\n0\r\n\r\n") or not socket.connected
    return len(socket.received) >= end + 4 + int(length[1])


class Grpc:
    """A connection of gRPC with the largest windows and frames. It only counts the messages that it receives."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self.socket = Socket(node.reactor, node.site)
        self._encoder, self._next_stream = Encoder(), 1
        self._messages_count = self._ends_count = 0
        #: For each stream, the part of a message's prefix that was received, and the bytes that the last message still lacks.
        self._prefixes: dict[int, bytes] = {}
        self._lacking: Counter[int] = Counter()
        frames = (
            SettingsFrame(settings={SettingsFrame.INITIAL_WINDOW_SIZE: _WINDOW_BYTES, SettingsFrame.MAX_FRAME_SIZE: 2**24 - 1}),
            SettingsFrame(flags=["ACK"]),
            WindowUpdateFrame(0, _WINDOW_BYTES - 65535),
        )
        self.socket.send(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + b"".join(frame.serialize() for frame in frames))

    def open(self, method: str, **metadata: str) -> int:
        stream, self._next_stream = self._next_stream, self._next_stream + 2
        path = f"/{_SERVICES.get(method.partition('/')[0], 'etcdserverpb')}.{method}"
        head = {":method": "POST", ":scheme": "http", ":path": path, ":authority": "localhost"}
        block = self._encoder.encode({**head, "content-type": "application/grpc", **metadata})
        self.socket.send(HeadersFrame(stream, block, flags=["END_HEADERS"]).serialize())
        return stream

    def send(self, stream: int, message: Struct, is_last: bool = False) -> None:
        body = encode(message)
        data = b"\0" + len(body).to_bytes(4, "big") + body
        for start in range(0, len(data), _FRAME_BYTES):
            flags = ["END_STREAM"] if is_last and start + _FRAME_BYTES >= len(data) else []
            self.socket.send(DataFrame(stream, data[start : start + _FRAME_BYTES], flags=flags).serialize())

    def call(self, method: str, message: Struct, **metadata: str) -> int:
        stream = self.open(method, **metadata)
        self.send(stream, message, is_last=True)
        return stream

    def expect(self, messages_count: int = 0, ends_count: int = 0) -> None:
        """Wait until so many more messages have arrived, and so many more streams have ended."""

        def has_arrived() -> bool:
            self._read()
            is_complete = self._messages_count >= messages_count and self._ends_count >= ends_count
            assert is_complete or self.socket.connected, "the node has closed the connection"
            return is_complete

        self._node.until(has_arrived)
        self._messages_count -= messages_count
        self._ends_count -= ends_count

    def _read(self) -> None:
        received = self.socket.received
        while len(received) >= (end := 9 + int.from_bytes(received[:3], "big")):
            kind, flags, stream = received[3], received[4], int.from_bytes(received[5:9], "big")
            if kind == DataFrame.type:
                self._count_messages(stream, bytes(received[9:end]))
            self._ends_count += kind == HeadersFrame.type and flags & 1
            del received[:end]

    def _count_messages(self, stream: int, data: bytes) -> None:
        data = self._prefixes.pop(stream, b"") + data
        while self._lacking[stream] <= len(data):
            if self._lacking[stream]:
                data = data[self._lacking.pop(stream) :]
                self._messages_count += 1
            if len(data) < 5:
                self._prefixes[stream] = data
                return
            self._lacking[stream] = 5 + int.from_bytes(data[1:5], "big")
        self._lacking[stream] -= len(data)
