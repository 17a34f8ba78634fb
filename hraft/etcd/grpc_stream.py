"""Handles one gRPC call: reads its messages from an HTTP/2 stream, and sends the responses and the final status."""

import zlib
from collections.abc import Coroutine
from typing import Any, Final, Protocol
from urllib.parse import quote

from msgspec import Struct
from twisted.internet.defer import Deferred
from twisted.logger import Logger
from twisted.python.failure import Failure

from hraft.cooperative_scheduler import CooperativeScheduler
from hraft.etcd.errors import EXHAUSTED, INTERNAL, INVALID, STATUS, UNAVAILABLE, UNIMPLEMENTED, EtcdError, error_of
from hraft.etcd.protobuf import decode
from hraft.etcd.service import EtcdService
from hraft.execution.watch_hub import Hub
from hraft.http.http2 import Headers, Http2Stream
from hraft.http.memory import UNCOUNTED_BYTES
from hraft.http.messages import Request, Response
from hraft.http.problems import Problem
from hraft.web.api import Api

_log = Logger()

#: etcd's size limit for a request. It is checked after decompression.
REQUEST_BYTES = 1536 * 1024
#: The size limit of etcd's gRPC library for a received message. It is checked before decompression.
MESSAGE_BYTES = 2 * 1024 * 1024

_HEAD: Final = ((b":status", b"200"), (b"content-type", b"application/grpc"))
_DONE: Final = ((b"grpc-status", b"0"), (b"grpc-message", b""))
CODE: Final = b"grpc-status"
MESSAGE: Final = b"grpc-message"
#: The characters that are not percent-encoded in an error message: all printable ASCII characters except "%".
_PLAIN: Final = "".join(map(chr, range(32, 127))).replace("%", "")
_DEFECT: Final = EtcdError(INTERNAL, "etcdserver: internal error; see the log of this node")
STOPPED: Final = EtcdError(UNAVAILABLE, "etcdserver: server stopped")


def _error_headers(error: EtcdError) -> Headers:
    return (CODE, b"%d" % error.code), (MESSAGE, quote(str(error), safe=_PLAIN).encode())


def error_response(error: BaseException, problem: Problem | None) -> Response:
    """Return the response for an error.

    The client receives only the headers, which contain the gRPC status. The HTTP status is not sent; it is set so that the node's
    request counters record the error.
    """
    found = error_of(error)
    if found is None:
        _log.failure("a call of etcd's gRPC API failed", Failure(error))
        found = _DEFECT
    return Response(STATUS[found.code][0], _error_headers(found))


def decoded[T: Struct](kind: type[T], request: Request) -> T:
    try:
        return decode(kind, request.body)
    except ValueError as error:
        raise EtcdError(INTERNAL, f"grpc: error unmarshalling request: {error}") from error


class Server(Protocol):
    """The parts of `hraft.etcd.grpc.GrpcServer` that streams use."""

    api: Api
    service: EtcdService
    hub: Hub
    #: Limits the time that each event loop iteration spends on creating and removing watches. The limit is needed because one
    #: HTTP/2 frame can contain a thousand requests, and one closing stream can own all watches of the node.
    watch_requests: CooperativeScheduler


def _request_of(stream: Http2Stream, message: bytes = b"") -> Request:
    """Wrap a gRPC message in an HTTP request, with the stream's method path and credentials."""
    headers = stream.headers
    token = headers.get(b"token") or headers.get(b"authorization")
    path = headers.get(b":path", b"")
    credentials = () if token is None else ((b"authorization", token),)
    # Leave the host empty. The Host check only protects against requests from foreign web pages, and those cannot use gRPC.
    return Request(b"POST", path, b"", message, credentials, b"", stream.peer, "", "", stream.sender)


class GrpcStream:
    """The base class for gRPC calls. It reads messages from an HTTP/2 stream, and passes them to `handle` one at a time.

    While `handle` is waiting, further messages stay in the stream's buffer, and HTTP/2 flow control limits how much more the
    client can send. When the client has ended its side of the stream and every message is handled, `_all_handled` is called.
    """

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
        """Whether the node is currently doing work for this stream."""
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
        """Do nothing when the send buffer fills up. Subclasses that send a lot of data check `is_full` themselves."""

    def resumed(self) -> None:
        """Do nothing when the send buffer has drained. Subclasses that wait for buffer space override this method."""

    def stopping(self) -> None:
        """Do nothing when the node begins to shut down, so that a call in progress still gets its response."""

    def closed(self) -> None:
        working, self._working = self._working, None
        if working is not None:
            working.cancel()

    # --- messages --------------------------------------------------------------------------------

    @property
    def _is_open(self) -> bool:
        return self._stream.trailers is None and not self._stream.is_over

    def _next_message(self) -> bytes | None:
        """Remove and return the next message, or return None if it has not arrived completely.

        The messages after it stay in the stream's buffer, where they count against the node's memory budget.
        """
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
        """Handle the buffered messages in order. Do nothing while an earlier message is still being handled.

        During that time, the client can send only as much as its HTTP/2 flow control window still allows.
        """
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
        if self._working is not None:  # `_working` is None if the stream was closed in the meantime.
            self._working = None
            self._stream.set_reading(True)
            self._work()

    async def _admit(self, size_bytes: int) -> None:
        """Check that the client may make the connection buffer `size_bytes` of request data. If not, end the stream."""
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
            # Log the exception unless the stream is already closed. Closing the stream, for example because the client has
            # cancelled the call, raises an exception here, which is not a bug.
            if not self._stream.is_over:
                _log.failure("a call of etcd's gRPC API failed")
                self._fail(_DEFECT)
        self._stream.taken_bytes = 0

    async def handle(self, message: bytes) -> None:
        """Handle a message. May raise EtcdError, which ends the stream."""
        raise NotImplementedError

    def _all_handled(self) -> None:
        """Do nothing by default. Called when the client has ended its side of the stream and every message is handled."""

    async def _ask(self, message: bytes) -> Response:
        answer = self._server.api.resource.respond(_request_of(self._stream, message))
        return await answer if isinstance(answer, Deferred) else answer

    # --- responses -------------------------------------------------------------------------------

    def _send(self, data: bytes) -> None:
        """Send one or more messages that already have their gRPC length prefix (see `framed`)."""
        self._stream.send(data, _HEAD)
        self._has_begun = True

    def _finish(self, trailers: Headers = _DONE) -> None:
        self._stream.send(trailers=trailers if self._has_begun else _HEAD + trailers)

    def _fail(self, error: EtcdError) -> None:
        self._finish(_error_headers(error))

    def _reject(self, error: EtcdError | Problem) -> None:
        """End the stream with an error, and record the rejected request. Use this if a message does not reach its route."""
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
    """A unary gRPC call: one request message and one response message."""

    async def handle(self, message: bytes) -> None:
        """Send the response and end the stream, so that any further messages are ignored."""
        response = await self._ask(message)
        if CODE in dict(response.headers):
            self._finish(response.headers)
        else:
            self._stream.send(response.body, _HEAD, _DONE)

    def _all_handled(self) -> None:
        if self._stream.unread:
            self._reject(EtcdError(INTERNAL, "grpc: the last message is incomplete"))
        else:
            # The client ended the stream without sending a message, so only the call itself can be wrong (an unknown method, for
            # example). Handle the call with an empty message, which reports any such error.
            self._start(self._handled(b""))
