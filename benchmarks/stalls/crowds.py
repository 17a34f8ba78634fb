"""Thousands of clients with one connection each. They send prepared bytes, and leave the CPU to the node."""

import asyncio
import socket
import struct
from typing import Any

from h2.connection import H2Connection
from hyperframe.frame import DataFrame, SettingsFrame

from hraft.etcd import messages
from hraft.etcd.protobuf import encode, framed

_WATCH_STREAM, _KEEP_ALIVE_STREAM = 1, 3
_FRAME_HEAD_BYTES = 9
_DATA, _HEADERS, _RESET, _SETTINGS = 0, 1, 3, 4
_END_STREAM = _ACK = 1


class Member(asyncio.Protocol):
    """One client. `answered` is done when the node has responded to its last request."""

    transport: Any

    def __init__(self, request: bytes) -> None:
        self._request = request
        self.answered: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    async def connect(self, port: int) -> None:
        """Connect, and wait for the first response."""
        await asyncio.get_running_loop().create_connection(lambda: self, "127.0.0.1", port)
        await self.answered

    def leave(self) -> None:
        """Close with a reset, because connections in TIME_WAIT would use up the local ports."""
        self.transport.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        self.transport.abort()

    def connection_made(self, transport: Any) -> None:
        self.transport = transport
        transport.write(self._request)

    def connection_lost(self, error: Exception | None) -> None:
        self._answer("the node closed a connection")

    def _answer(self, problem: str = "") -> None:
        if self.answered.done():
            return
        if problem:
            self.answered.set_exception(ConnectionError(problem))
        else:
            self.answered.set_result(None)


class HttpWatcher(Member):
    """A watch of one key."""

    def __init__(self, number: int) -> None:
        super().__init__(b"GET /v1/watch?key=w/%d HTTP/1.1\r\nHost: localhost\r\n\r\n" % number)

    def data_received(self, data: bytes) -> None:
        self._answer("" if data.startswith(b"HTTP/1.1 200") else f"a watch was refused: {data[-300:]!r}")


def _grpc_opening() -> bytes:
    h2 = H2Connection()
    h2.initiate_connection()
    for number, method in ((_WATCH_STREAM, "Watch/Watch"), (_KEEP_ALIVE_STREAM, "Lease/LeaseKeepAlive")):
        head = {":method": "POST", ":scheme": "http", ":path": f"/etcdserverpb.{method}", ":authority": "localhost"}
        h2.send_headers(number, [*head.items(), ("content-type", "application/grpc"), ("te", "trailers")])
    # The clients send no further window updates.
    h2.increment_flow_control_window(2**30)
    h2.increment_flow_control_window(2**30, _KEEP_ALIVE_STREAM)
    return h2.data_to_send()


_GRPC_OPENING = _grpc_opening()
_SETTINGS_ACK = SettingsFrame(0, flags=["ACK"]).serialize()


class GrpcClient(Member):
    """A Watch stream and a LeaseKeepAlive stream, as a program with an etcd client has."""

    def __init__(self, lease: int) -> None:
        watch = messages.WatchRequest(messages.WatchCreateRequest(b"w/%d" % lease))
        super().__init__(_GRPC_OPENING + DataFrame(_WATCH_STREAM, framed(encode(watch))).serialize())
        self._renewal = DataFrame(_KEEP_ALIVE_STREAM, framed(encode(messages.LeaseRequest(lease)))).serialize()
        self._unread = b""

    def renew(self) -> asyncio.Future[None]:
        """Renew the lease."""
        self.answered = asyncio.get_running_loop().create_future()
        if self.transport.is_closing():
            self._answer("the node closed a connection")
        else:
            self.transport.write(self._renewal)
        return self.answered

    def data_received(self, data: bytes) -> None:
        self._unread += data
        while len(self._unread) >= (size_bytes := _FRAME_HEAD_BYTES + int.from_bytes(self._unread[:3], "big")):
            kind, flags = self._unread[3:5]
            self._unread = self._unread[size_bytes:]
            if kind == _SETTINGS and not flags & _ACK:
                self.transport.write(_SETTINGS_ACK)
            elif kind == _DATA:
                self._answer()
            elif kind == _RESET or (kind == _HEADERS and flags & _END_STREAM):
                self._answer("the node ended a stream")
                self.transport.abort()
