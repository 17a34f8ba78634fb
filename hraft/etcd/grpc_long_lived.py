"""Long-lived gRPC streams, which stay open as long as their client runs, and how they end on a temporary node failure."""

from urllib.parse import unquote

from hraft.etcd.errors import UNAVAILABLE, EtcdError
from hraft.etcd.grpc_stream import CODE, MESSAGE, STOPPED, GrpcStream, Server
from hraft.etcd.watch import NO_LEADER
from hraft.http.http2 import Http2Stream
from hraft.http.messages import Response


def error_in(response: Response) -> EtcdError | None:
    """Return the gRPC error in the headers of a response, or None if the call succeeded."""
    headers = dict(response.headers)
    return EtcdError(int(headers[CODE]), unquote(headers[MESSAGE].decode())) if CODE in headers else None


class LongLivedStream(GrpcStream):
    """A gRPC stream that stays open indefinitely, such as a watch or a lease keep-alive.

    `needs_leader` is true if the client has asked that the stream be ended when this node has no leader.
    """

    def __init__(self, server: Server, stream: Http2Stream) -> None:
        super().__init__(server, stream)
        self.needs_leader = stream.headers.get(b"hasleader") == b"true"

    def stopping(self) -> None:
        self.interrupt(STOPPED)

    def interrupt(self, error: EtcdError) -> None:
        """End the stream with `error`, and adjust the "no leader" message so that the client reacts correctly.

        Clients retry after every UNAVAILABLE error, unless its message is exactly `NO_LEADER`. That message is therefore sent
        only if the client has asked for it (`needs_leader`) and the node has lost its leader for longer than an ordinary election
        takes.
        """
        if error.code == UNAVAILABLE:
            if self.needs_leader and self._server.hub.is_leaderless:
                error = EtcdError(UNAVAILABLE, NO_LEADER)
            elif str(error) == NO_LEADER:
                error = EtcdError(UNAVAILABLE, f"{NO_LEADER} at the moment; try again")
        self._fail(error)
