"""A TCP relay between the clients of one program and the nodes. It loses responses, and holds traffic back."""

import asyncio
import random
import socket
import struct
import time
from collections import Counter
from contextlib import suppress

from tests.release.chaos.stage import Stage

#: The ways in which a connection can end instead of delivering a response.
LOSSES = ("close", "reset", "silence")
#: The probability of a loss for each piece of a response.
_LOSS_CHANCE = 0.08
#: This is longer than a client's timeout for one attempt.
_SILENCE_SECONDS = 1.5
_PIECE_BYTES = 64 * 1024
_DIAL_SECONDS = 1.0


class Relay:
    """One port for each node. A port whose node has not joined yet leads to another node. It runs in an asyncio event loop."""

    def __init__(self, stage: Stage, chance: random.Random) -> None:
        self._stage = stage
        self._chance = chance
        self._scheme = "http" if stage.network.security is None else "https"
        self._held_until = 0.0
        self._servers: list[asyncio.Server] = []
        # The event loop has only weak references to its tasks.
        self._tasks: set[asyncio.Task] = set()
        self.urls: list[str] = []
        self.losses: Counter[str] = Counter()

    async def listen(self, ports_count: int) -> None:
        """Open the ports."""
        for number in range(ports_count):

            def accepted(reader, writer, number=number):
                task = asyncio.ensure_future(self._carry(number, reader, writer))
                self._tasks.add(task)
                task.add_done_callback(self._tasks.discard)

            server = await asyncio.start_server(accepted, "127.0.0.1", 0)
            self._servers.append(server)
            self.urls.append(f"{self._scheme}://127.0.0.1:{server.sockets[0].getsockname()[1]}")

    def url_for(self, node_url: str) -> str | None:
        """Return the URL of the port that leads to the node with this URL, or None if there is no such node."""
        for node, url in zip(self._stage.nodes, self.urls, strict=False):
            if node_url == f"{self._scheme}://{node.place.http_host}:{node.place.http_port}":
                return url
        return None

    def hold(self, seconds: float) -> None:
        """Delay all traffic. Requests then reach their nodes after the client has given up on them. Thread-safe."""
        self._held_until = time.monotonic() + seconds

    async def _carry(self, number: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        nodes = self._stage.nodes
        place = nodes[number % len(nodes)].place
        try:
            dialled = await asyncio.to_thread(self._stage.network.dial, place, _DIAL_SECONDS)
            node_reader, node_writer = await asyncio.open_connection(sock=dialled)
        except OSError:
            writer.close()
            return
        await asyncio.gather(self._pipe(reader, node_writer, 0.0), self._pipe(node_reader, writer, _LOSS_CHANCE))

    async def _pipe(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, loss_chance: float) -> None:
        with suppress(OSError):
            while piece := await reader.read(_PIECE_BYTES):
                await asyncio.sleep(max(0.0, self._held_until - time.monotonic()))
                if self._chance.random() < loss_chance:
                    await self._lose(writer)
                    break
                writer.write(piece)
                await writer.drain()
        writer.close()

    async def _lose(self, writer: asyncio.StreamWriter) -> None:
        loss = self._chance.choice(LOSSES)
        self.losses[loss] += 1
        if loss == "silence":
            await asyncio.sleep(_SILENCE_SECONDS)
        elif loss == "reset" and not writer.is_closing():
            writer.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
