"""Situations at the limits of a connection or a recipe, which are tried once, at the end of a run.

A probe with a `known_fault` is an expected failure. When the fault is fixed, remove that text: the probe must then pass.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass

from aetcd import rpc

from benchmarks.endurance.checks import Violation
from benchmarks.endurance.driver import Failed
from benchmarks.endurance.etcd_driver import EtcdDriver, grpc_errors
from benchmarks.endurance.hraft_driver import AsyncioDriver
from benchmarks.endurance.nodes import Nodes
from benchmarks.endurance.one_connection import OneConnection
from benchmarks.endurance.usage import traffic
from benchmarks.endurance.workload import together
from hraft import limits


@dataclass(frozen=True)
class Setting:
    """What a probe can use: new clients, and the errors that have ended the watch of the client of etcd during the run."""

    nodes: Nodes
    hraft: AsyncioDriver
    etcd: EtcdDriver
    etcd_watch_errors: set[str]


async def watch_without_majority(setting: Setting) -> None:
    """Its node has never stopped, and some clients of etcd do not resume a watch after any error."""
    if setting.etcd_watch_errors:
        raise Violation(f"the watch has ended with {sorted(setting.etcd_watch_errors)}")


async def many_watches_in_one_stream(setting: Setting) -> None:
    count = 1600
    stream = await setting.etcd.open_watches([rpc.WatchCreateRequest(key=b"probe/%d" % number) for number in range(count)])
    with grpc_errors():
        for _ in range(count):
            if (await stream.read()).canceled:
                raise Violation("a watch was refused")


async def many_streams(setting: Setting) -> None:
    streams = [await setting.etcd.open_watches([rpc.WatchCreateRequest(key=b"probe")]) for _ in range(1000)]
    with grpc_errors():
        await together(stream.read() for stream in streams)
    await setting.etcd.put("probe", b"")


async def renewals_with_a_stream_each(setting: Setting) -> None:
    """As `KeepAliveOnce` of the Go client does it, which resets each stream after the response."""
    lease = await setting.etcd.grant()
    connections = set(traffic())

    async def renew() -> None:
        for _ in range(60):
            stream = setting.etcd.client.leasestub.LeaseKeepAlive()
            with grpc_errors():
                await stream.write(rpc.LeaseKeepAliveRequest(ID=lease))
                await stream.read()
            stream.cancel()

    await together(renew() for _ in range(20))
    if set(traffic()) - connections:
        raise Violation("the node has closed the connection")


async def one_connection(setting: Setting) -> None:
    await OneConnection(setting.nodes, setting.etcd).run()


async def contended_counter(setting: Setting) -> None:
    hraft, count = setting.hraft, 30
    before = await _last_index(setting)
    await together(hraft.call(hraft.client.increment, "probe/counter") for _ in range(count))
    # Leases of the run that expire are entries, too.
    if (entries_count := await _last_index(setting) - before) > 5 * count:
        raise Violation(f"{count} increments needed {entries_count} log entries")


async def _last_index(setting: Setting) -> int:
    await setting.etcd.put("probe", b"")  # The survivor has then applied all earlier writes.
    return int((await setting.hraft.call(setting.hraft.client.status, endpoint=setting.nodes.urls[0]))["commit_index"])


async def equal_shares(setting: Setting) -> None:
    counts = [0] * 100

    async def write(number: int) -> None:
        while sum(counts) < 10 * len(counts):
            await setting.hraft.put(f"probe/{number}", b"")
            counts[number] += 1

    await together(map(write, range(len(counts))))
    if min(counts) < 3:
        raise Violation(f"one task has written {max(counts)} times, and another one {min(counts)} times")


async def long_queue(setting: Setting) -> None:
    hraft = setting.hraft

    async def take() -> None:
        lock = hraft.client.lock("probe/queue", ttl_seconds=300)
        await hraft.call(lock.acquire)
        await hraft.call(lock.release)

    await together(take() for _ in range(500))


async def ttl_with_new_leaders(setting: Setting) -> None:
    hraft, ttl_seconds = setting.hraft, 6
    await hraft.call(hraft.client.put, "probe/token", "", ttl_seconds=ttl_seconds)
    deadline, to_survivor = time.monotonic() + 4 * ttl_seconds, False
    while await hraft.get("probe/token") is not None:
        if time.monotonic() > deadline:
            raise Violation(f"a key with a ttl of {ttl_seconds} s exists after {4 * ttl_seconds} s")
        await asyncio.to_thread(setting.nodes.move_leadership, to_survivor := not to_survivor)
        await asyncio.sleep(ttl_seconds / 2)


async def many_keys_with_ttl(setting: Setting) -> None:
    hraft, numbers = setting.hraft, iter(range(limits.LEASES_COUNT))

    async def write() -> None:
        for number in numbers:
            await hraft.call(hraft.client.put, f"probe/session/{number}", "", ttl_seconds=86_400)

    await together(write() for _ in range(64))
    await hraft.lock("probe/lock")


@dataclass(frozen=True)
class Probe:
    """A situation. One that `is_long` needs ten seconds or more, and is left out of the short form."""

    function: Callable[[Setting], Awaitable[None]]
    known_fault: str = ""
    #: How long it is tried while it has a known fault, which may be a hang.
    expected_seconds: float = 30.0
    is_long: bool = False


PROBES = (
    Probe(watch_without_majority),
    Probe(contended_counter),
    Probe(equal_shares),
    Probe(many_watches_in_one_stream),
    Probe(many_streams),
    Probe(renewals_with_a_stream_each),
    Probe(one_connection, expected_seconds=300.0, is_long=True),
    Probe(ttl_with_new_leaders, expected_seconds=40.0, is_long=True),
    Probe(long_queue),
    Probe(many_keys_with_ttl, expected_seconds=300.0, is_long=True),
)


async def try_probe(probe: Probe, nodes: Nodes, etcd_watch_errors: set[str], hang_seconds: float) -> str:
    """Run a probe with new clients, and return its result. Raises Violation if it fails without a known fault."""
    name = probe.function.__name__.replace("_", " ")
    seconds = probe.expected_seconds + (0 if probe.known_fault else hang_seconds)
    setting = Setting(nodes, AsyncioDriver(nodes.urls), EtcdDriver(nodes.survivor.http_port), etcd_watch_errors)

    async def attempts() -> None:
        if not probe.known_fault:
            for _ in range(2):
                with suppress(Failed):  # A busy machine can cause an election at any time.
                    return await probe.function(setting)
                await asyncio.sleep(5)
        await probe.function(setting)

    try:
        await asyncio.wait_for(attempts(), seconds)
    except Exception as error:  # gRPC has many ways to report a stream that has ended.
        seen = f"not done after {seconds:g} s" if isinstance(error, asyncio.TimeoutError) else str(error) or repr(error)
        if not probe.known_fault:
            raise Violation(f"{name}: {seen}") from error
        return f"{name}: expected failure: {probe.known_fault} ({seen})"
    finally:
        await setting.etcd.close()
        await setting.hraft.close()
    # Not an error, because some faults depend on the speed of the machine.
    return f"{name}: passed" + (f", despite the known fault: {probe.known_fault}" if probe.known_fault else "")
