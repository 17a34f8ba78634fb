"""One call of gRPC: the messages and the status in a stream of HTTP/2."""

from __future__ import annotations

import zlib
from collections.abc import Coroutine
from typing import Any, Final, Protocol, TypeVar
from urllib.parse import quote

from msgspec import Struct
from twisted.internet.defer import Deferred
from twisted.logger import Logger
from twisted.python.failure import Failure

from hraft.etcd.errors import EXHAUSTED, INTERNAL, INVALID, STATUS, UNAVAILABLE, UNIMPLEMENTED, EtcdError, error_of
from hraft.etcd.protobuf import decode
from hraft.etcd.service import EtcdService
from hraft.http.http2 import Headers, Http2Stream
from hraft.http.memory import UNCOUNTED_BYTES
from hraft.http.messages import Request, Response
from hraft.http.problems import Problem
from hraft.long_work import LongWork
from hraft.web.api import Api
from hraft.web.store.watch_hub import Hub

_log = Logger()
T = TypeVar("T", bound=Struct)

#: Limits of etcd and of its library for gRPC.
REQUEST_BYTES = 1536 * 1024
MESSAGE_BYTES = 2 * 1024 * 1024

_HEAD: Final = ((b":status", b"200"), (b"content-type", b"application/grpc"))
_DONE: Final = ((b"grpc-status", b"0"), (b"grpc-message", b""))
CODE: Final = b"grpc-status"
MESSAGE: Final = b"grpc-message"
#: Characters that are not percent-encoded in an error message: all of ASCII but "%".
_PLAIN: Final = "".join(map(chr, range(32, 127))).replace("%", "")
_DEFECT: Final = EtcdError(INTERNAL, "etcdserver: internal error; see the log of this node")
STOPPED: Final = EtcdError(UNAVAILABLE, "etcdserver: server stopped")


def _error_headers(error: EtcdError) -> Headers:
    return (CODE, b"%d" % error.code), (MESSAGE, quote(str(error), safe=_PLAIN).encode())


def error_response(error: BaseException, problem: Problem | None) -> Response:
    """Return the response to an error. Its status is only counted; clients get the headers."""
    found = error_of(error)
    if found is None:
        _log.failure("a call of etcd's gRPC API failed", Failure(error))
        found = _DEFECT
    return Response(STATUS[found.code][0], _error_headers(found))


def decoded(kind: type[T], request: Request) -> T:
    try:
        return decode(kind, request.body)
    except ValueError as error:
        raise EtcdError(INTERNAL, f"grpc: error unmarshalling request: {error}") from error


class Server(Protocol):
    """The parts of `hraft.etcd.grpc.GrpcServer` that streams use."""

    api: Api
    service: EtcdService
    hub: Hub
    #: The time to begin and end watches. One frame can have a thousand requests, and one stream all watches.
    watch_requests: LongWork


def _request_of(stream: Http2Stream, message: bytes = b"") -> Request:
    """Return the call of the method that a stream names."""
    headers = stream.headers
    token = headers.get(b"token") or headers.get(b"authorization")
    path = headers.get(b":path", b"")
    credentials = () if token is None else ((b"authorization", token),)
    # Without a host: it is checked against foreign web pages, which cannot use gRPC.
    return Request(b"POST", path, b"", message, credentials, b"", stream.peer, "", "", stream.sender)


class GrpcStream:
    """Takes messages from a stream, and handles them one after the other."""

    def __init__(self, server: Server, stream: Http2Stream) -> None:
        self._server = server
        self._stream = stream
        self._working: Deferred[Any] | None = None
        self._has_ended = False
        self._has_begun = False
        if not stream.headers.get(b"content-type", b"").startswith(b"application/grpc"):
            text = b"HTTP/2 is only for the gRPC clients of etcd. Use HTTP/1.1.\n"
            server.api.refused(_request_of(stream), Response(415, body=text))
            stream.send(text, ((b":status", b"415"), (b"content-type", b"text/plain")), ())

    @property
    def is_busy(self) -> bool:
        """Whether the node works for this client."""
        return self._working is not None

    # --- called by the connection ----------------------------------------------------------------

    def received(self) -> None:
        self._work()

    def refuse(self, problem: Problem) -> None:
        self._reject(problem)

    def ended(self) -> None:
        self._has_ended = True
        self._work()

    def paused(self) -> None:
        """Do nothing: whoever sends much looks itself."""

    def resumed(self) -> None:
        """Do nothing, as in `paused`."""

    def stopping(self) -> None:
        """Do nothing: a call that has begun is answered."""

    def closed(self) -> None:
        working, self._working = self._working, None
        if working is not None:
            working.cancel()

    # --- messages --------------------------------------------------------------------------------

    @property
    def _is_open(self) -> bool:
        return self._stream.trailers is None and not self._stream.is_over

    def _next_message(self) -> bytes | None:
        """Take the next message if it is complete. The others stay in the stream, where the memory budget counts them."""
        unread = self._stream.unread
        if len(unread) < 5:
            return None
        size_bytes = int.from_bytes(unread[1:5], "big")
        if size_bytes > MESSAGE_BYTES:
            raise EtcdError(EXHAUSTED, f"grpc: received message larger than max ({size_bytes} vs. {MESSAGE_BYTES})")
        if len(unread) < 5 + size_bytes:
            return None
        message = bytes(unread[5 : 5 + size_bytes])
        if unread[0]:
            message = _decompressed(message, self._stream.headers.get(b"grpc-encoding", b"identity"))
        if len(message) > REQUEST_BYTES:
            raise EtcdError(INVALID, "etcdserver: request is too large")
        del unread[: 5 + size_bytes]
        return message

    def _work(self) -> None:
        """Handle the next message, unless one is being handled. Meanwhile, the client can only fill its window."""
        stream = self._stream
        while self._working is None and self._is_open:
            try:
                message = self._next_message()
            except EtcdError as error:
                self._reject(error)
                return
            if message is not None:
                self._start(self._handled(message))
            elif self._has_ended:
                self._all_handled()
                return
            elif stream.unread and not stream.is_admitted and (size_bytes := stream.unadmitted_bytes) > UNCOUNTED_BYTES:
                self._start(self._admit(size_bytes))
            else:
                return

    def _start(self, work: Coroutine[Any, Any, None]) -> None:
        working = Deferred.fromCoroutine(work)
        if not working.called:
            self._working = working
            self._stream.set_reading(False)
            working.addBoth(self._continue)

    def _continue(self, _: object) -> None:
        if self._working is not None:  # Otherwise, the stream is over.
            self._working = None
            self._stream.set_reading(True)
            self._work()

    async def _admit(self, size_bytes: int) -> None:
        """End the stream unless its client may make the connection buffer so much."""
        checking = self._server.api.check_head(_request_of(self._stream), size_bytes)
        problem = await checking if isinstance(checking, Deferred) else checking
        if problem is None:
            self._stream.is_admitted = True
        else:
            self._reject(problem)

    async def _handled(self, message: bytes) -> None:
        self._stream.taken_bytes = len(message)
        try:
            await self.handle(message)
        except EtcdError as error:
            self._reject(error)
        except Exception:
            if not self._stream.is_over:  # Otherwise, the client has cancelled the call.
                _log.failure("a call of etcd's gRPC API failed")
                self._fail(_DEFECT)
        self._stream.taken_bytes = 0

    async def handle(self, message: bytes) -> None:
        """Handle a message. May raise EtcdError, which ends the stream."""
        raise NotImplementedError

    def _all_handled(self) -> None:
        """The client will send no more, and has its answers."""

    async def _ask(self, message: bytes) -> Response:
        answer = self._server.api.resource.respond(_request_of(self._stream, message))
        return await answer if isinstance(answer, Deferred) else answer

    # --- responses -------------------------------------------------------------------------------

    def _send(self, data: bytes) -> None:
        """Send messages that are framed."""
        self._stream.send(data, _HEAD)
        self._has_begun = True

    def _finish(self, trailers: Headers = _DONE) -> None:
        self._stream.send(trailers=trailers if self._has_begun else _HEAD + trailers)

    def _fail(self, error: EtcdError) -> None:
        self._finish(_error_headers(error))

    def _reject(self, error: EtcdError | Problem) -> None:
        """End the stream because of a message that does not reach its method."""
        if self._is_open:
            response = error_response(error, None)
            self._server.api.refused(_request_of(self._stream), response)
            self._finish(response.headers)


def _decompressed(message: bytes, encoding: bytes) -> bytes:
    if encoding != b"gzip":
        shown = encoding.decode("latin-1")
        raise EtcdError(UNIMPLEMENTED, f'grpc: Decompressor is not installed for grpc-encoding "{shown}"')
    decompressor = zlib.decompressobj(31)
    try:
        data = decompressor.decompress(message, REQUEST_BYTES + 1)
    except zlib.error as error:
        raise EtcdError(INTERNAL, f"grpc: failed to decompress the received message: {error}") from error
    if not decompressor.eof and len(data) <= REQUEST_BYTES:
        raise EtcdError(INTERNAL, "grpc: failed to decompress the received message: unexpected EOF")
    return data


class UnaryStream(GrpcStream):
    """A call with one message and one answer."""

    async def handle(self, message: bytes) -> None:
        """Answer the call. Further messages mean nothing."""
        response = await self._ask(message)
        if CODE in dict(response.headers):
            self._finish(response.headers)
        else:
            self._stream.send(response.body, _HEAD, _DONE)

    def _all_handled(self) -> None:
        if self._stream.unread:
            self._reject(EtcdError(INTERNAL, "grpc: the last message is incomplete"))
        else:
            # Without a message, it can only be the call itself that is wrong.
            self._start(self._handled(b""))
