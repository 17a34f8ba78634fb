"""Attacks on the Raft port. Each is a coroutine that runs until it is cancelled.

The attackers know the cluster id and the names of the nodes, like anyone who can read the network traffic.
"""

import asyncio
import random
import time
from collections.abc import AsyncIterator

from hraft.peers.commands import Hello
from hraft.peers.interface import PeerIdentity
from hraft.peers.wire import serialized
from tests.release.chaos.hostile_clients import Connections, Target, dial, end_of

_SECONDS_BEFORE_AGAIN = 0.2
_VALUE = b"v" * 65535
_PING = serialized({b"_command": b"Ping", b"_ask": b"2"})


def _hello(cluster_id: str, node_id: str, to: str = "") -> bytes:
    said = {"identity": PeerIdentity(cluster_id, node_id, "127.0.0.1:1"), "to": to, "purpose": "messages"}
    return serialized({b"_command": b"Hello", b"_ask": b"1", **Hello.makeArguments(said, None)})


async def _send_pieces(target: Target, connections: Connections, pieces: AsyncIterator[bytes], port: int = 0) -> None:
    """Use one connection: write the data as long as the node reads it, and wait until the node closes the connection."""
    reader, writer = await dial(port or random.choice(target.raft_ports), connections)
    began = time.monotonic()
    ended = asyncio.ensure_future(end_of(reader))
    try:
        async for piece in pieces:
            writer.write(piece)
            await writer.drain()
            if ended.done():
                break
    except OSError:
        pass
    connections.ended(await ended, began)
    writer.transport.abort()
    await asyncio.sleep(_SECONDS_BEFORE_AGAIN)


async def garbage(target: Target, connections: Connections, number: int) -> None:
    """Send random bytes, half of the time similar to AMP."""

    async def pieces() -> AsyncIterator[bytes]:
        yield b"\0" * (number % 2) + random.randbytes(random.randrange(1, 4096))

    while True:
        await _send_pieces(target, connections, pieces())


async def wrong_cluster(target: Target, connections: Connections, number: int) -> None:
    """Connect as a node of another cluster with the same node names."""

    async def pieces() -> AsyncIterator[bytes]:
        yield _hello("another-cluster", target.node_ids[number % len(target.node_ids)])

    while True:
        await _send_pieces(target, connections, pieces())


async def endless_frames(target: Target, connections: Connections, number: int) -> None:
    """Send an endless AMP message, half of the time after a valid hello."""

    async def pieces() -> AsyncIterator[bytes]:
        if number % 2:
            yield _hello(target.cluster_id, f"liar{number}")
        for place in range(1000):
            key = b"key%d" % place
            yield len(key).to_bytes(2, "big") + key + len(_VALUE).to_bytes(2, "big") + _VALUE

    while True:
        await _send_pieces(target, connections, pieces())


async def replay(target: Target, connections: Connections, number: int) -> None:
    """Replay a recorded connection between nodes many times."""
    recorded = bytes.fromhex(target.recorded[number % len(target.recorded)])

    async def pieces() -> AsyncIterator[bytes]:
        for start in range(0, len(recorded), 65536):
            yield recorded[start : start + 65536]
            await asyncio.sleep(0.02)

    while True:
        await _send_pieces(target, connections, pieces(), target.recorded_port)


async def silent_peer(target: Target, connections: Connections, number: int) -> None:
    """Connect and send nothing."""
    while True:
        reader, writer = await dial(target.raft_ports[number % len(target.raft_ports)], connections)
        began = time.monotonic()
        connections.ended(await end_of(reader), began)
        writer.transport.abort()
        await asyncio.sleep(_SECONDS_BEFORE_AGAIN)


async def non_reading_peer(target: Target, connections: Connections, number: int) -> None:
    """Send a valid hello and many requests, but read no response."""
    while True:
        reader, writer = await dial(target.raft_ports[0], connections)
        reader._transport.pause_reading()  # type: ignore[attr-defined]
        began = time.monotonic()
        try:
            writer.write(_hello(target.cluster_id, f"deaf{number}"))
            while True:
                writer.write(_PING * 50)
                await writer.drain()
                await asyncio.sleep(0.05)
        except OSError:
            pass
        connections.ended("cut", began)
        writer.transport.abort()
