"""The inputs. Each is within the documented limits. A row builds its input, and measures within `with meter(...)`."""

import asyncio
import base64
import json
import math
import time
from collections import deque
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Sequence
from contextlib import AbstractContextManager
from typing import Any, NamedTuple

import aiohttp
import grpc
from msgspec import Struct

from benchmarks.stalls.bystander import post
from benchmarks.stalls.crowds import GrpcClient, HttpWatcher
from hraft import AsyncioClient, Put, limits
from hraft.etcd import messages
from hraft.etcd.protobuf import decode, encode

Meter = Callable[[str], AbstractContextManager[None]]
_VALUE = b"v" * 200
_CHANNELS_COUNT = 20


class Row(NamedTuple):
    run: Callable[..., Coroutine[Any, Any, None]]
    #: Whether it runs on etcd, too.
    has_etcd: bool
    #: Whether `run` takes the value of `--seconds`, after the port and the meter.
    has_duration: bool = False


def _channel(port: int) -> Any:
    options = [("grpc.max_receive_message_length", -1), ("grpc.use_local_subchannel_pool", 1)]
    return grpc.aio.insecure_channel(f"127.0.0.1:{port}", options)


async def _call(channel: Any, method: str, request: Struct) -> bytes:
    return bytes(await channel.unary_unary(f"/etcdserverpb.{method}")(encode(request)))


async def _each[T](items: Iterable[T], work: Callable[[T], Awaitable[object]], tasks_count: int) -> None:
    shared = iter(items)

    async def task() -> None:
        for item in shared:
            await work(item)

    await asyncio.gather(*(task() for _ in range(tasks_count)))


async def _grant(port: int) -> int:
    return int((await asyncio.to_thread(post, port, "/v3/lease/grant", {"TTL": 3600}))["ID"])


async def _count(port: int, prefix: bytes) -> int:
    start, end = (base64.b64encode(key).decode() for key in (prefix, prefix + b"\xff"))
    found = await asyncio.to_thread(post, port, "/v3/kv/range", {"key": start, "range_end": end, "count_only": True})
    return int(found.get("count", 0)) if found else -1


async def _until_count(port: int, prefix: bytes, count: int) -> None:
    while await _count(port, prefix) != count:
        await asyncio.sleep(0.3)


async def _requests(port: int, method: str, path: str, bodies: Iterable[bytes], tasks_count: int) -> None:
    async with aiohttp.ClientSession(f"http://127.0.0.1:{port}") as session:

        async def send(body: bytes) -> None:
            async with session.request(method, path, data=body) as response:
                response.raise_for_status()
                await response.read()

        await _each(bodies, send, tasks_count)


def _pairs(numbers: Sequence[int]) -> bytes:
    return json.dumps({f"k/{number:011d}": _VALUE.decode() for number in numbers}).encode()


# --- watchers ---------------------------------------------------------------------------------------


class _Watcher(asyncio.Protocol):
    """A connection like that of a mirror. It only looks for the ends of messages."""

    def __init__(self, arrived: asyncio.Queue[None]) -> None:
        self._arrived, self._tail, self._end = arrived, b"", b'"progress"'

    def connection_made(self, transport: Any) -> None:
        transport.write(b"GET /v1/watch?prefix=all/ HTTP/1.0\r\nHost: localhost\r\nAccept: application/x-ndjson\r\n\r\n")

    def data_received(self, data: bytes) -> None:
        self._tail = (self._tail + data[-100:])[-100:]
        if self._end in self._tail:
            self._tail, self._end = b"", b"}]}\n"
            self._arrived.put_nowait(None)


async def http_watchers(port: int, meter: Meter) -> None:
    count, arrived, transports = 5_000, asyncio.Queue[None](), []

    async def connect(_: int) -> None:
        transports.append((await asyncio.get_running_loop().create_connection(lambda: _Watcher(arrived), "127.0.0.1", port))[0])

    await _each(range(count), connect, 20)
    await _each(range(count), lambda _: arrived.get(), 1)
    for what, value in (
        ("one put of 1 byte, with 5,000 watchers", b"v"),
        ("one put of 200 KB, with 5,000 watchers", _VALUE * 1000),
    ):
        with meter(what):
            await _requests(port, "PUT", "/v1/kv/all/a", [value], 1)
            await _each(range(count), lambda _: arrived.get(), 1)
    with meter("they disconnect"):
        for transport in transports:
            transport.abort()
        await asyncio.sleep(2)


async def grpc_watchers(port: int, meter: Meter) -> None:
    count = 5_000 // _CHANNELS_COUNT
    streams = [_channel(port).stream_stream("/etcdserverpb.Watch/Watch")() for _ in range(_CHANNELS_COUNT)]

    async def watch(stream: Any) -> None:
        for _ in range(count):
            await stream.write(encode(messages.WatchRequest(messages.WatchCreateRequest(b"all/", b"all0"))))
            await stream.read()

    async def read(stream: Any) -> None:
        for _ in range(count):
            await stream.read()

    await _each(streams, watch, _CHANNELS_COUNT)
    with meter("one put of 200 KB, with 5,000 watchers of gRPC"):
        await _call(_channel(port), "KV/Put", messages.PutRequest(b"all/a", _VALUE * 1000))
        await _each(streams, read, _CHANNELS_COUNT)


async def election(port: int, meter: Meter) -> None:
    count, service = 2_000, "/v3electionpb.Election/"
    channels = [_channel(port) for _ in range(_CHANNELS_COUNT)]
    leases = await asyncio.gather(*(_grant(port) for _ in range(count)))
    campaigns = []
    for number, lease in enumerate(leases):
        campaign = channels[number % _CHANNELS_COUNT].unary_unary(service + "Campaign")
        campaigns.append(campaign(encode(messages.CampaignRequest(b"e", lease, b"me"))))
        if number % 100 == 0 or number == count - 1:
            await _until_count(port, b"e/", number + 1)
    observers = []
    for number in range(count):
        observe = channels[number % _CHANNELS_COUNT].unary_stream(service + "Observe")
        observers.append(observe(encode(messages.LeaderRequest(b"e"))))
        await observers[-1].read()
    with meter("a new leader of an election, with 2,000 candidates and observers"):
        await _call(channels[0], "Lease/LeaseRevoke", messages.LeaseRequest(leases[0]))
        await asyncio.gather(*(observer.read() for observer in observers))
    with meter("they disconnect"):
        await asyncio.gather(*(channel.close() for channel in channels))
        await asyncio.sleep(4)


# --- crowds -----------------------------------------------------------------------------------------


async def crowd_of_watches(port: int, meter: Meter, seconds: float) -> None:
    count, watchers = 14_000, deque[HttpWatcher]()

    async def connect(number: int) -> None:
        watcher = HttpWatcher(number)
        await watcher.connect(port)
        watchers.append(watcher)

    try:
        with meter("14,000 watches begin"):
            await _each(range(count), connect, 50)
        with meter(f"they come and go for {seconds:g} s, up to 2,000 in a second"):
            ends_at = time.monotonic() + seconds
            while time.monotonic() < ends_at:
                for _ in range(2_000):
                    watchers.popleft().leave()
                await asyncio.gather(_each(range(2_000), connect, 50), asyncio.sleep(1))
    finally:
        for watcher in watchers:
            watcher.leave()


async def crowd_of_grpc_clients(port: int, meter: Meter, seconds: float) -> None:
    count, channel, clients = 7_000, _channel(port), list[GrpcClient]()
    leases = list[int]()

    async def grant(_: int) -> None:
        granted = await _call(channel, "Lease/LeaseGrant", messages.LeaseGrantRequest(3600))
        leases.append(decode(messages.LeaseResponse, granted).id)

    async def connect(lease: int) -> None:
        client = GrpcClient(lease)
        await client.connect(port)
        clients.append(client)

    await _each(range(count), grant, 50)
    try:
        with meter("7,000 gRPC clients connect"):
            await _each(leases, connect, 50)
        with meter(f"they renew their leases together for {seconds:g} s, up to once in a second"):
            ends_at = time.monotonic() + seconds
            while time.monotonic() < ends_at:
                await asyncio.gather(*(client.renew() for client in clients), asyncio.sleep(1))
    finally:
        for client in clients:
            client.leave()


# --- leases -----------------------------------------------------------------------------------------


async def many_leases(port: int, meter: Meter) -> None:
    ends_at = time.monotonic() + 50  # After all of them were granted.
    async with aiohttp.ClientSession(f"http://127.0.0.1:{port}") as session:

        async def ask(path: str, document: object) -> Any:
            async with session.post(path, json=document, raise_for_status=True) as response:
                return await response.json(content_type=None)

        async def grant(ttl_seconds: int, count: int) -> list[Any]:
            return [each["id"] for each in await asyncio.gather(*(ask("/v1/leases", {"ttl": ttl_seconds}) for _ in range(count)))]

        async def attach(_: int) -> None:
            leases = await grant(math.ceil(ends_at - time.monotonic()), 25)
            puts = [{"put": {"key": f"l/{lease}/{n}", "value": "v", "lease": lease}} for lease in leases for n in range(5)]
            await ask("/v1/txn", {"then": puts})

        alive = await grant(3600, 200)
        await _each(range(50_000 // 25), attach, 4)
        await asyncio.sleep(ends_at - time.monotonic() - 1)
        with meter("50,000 leases with 5 keys end, while 200 others are renewed"):
            while await _count(port, b"l/"):
                await asyncio.gather(*(ask(f"/v1/leases/{lease}/keepalive", None) for lease in alive), asyncio.sleep(1))


async def large_lease(port: int, meter: Meter) -> None:
    channel, lease = _channel(port), await _grant(port)
    for start in range(0, limits.LEASE_KEYS_COUNT, 100):
        puts = [messages.PutRequest(b"l/%d" % number, b"v", lease) for number in range(start, start + 100)]
        await _call(channel, "KV/Txn", messages.TxnRequest([], [messages.RequestOp(request_put=put) for put in puts]))
    with meter("a lease with 20,000 keys is revoked"):
        await _call(channel, "Lease/LeaseRevoke", messages.LeaseRequest(lease))
        await _until_count(port, b"l/", 0)


# --- reads and writes -------------------------------------------------------------------------------


async def history(port: int, meter: Meter) -> None:
    async with AsyncioClient(f"127.0.0.1:{port}") as client:
        revision = (await client.txn([], [Put("quiet", "1"), *(Put(f"changed/{n}", "1") for n in range(100))])).revision
        for start in range(0, 48_000, 2_000):
            await _requests(port, "POST", "/key", [_pairs(range(start, start + 2_000))], 1)
        await client.txn([], [Put(f"changed/{n}", "2") for n in range(100)])
        for what, keys in (("unchanged", ["quiet"] * 256), ("changed", [f"changed/{n % 100}" for n in range(256)])):
            with meter(f"256 gets of {what} keys at an earlier revision"):
                await asyncio.gather(*(client.get(key, revision=revision) for key in keys))


async def large_values(port: int, meter: Meter) -> None:
    channel = _channel(port)
    with meter("200 values of 1 MB are written"):
        for number in range(200):
            await _call(channel, "KV/Put", messages.PutRequest(b"v/%d" % number, b"v" * 1_000_000))
    await asyncio.sleep(5)  # For the last snapshot.
    with meter("one range of 200 MB over gRPC"):
        await _call(channel, "KV/Range", messages.RangeRequest(b"v/", b"v0"))


async def escaped_values(port: int, meter: Meter) -> None:
    with meter("20 values of 1 MiB of NUL bytes are written"):
        await _requests(port, "PUT", "/v1/kv/nul", [bytes(2**20)] * 20, 1)


async def million_keys(port: int, meter: Meter) -> None:
    count = 1_000_000
    with meter("a million keys of 213 bytes are written, by 16 clients"):
        parts = ([number * 7919 % count for number in range(start, start + 2_000)] for start in range(0, count, 2_000))
        await _requests(port, "POST", "/key", map(_pairs, parts), 16)
    await asyncio.sleep(10)  # For the last snapshot.
    with meter("3 clients read pages of 10,000 of them"):
        await _requests(port, "GET", f"/v1/kv?prefix=k/&limit={limits.PAGE_KEYS_COUNT}", [b""] * 30, 3)
    with meter("one range with all of them over gRPC"):
        await _call(_channel(port), "KV/Range", messages.RangeRequest(b"k/", b"k0"))


ROWS = (
    Row(http_watchers, has_etcd=False),
    Row(grpc_watchers, has_etcd=True),
    Row(election, has_etcd=False),
    Row(crowd_of_watches, has_etcd=False, has_duration=True),
    Row(crowd_of_grpc_clients, has_etcd=False, has_duration=True),
    Row(many_leases, has_etcd=False),
    Row(large_lease, has_etcd=True),
    Row(history, has_etcd=False),
    Row(large_values, has_etcd=True),
    Row(escaped_values, has_etcd=False),
    Row(million_keys, has_etcd=False),
)
