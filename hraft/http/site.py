# mypy: allow-untyped-calls
"""The HTTP server of a node: limits the number of connections and closes them gracefully."""

from __future__ import annotations

from collections.abc import Callable
from itertools import islice
from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IAddress, IProtocolNegotiationFactory, IReactorTime
from twisted.internet.protocol import ServerFactory
from twisted.logger import Logger
from twisted.web.resource import Resource
from zope.interface import implementer

from hraft import limits
from hraft.http.admission import (
    GRPC_GUESTS_COUNT,
    GUEST_GRACE_SECONDS,
    GUESTS_COUNT,
    HTTP_GRACE_SECONDS,
    NEW,
    SPARE_GUESTS_COUNT,
    Admission,
    IdleConnections,
    Standing,
)
from hraft.http.http1 import Answering, Connection, HttpConnection, ServerHeaders
from hraft.http.http2 import PREFACE, Http2Connection
from hraft.http.memory import MemoryBudget
from hraft.http.problems import NOT_DONE, Problem, retry_later, stopping
from hraft.http.turns import Renewals, Scheduler
from hraft.long_work import LongWork, Steps
from hraft.net.sockets import ACCEPTED_CONNECTIONS_COUNT, close_now
from hraft.turn_share import CONNECTIONS_TURN_SECONDS

_WARNING_INTERVAL_SECONDS = 60.0

_log = Logger()


@implementer(IProtocolNegotiationFactory)
class HttpSite(ServerFactory):
    """Serves at most `connections_count` clients at a time. When it is full, a new client replaces an idle one.

    If there is none, the new client is a *guest*: it is refused unless its one request matches the patterns of `admission`.
    The first bytes of gRPC do not show a renewal, so some of these guests stay for a moment.
    `api` answers all requests until `serve` is called.
    """

    noisy = False

    def __init__(
        self,
        api: Answering,
        clock: IReactorTime,
        connections_count: int = limits.HTTP_CONNECTIONS_COUNT,
        admission: Admission | None = None,
    ) -> None:
        self.connections_limit = connections_count
        #: The application replaces it when its routes change.
        self.admission = admission or Admission()
        self._connections: dict[Connection, None] = {}
        self._idle: IdleConnections[Connection] = IdleConnections()
        self.waits_for = self._idle.add
        #: When each guest has arrived, oldest first.
        self._guests: dict[Connection, float] = {}
        #: Refused connections that are about to be closed, oldest first.
        self._refused: dict[Connection, None] = {}
        #: Refused connections that were aborted. Their sockets stay open until the next turn of the reactor.
        self._aborted: set[Connection] = set()
        #: Number of refused connections since the start.
        self.refused_count = 0
        self._drained: list[Deferred[None]] | None = None
        self._is_removed = False
        self._warned_at = float("-inf")
        self.clock = clock
        self.scheduler = Scheduler(clock)
        self.renewals = Renewals(clock)
        #: For the events of sockets and timers. Thousands of connections can have one in the same turn.
        self.events = LongWork(clock, CONNECTIONS_TURN_SECONDS)
        self.memory = MemoryBudget()
        self.api = api
        self.common = ServerHeaders(api.cluster)

    def serve(self, api: Answering) -> None:
        """Serve this API from now on, also on open connections."""
        self.api = api
        self.common = ServerHeaders(api.cluster)
        for connection in self._connections:
            connection.serve(api, self.common)
        if self._is_removed:
            self.end_streams()

    def end_streams(self) -> None:
        """End all watches, backups and HTTP/2 connections when this node receives no more changes. Dashboards stay connected.

        Clients of etcd use all of their connections in turn, and do not repeat a write. So HTTP/2 is refused from now on.
        """
        self._is_removed = True
        self.api.http2 = None
        for part in self.api.streaming:
            if not part.is_open_after_removal:
                part.stop()
        self.scheduler.endings.begin(self._finish([each for each in self._connections if isinstance(each, Http2Connection)]))

    def _finish(self, connections: list[Connection]) -> Steps[None]:
        for connection in connections:
            if connection in self._connections or connection in self._guests:
                connection.finish(self._is_fresh(connection.turn))
                yield

    def drained(self) -> Deferred[None]:
        """Stop gracefully: close idle connections and fire when the last response has been sent.

        A client that has just connected gets HTTP_GRACE_SECONDS to send a request (like `http.Server.Shutdown` in Go).
        """
        deferred: Deferred[None] = Deferred()
        if self._drained is None:
            self._drained = []
            for part in self.api.streaming:
                part.stop()
            self.scheduler.endings.begin(self._finish([*self._connections, *self._guests]))
        self._drained.append(deferred)
        self._check_drained()
        return deferred

    @property
    def is_stopping(self) -> bool:
        return self._drained is not None

    # --- connections -----------------------------------------------------------------------------

    def buildProtocol(self, addr: IAddress | None) -> Any:
        sockets_count = len(self._connections) + len(self._guests) + len(self._refused) + len(self._aborted)
        if self._aborted and sockets_count >= self.connections_limit + limits.HTTP_REFUSED_COUNT + ACCEPTED_CONNECTIONS_COUNT:
            # Several ports have accepted a burst in this turn. There is no file left even for a refusal.
            self.refused_count += 1
            return None
        if self.is_stopping:
            return HttpConnection(self, stopping())
        if len(self._connections) >= self.connections_limit and not self._make_room():
            self._warn_of_limit()
            return HttpConnection(self, _too_many(self.connections_limit), is_guest=self._make_room_for_guest())
        return HttpConnection(self)

    @property
    def connections_count(self) -> int:
        """Return the number of connected clients."""
        return len(self._connections)

    @property
    def is_busy(self) -> bool:
        """Whether requests have used up their time in this turn."""
        return self.scheduler.is_over or self.renewals.is_over

    def after_renewals(self, function: Callable[[], object]) -> None:
        """Call a function when the renewals that have reached this machine were passed on to the API."""

        def after_requests() -> None:
            self.renewals.release()
            self.renewals.later(function)

        def after_reading() -> None:
            if self.events.jobs_count:
                self.events.after_present_jobs().addCallback(lambda _: self.scheduler.later(after_requests))
            else:
                self.scheduler.later(after_requests)

        # The reactor reads its sockets once. Then the renewals of gRPC wait among the other requests.
        self.clock.callLater(0, after_reading)

    def admits_guest(self, data: bytes) -> bool:
        """Return whether a guest is served, from its first bytes."""
        if data.startswith(PREFACE) and self.api.http2 is not None:
            return sum(isinstance(guest, Http2Connection) for guest in self._guests) < GRPC_GUESTS_COUNT
        return bool(self.admission.guests.match(data))

    def _warn_of_limit(self) -> None:
        if (now := self.clock.seconds()) - self._warned_at >= _WARNING_INTERVAL_SECONDS:
            self._warned_at = now
            _log.warn(
                "this node is full with {count} connections, and refuses new clients; give it more open files or memory: "
                "docs/operating.md#many-programs",
                count=self.connections_limit,
            )

    def _make_room(self) -> bool:
        """Refuse an idle client. Return False if there is none that has to give way."""
        connection = self._idle.replaceable(self.clock.seconds(), self.admission.has_logins)
        if connection is not None:
            connection.refuse(_too_many(self.connections_limit))
        return connection is not None

    def _make_room_for_guest(self) -> bool:
        """Return whether there is a place for a guest. With logins, refuse a guest in a spare place that is no user for that.

        The oldest GUESTS_COUNT guests are never replaced. Otherwise, a crowd with slow handshakes would replace one another
        before any request has arrived.
        """
        spare_count = SPARE_GUESTS_COUNT if self.admission.has_logins else 0
        if len(self._guests) < GUESTS_COUNT + spare_count:
            return True
        now = self.clock.seconds()
        for guest, arrived_seconds in islice(self._guests.items(), GUESTS_COUNT, None):
            if now - arrived_seconds < GUEST_GRACE_SECONDS:
                break
            if not guest.is_busy_for_user:
                guest.refuse(_too_many(self.connections_limit))
                return True
        return False

    def _is_fresh(self, turn: tuple[Standing, float] | None) -> bool:
        """Return whether a client is so new that its first request may not have been read yet."""
        return turn is not None and turn[0] is NEW and self.clock.seconds() - turn[1] < HTTP_GRACE_SECONDS

    def acceptableProtocols(self) -> list[bytes]:
        """Return the protocols that clients of other TLS endpoints can choose (ALPN), the preferred one first.

        Only the clients of etcd need HTTP/2, and offer nothing else. Browsers and curl offer both.
        """
        return [b"http/1.1"] if self.api.http2 is None else [b"http/1.1", b"h2"]

    def opened(self, connection: Connection, is_guest: bool = False) -> None:
        """Add a connection."""
        if is_guest:
            self._guests[connection] = self.clock.seconds()
            self._limit_refused()
        else:
            self._connections[connection] = None
            self.memory.share_among(len(self._connections))
        if self.is_stopping and isinstance(connection, Http2Connection):  # It has taken over from one that waited for its end.
            self.scheduler.endings.start(self._finish([connection]))

    def closed(self, connection: Connection) -> None:
        """Remove a connection that was closed."""
        self._forget(connection)
        self._refused.pop(connection, None)
        self._aborted.discard(connection)
        self._check_drained()

    def refused(self, connection: Connection) -> None:
        """Free the place of a refused connection, which lingers so that the client can read the response."""
        if connection not in self._connections and connection not in self._guests:
            return
        self._forget(connection)
        self.refused_count += 1
        self._refused[connection] = None
        self._limit_refused()

    def _forget(self, connection: Connection) -> None:
        self._connections.pop(connection, None)
        self._guests.pop(connection, None)
        self._idle.discard(connection)

    def _limit_refused(self) -> None:
        if self._refused and len(self._refused) + len(self._guests) > limits.HTTP_REFUSED_COUNT:
            first = next(iter(self._refused))
            del self._refused[first]
            self._aborted.add(first)
            # A graceful close lasts until the client reads, and with TLS until the client closes, too.
            close_now(first.transport, self.clock)

    def _check_drained(self) -> None:
        if self._drained and not (self._connections or self._refused or self._guests):
            waiting, self._drained = self._drained, []
            for deferred in waiting:
                deferred.callback(None)


class MountedResource(Resource):
    """What an `HttpSite` serves at the moment, for the twisted.web Site of an application."""

    isLeaf = True

    def __init__(self, site: HttpSite) -> None:
        super().__init__()
        self._site = site

    def render(self, request: Any) -> Any:
        resource = self._site.api.resource
        # The application's Site outlives the node, whose data would become older and older.
        return resource.refuse(request, stopping()) if self._site.is_stopping else resource.render(request)


def connections_count(files_count: int) -> int:
    """Return the connection limit for a limit of open files, some of which are needed for peers, the disk and refused clients."""
    return max(1, min(limits.HTTP_CONNECTIONS_COUNT, files_count - limits.RESERVED_FILES_COUNT))


def _too_many(count: int) -> Problem:
    detail = f"the limit of {count} connections is reached"
    return retry_later("too_many_connections", detail, outcome=NOT_DONE)
