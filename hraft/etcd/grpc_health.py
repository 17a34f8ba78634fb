"""The standard gRPC health service, which reports the same result as GET /health.

See https://github.com/grpc/grpc/blob/master/doc/health-checking.md.
"""

from twisted.internet.interfaces import IDelayedCall

from hraft.etcd.grpc_stream import STOPPED, GrpcStream
from hraft.etcd.messages import HealthCheckResponse, ServingStatus
from hraft.etcd.protobuf import encode, framed
from hraft.etcd.service import EtcdService

#: How often a `HealthStream` checks whether the health status has changed.
HEALTH_INTERVAL_SECONDS = 1.0


def health_of(service: EtcdService, name: str) -> HealthCheckResponse:
    """Return the health status of the gRPC service called `name`.

    As in etcd, individual services have no status. Only the server as a whole has one, and its name is the empty string.
    """
    if name:
        return HealthCheckResponse(ServingStatus.SERVICE_UNKNOWN)
    return HealthCheckResponse(ServingStatus.NOT_SERVING if service.unhealthy_reason() else ServingStatus.SERVING)


class HealthStream(GrpcStream):
    """The `Health/Watch` call: sends the current health status, and then each change of the status.

    This call needs no login. It therefore does not count as activity, and its connection can still be closed as idle.
    """

    _timer: IDelayedCall | None = None
    _sent: HealthCheckResponse | None = None

    async def handle(self, message: bytes) -> None:
        """Start reporting the status when the first message arrives. Ignore any further messages."""
        if self._timer is None:
            response = await self._ask(message)
            if response.stream is None:
                self._finish(response.headers)
            else:
                response.stream(self)

    def _all_handled(self) -> None:
        if self._timer is None:
            self._start(self._handled(b""))

    def report(self, name: str) -> None:
        """Send the status of the service `name` if it has changed and the send buffer has room. Schedule the next check."""
        service = self._server.service
        self._timer = service.clock.callLater(HEALTH_INTERVAL_SECONDS, self.report, name)
        health = health_of(service, name)
        if health != self._sent and not self._stream.is_full:
            self._sent = health
            self._send(framed(encode(health)))

    def stopping(self) -> None:
        if self._sent == HealthCheckResponse(ServingStatus.SERVING):
            self._send(framed(encode(HealthCheckResponse(ServingStatus.NOT_SERVING))))
        self._fail(STOPPED)

    def closed(self) -> None:
        super().closed()
        if self._timer is not None and self._timer.active():
            self._timer.cancel()
