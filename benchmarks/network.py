"""A network with the same delay on all links, made of TCP proxies on loopback.

Each node advertises the ports of its proxies, so redirects and discovered addresses have the delay too. A new connection takes
one more round trip, for the TCP handshake. There is no packet loss, slow start or bandwidth limit.
"""

import asyncio
import select
import selectors
from collections import deque
from collections.abc import Callable
from threading import Thread
from typing import cast

from benchmarks.floor import measure_round_trip_ms
from benchmarks.logins import HOST
from tests.support.ports import free_ports

_PINGS_COUNT = 31


class Network:
    """The proxies of all systems. They run in a thread, so the rest of this process must be idle during a measurement."""

    def __init__(self, round_trip_ms: float) -> None:
        self._round_trip_ms = round_trip_ms
        self._delay_seconds = round_trip_ms / 2000
        self._servers: list[asyncio.Server] = []
        self._transports: set[asyncio.Transport] = set()
        self._loop = asyncio.SelectorEventLoop(_PreciseSelector())
        self._thread = Thread(target=self._loop.run_forever, daemon=True)
        self._thread.start()

    def expose(self, port: int) -> int:
        """Return a port that leads to `port` with the delay. Without a delay, there is no proxy."""
        if not self._round_trip_ms:
            return port
        [proxy_port] = free_ports(1)
        listening = self._loop.create_server(lambda: self._accept(port), HOST, proxy_port, backlog=1024)
        self._servers.append(asyncio.run_coroutine_threadsafe(listening, self._loop).result())
        return proxy_port

    def ping_ms(self) -> float:
        """Measure the median round trip through a proxy."""
        return measure_round_trip_ms(self.expose, _PINGS_COUNT)

    def calibrate(self) -> None:
        """Shorten the delay of new connections by the time that loopback and the proxy itself need."""
        excess_ms = self.ping_ms() - self._round_trip_ms
        self._delay_seconds = max(0.0, self._delay_seconds - excess_ms / 2000)

    def close(self) -> None:
        """Close all proxies and their connections."""
        asyncio.run_coroutine_threadsafe(self._close_sockets(), self._loop).result()
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()

    async def _close_sockets(self) -> None:
        for server in self._servers:
            server.close()
        while connecting := asyncio.all_tasks() - {asyncio.current_task()}:
            await asyncio.wait(connecting)
        for transport in list(self._transports):
            transport.abort()

    def _accept(self, port: int) -> _End:
        to_node = DelayLine(self._loop, self._delay_seconds)
        to_caller = DelayLine(self._loop, self._delay_seconds)

        async def connect() -> None:
            try:
                await self._loop.create_connection(lambda: _End(to_caller, to_node, self._transports), HOST, port)
            except OSError:
                to_caller.send(b"")

        caller = _End(to_node, to_caller, self._transports)
        caller.connecting = self._loop.create_task(connect())
        return caller


class DelayLine:
    """One direction of a connection. It delivers chunks in order, and their delays overlap. An empty chunk ends the stream."""

    def __init__(self, loop: asyncio.AbstractEventLoop, delay_seconds: float) -> None:
        self._loop = loop
        self._delay_seconds = delay_seconds
        self._handshake_done_at = loop.time() + 2 * delay_seconds
        self._chunks: deque[tuple[float, bytes]] = deque()
        self._receive: Callable[[bytes], None] | None = None

    def attach(self, receive: Callable[[bytes], None]) -> None:
        """Set the receiver. Chunks wait until there is one."""
        self._receive = receive
        self._deliver()

    def send(self, data: bytes) -> None:
        """Deliver a chunk after the delay."""
        sent_at = max(self._loop.time(), self._handshake_done_at)
        self._chunks.append((sent_at + self._delay_seconds, data))
        if len(self._chunks) == 1:
            self._deliver()

    def _deliver(self) -> None:
        while self._receive and self._chunks:
            due_at, data = self._chunks[0]
            if due_at > self._loop.time():
                self._loop.call_at(due_at, self._deliver)
                return
            self._chunks.popleft()
            self._receive(data)


class _End(asyncio.Protocol):
    """One of the two sockets of a proxied connection."""

    #: Holds the task that opens the other socket, because the event loop has only a weak reference to it.
    connecting: asyncio.Task[None]

    def __init__(self, from_socket: DelayLine, to_socket: DelayLine, transports: set[asyncio.Transport]) -> None:
        self._from_socket = from_socket
        self._to_socket = to_socket
        self._transports = transports

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        self._transports.add(self._transport)
        self._to_socket.attach(self._write)

    def data_received(self, data: bytes) -> None:
        self._from_socket.send(data)

    def connection_lost(self, exc: Exception | None) -> None:
        self._transports.remove(self._transport)
        self._from_socket.send(b"")

    def _write(self, data: bytes) -> None:
        if not data:
            self._transport.close()
        elif not self._transport.is_closing():
            self._transport.write(data)


class _PreciseSelector(selectors.DefaultSelector):
    """Waits with select(), because epoll rounds a timeout up to whole milliseconds."""

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        select.select([self], [], [], timeout)
        return super().select(0)
