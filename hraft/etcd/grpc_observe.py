"""`Election/Observe`: a gRPC stream that sends the current leader of an election, and changes of the leader or its value.

A client that observes an election counts towards the node's limit on watches.
"""

from collections.abc import Callable

from hraft.etcd.errors import UNAVAILABLE, EtcdError
from hraft.etcd.grpc_long_lived import LongLivedStream
from hraft.etcd.locks import Observation
from hraft.etcd.protobuf import encode, framed


class ObserveStream(LongLivedStream):
    """The `Election/Observe` call, which has one request and any number of responses.

    The access control (`hraft.web.guard`) treats this object as a streamed response. It uses `is_revoked`, `abort` and
    `when_ended` to end the stream when the user's permissions change.
    """

    when_ended: Callable[[], object] | None = None
    is_revoked = False
    _observation: Observation | None = None

    @property
    def is_busy(self) -> bool:
        return self._observation is not None or super().is_busy

    async def handle(self, message: bytes) -> None:
        """Start observing when the first message arrives. Ignore any further messages."""
        if self._observation is None:
            response = await self._ask(message)
            if response.stream is None:
                self._finish(response.headers)
            else:
                response.stream(self)

    def _all_handled(self) -> None:
        if self._observation is None:
            self._start(self._handled(b""))

    def begin(self, name: bytes) -> None:
        """Start sending the current leader of the election `name`, and then changes of the leader or its value."""
        self._send(b"")
        server = self._server
        self._observation = Observation(
            server.service, server.hub, name, lambda response: framed(encode(response)), self._failed, shares_outlet=True
        )
        self._observation.begin(self, self.needs_leader)
        # If the node had no memory for the first response, the stream was closed during this method. Remove the observation in
        # that case.
        if self._stream.is_over:
            self._observation.remove()

    def resumed(self) -> None:
        if self._observation is not None:
            self._observation.resume_sending()

    def closed(self) -> None:
        super().closed()
        if self._observation is not None:
            self._observation.remove()
        when_ended, self.when_ended = self.when_ended, None
        if when_ended is not None:
            when_ended()

    def abort(self) -> None:
        """End the stream, because the permissions of its user have changed."""
        self._fail(EtcdError(UNAVAILABLE, "etcdserver: the permissions of this user have changed; call again"))

    # --- called by the observation ---------------------------------------------------------------

    @property
    def is_full(self) -> bool:
        return self._stream.is_full

    def send(self, data: bytes) -> None:
        if self.is_revoked:
            self.abort()
        else:
            self._send(data)

    def _failed(self, error: EtcdError) -> bytes:
        self._fail(error)
        return b""

    def end(self, last: bytes) -> None:
        """Do nothing: `_failed` has already sent the error in the gRPC trailers, which ends the stream."""
