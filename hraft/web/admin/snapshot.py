# mypy: allow-untyped-calls
"""/v1/snapshot: a consistent backup of the whole store."""

from collections.abc import Callable
from functools import partial

from klein import Klein
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.interfaces import IDelayedCall, IPushProducer, IReactorTime
from twisted.logger import Logger
from zope.interface import implementer

from hraft import limits
from hraft.errors import ReadFailed
from hraft.execution.permissions import ADMIN
from hraft.execution.plans import Call, Plan
from hraft.feature_level import RESTORE_LEVEL
from hraft.http.messages import Request, Response, headers_of
from hraft.http.problems import Problem, stopping
from hraft.http.streams import StreamedResponse
from hraft.kv.snapshot import as_backup
from hraft.node import NodeService
from hraft.node.environment import RunInThread
from hraft.node.state_machine import Backup
from hraft.web.parameters import NO_PARAMETERS
from hraft.web.routing import Endpoint

_log = Logger()

_PORTION_BYTES = 64 * 1024


def begin_backup(node: NodeService, time_seconds: float, run_in_thread: RunInThread | None = None) -> Deferred[Backup]:
    """Return a backup of the node's present state, which records the Unix time `time_seconds`. See `NodeService.backup`."""
    if node.feature_level < RESTORE_LEVEL:  # The previous release must be able to read this backup.
        return node.backup(run_in_thread)
    return node.backup(run_in_thread, partial(as_backup, time_seconds=int(time_seconds)))


class SnapshotApi:
    """Streams backups to clients, as fast as each client reads.

    While a backup is running, the node must keep the old value of every key that changes. To bound that memory, the number of
    concurrent backups is limited, and a client that stops reading is disconnected. A client can detect a truncated backup by its
    missing footer.
    """

    app = Klein()
    is_open_after_removal = False

    def __init__(self, clock: IReactorTime, wall_seconds: Callable[[], float]) -> None:
        self._clock = clock
        self._wall_seconds = wall_seconds
        self._streams: set[_Stream] = set()
        self._waiting_count = 0
        self._is_stopped = False

    def stop(self) -> None:
        """Abort all backups."""
        self._is_stopped = True
        for stream in list(self._streams):
            stream.break_off()

    @app.route("/v1/snapshot", methods=["GET"])
    # Only admins may take a backup, because it also contains the leases and client sessions of all users.
    @Endpoint(ADMIN, "A backup of the whole store", responses={200: str}, problems=("too_many_backups",))
    def get(self, request: Request) -> Plan[Response]:
        """Return a backup that contains every write acknowledged so far."""
        NO_PARAMETERS.of(request)
        return Call(self._prepare)

    async def _prepare(self, node: NodeService) -> Response:
        backups_count = self._waiting_count + len(self._streams)
        if backups_count >= limits.BACKUPS_COUNT:
            detail = f"the limit of {backups_count} concurrent backups on this node is reached; use another node"
            raise Problem(429, "too_many_backups", detail, {b"Retry-After": "10"})
        self._waiting_count += 1
        try:
            await node.confirm_read()
        finally:
            self._waiting_count -= 1
        if self._is_stopped:
            raise stopping()
        headers = headers_of(b"application/x-ndjson")
        index = (b"X-Hraft-Index", b"%d" % node.status().applied_index)
        # Send the headers while an application's state is still being read. Otherwise the client would time out, and each of its
        # retries would start to read the state again.
        backup = begin_backup(node, self._wall_seconds())
        return Response(200, headers, varying=(index,), stream=lambda response: self._begin(response, backup))

    def _begin(self, response: StreamedResponse, backup: Deferred[Backup]) -> None:
        stream = _Stream(response, self._clock)
        self._streams.add(stream)
        stream.sending = Deferred.fromCoroutine(self._send(stream, backup))

    async def _send(self, stream: _Stream, backup: Deferred[Backup]) -> None:
        try:
            await stream.send(await backup)
        except CancelledError:  # The client has disconnected.
            pass
        except ReadFailed:  # The node has stopped.
            stream.break_off()
        except Exception:
            _log.failure("a backup was interrupted")
            stream.break_off()
        finally:
            stream.end()
            self._streams.discard(stream)


@implementer(IPushProducer)
class _Stream:
    """Sends one backup to a client, and pauses while the connection's write buffer is full."""

    def __init__(self, response: StreamedResponse, clock: IReactorTime) -> None:
        self._response = response
        self._clock = clock
        self._has_room: Deferred[None] | None = None
        self._unread_timer: IDelayedCall | None = None
        self._is_over = False
        #: The running task that sends the backup. It is cancelled if the client disconnects.
        self.sending: Deferred[None] | None = None
        response.register(self)

    async def send(self, backup: Backup) -> None:
        """Send all parts of a backup. Return early if the stream is ended."""
        while not self._is_over:
            part = await backup.next_part()
            if self._is_over:
                return
            if not part:
                self._response.finish()
                return
            # Write each part in small chunks. A part can be megabytes long, and the transport reports progress only when its
            # whole buffer is sent, so a slow client would look like one that has stopped reading.
            for start in range(0, len(part), _PORTION_BYTES):
                self._response.write(part[start : start + _PORTION_BYTES])
                if self._has_room is not None:
                    await self._has_room
                if self._is_over:
                    return

    def break_off(self) -> None:
        """Abort the connection, so that the client notices that the backup is incomplete."""
        if not self._is_over:
            self.end()
            self._response.abort()

    def end(self) -> None:
        """Stop sending."""
        self._is_over = True
        self.resumeProducing()

    # --- called by the transport -----------------------------------------------------------------

    def pauseProducing(self) -> None:
        if self._has_room is None and not self._is_over:
            self._has_room = Deferred()
            self._unread_timer = self._clock.callLater(limits.BACKUP_UNREAD_SECONDS, self.break_off)

    def resumeProducing(self) -> None:
        has_room, self._has_room = self._has_room, None
        if self._unread_timer is not None and self._unread_timer.active():
            self._unread_timer.cancel()
        if has_room is not None and not has_room.called:
            has_room.callback(None)

    def stopProducing(self) -> None:
        """Cancel the backup, because the client has disconnected."""
        sending, self.sending = self.sending, None
        if sending is not None:
            sending.cancel()
