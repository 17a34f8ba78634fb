"""`Lease/LeaseKeepAlive`: a stream in which a client renews any number of leases."""

from collections import deque

from twisted.internet.defer import Deferred

from hraft.etcd.errors import NOT_FOUND
from hraft.etcd.grpc_long_lived import LongLivedStream, error_in
from hraft.etcd.grpc_stream import Server
from hraft.etcd.messages import LeaseRequest, LeaseResponse
from hraft.etcd.protobuf import decode, encode, framed
from hraft.http.http2 import Http2Stream
from hraft.http.messages import Response

#: The maximum number of concurrent renewals in one stream. Concurrent renewals share the leader's heartbeat rounds.
RENEWALS_COUNT = 256
#: The maximum size of an ordinary renewal request. While a larger request is in progress, the stream takes no further request, so
#: that the large one stays counted in the node's memory budget.
_RENEWAL_BYTES = 64


class _Renewal:
    """One renewal request, and its response (None while the renewal is in progress)."""

    __slots__ = ("asking", "message", "response")

    def __init__(self, message: bytes, asking: Deferred[Response]) -> None:
        self.message = message
        self.asking = asking
        self.response: Response | None = None


class KeepAliveStream(LongLivedStream):
    """Renews many leases concurrently, and sends the responses in the order of the requests."""

    def __init__(self, server: Server, stream: Http2Stream) -> None:
        super().__init__(server, stream)
        self._renewals: deque[_Renewal] = deque()
        #: `handle` waits on this Deferred for backpressure. It fires when the stream can accept the next request.
        self._room: Deferred[None] | None = None
        self._is_complete = False

    @property
    def is_busy(self) -> bool:
        return bool(self._renewals) or super().is_busy

    async def handle(self, message: bytes) -> None:
        """Start renewing a lease, and return as soon as the stream can accept the next request."""
        renewal = _Renewal(message, Deferred.fromCoroutine(self._ask(message)))
        self._renewals.append(renewal)
        renewal.asking.addCallback(self._answered, renewal)
        if not self._has_room:
            self._room = Deferred()
            await self._room

    @property
    def _has_room(self) -> bool:
        renewals = self._renewals
        if renewals and len(renewals[-1].message) > _RENEWAL_BYTES:
            return False
        return len(renewals) < RENEWALS_COUNT and not self._stream.is_full

    def _answered(self, response: Response, renewal: _Renewal) -> None:
        renewal.response = response
        renewals = self._renewals
        while renewals and (first := renewals[0].response) is not None:
            self._respond(renewals.popleft().message, first)
        if self._is_complete and not renewals:
            self._finish()
        self.resumed()

    def _respond(self, message: bytes, response: Response) -> None:
        error = error_in(response)
        if error is None:
            self._send(response.body)
        elif error.code == NOT_FOUND:  # The lease does not exist. etcd reports that as a response without a TTL, not as an error.
            lease = decode(LeaseRequest, message).id
            self._send(framed(encode(LeaseResponse(self._server.service.header(), lease))))
        else:
            self.interrupt(error)

    def _all_handled(self) -> None:
        self._is_complete = True
        if not self._renewals:
            self._finish()

    def resumed(self) -> None:
        if self._room is not None and self._has_room:
            room, self._room = self._room, None
            room.callback(None)

    def closed(self) -> None:
        self._room = None
        super().closed()
        renewals, self._renewals = self._renewals, deque()
        for renewal in renewals:
            renewal.asking.cancel()
