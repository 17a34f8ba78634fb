# mypy: allow-untyped-calls
"""The HTTP server of a node: limits the number of connections and closes them gracefully."""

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
from hraft.cooperative_scheduler import CooperativeScheduler
from hraft.http.admission import (
    GRPC_GUESTS_COUNT,
    GUEST_GRACE_SECONDS,
    GUESTS_COUNT,
    HTTP_GRACE_SECONDS,
    NEW,
    SPARE_GUESTS_COUNT,
    Admission,
    ConnectionPriority,
    IdleConnections,
)
from hraft.http.http1 import Connection, HttpApplication, HttpConnection, ServerHeaders
from hraft.http.http2 import PREFACE, Http2Connection
from hraft.http.memory import MemoryBudget
from hraft.http.problems import NOT_DONE, Problem, retry_later, stopping
from hraft.http.turns import Renewals, Scheduler
from hraft.net.accept_pacing import AcceptPacing
from hraft.net.sockets import ACCEPTED_CONNECTIONS_COUNT, close_now
from hraft.steps import Steps
from hraft.time_budget import CONNECTIONS_TURN_SECONDS

_WARNING_INTERVAL_SECONDS = 60.0

_log = Logger()


@implementer(IProtocolNegotiationFactory)
class HttpSite(ServerFactory):
    """The HTTP server factory. It serves at most `connections_count` clients at a time.

    At that limit, a new client replaces an idle connection. If authentication is on, it can also replace a busy connection that
    has no authenticated user.

    If no connection can be replaced, the new client becomes a *guest*, or is refused if there are too many guests. An HTTP/1
    guest may send one request, which is refused unless it matches the patterns in `admission`, as a lease renewal does. The first
    bytes of a gRPC connection do not show whether it will renew a lease, so a limited number of gRPC guests may stay for a
    moment.

    `api` answers all requests until `serve` replaces it.
    """

    noisy = False

    def __init__(
        self,
        api: HttpApplication,
        clock: IReactorTime,
        connections_count: int = limits.HTTP_CONNECTIONS_COUNT,
        admission: Admission | None = None,
    ) -> None:
        self.connections_limit = connections_count
        #: The patterns of high-priority requests. The application replaces this object when its routes change.
        self.admission = admission or Admission()
        self._connections: dict[Connection, None] = {}
        self._idle: IdleConnections[Connection] = IdleConnections()
        self.waits_for = self._idle.add
        #: The guests (connections accepted beyond the limit) and their arrival times, oldest first.
        self._guests: dict[Connection, float] = {}
        #: Refused connections that are about to be closed, oldest first.
        self._refused: dict[Connection, None] = {}
        #: Refused connections that were aborted. Their sockets stay open until the next event loop iteration.
        self._aborted: set[Connection] = set()
        #: Number of refused connections since the start.
        self.refused_count = 0
        self._drained: list[Deferred[None]] | None = None
        self._is_removed = False
        self._warned_at = float("-inf")
        self.clock = clock
        self.scheduler = Scheduler(clock)
        self.renewals = Renewals(clock)
        #: The time budget for socket and timer events. Thousands of connections can have an event in one event loop iteration.
        self.events = CooperativeScheduler(clock, CONNECTIONS_TURN_SECONDS)
        #: Paces new connections, if the port has TLS.
        self.pacing = AcceptPacing(clock, self._is_behind, lambda: self.connections_limit - len(self._connections))
        self.memory = MemoryBudget()
        self.api = api
        self.common = ServerHeaders(api.cluster)

    def serve(self, api: HttpApplication) -> None:
        """Serve this API from now on, also on open connections."""
        self.api = api
        self.common = ServerHeaders(api.cluster)
        for connection in self._connections:
            connection.serve(api, self.common)
        if self._is_removed:
            self.end_streams()

    def end_streams(self) -> None:
        """End all watches, backups and HTTP/2 connections, because this node will receive no more changes.

        Dashboards stay connected.

        New HTTP/2 connections are refused from now on. etcd clients use their connections round-robin and do not retry writes, so
        any write that they sent to this node would fail.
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
                connection.finish(self._is_fresh(connection.eviction_rank))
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
            # Several ports have accepted a burst of connections in this event loop iteration, and no file descriptor is left even
            # for sending a refusal. Returning None closes the socket at once.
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

    def _is_behind(self) -> bool:
        """Return whether requests, lease renewals or socket events have used up their time budget."""
        return self.scheduler.is_over or self.renewals.is_over or self.events.jobs_count > 0

    def after_renewals(self, function: Callable[[], object]) -> None:
        """Call `function` once all lease renewals that have already reached this machine have been passed to the API."""

        def after_requests() -> None:
            self.renewals.release()
            self.renewals.later(function)

        def after_reading() -> None:
            if self.events.jobs_count:
                self.events.after_present_jobs().addCallback(lambda _: self.scheduler.later(after_requests))
            else:
                self.scheduler.later(after_requests)

        # Wait for each stage that a renewal can be in:
        # 1. The zero delay lets the reactor read its sockets once.
        # 2. `after_reading` waits for postponed socket events, and then for the queue of ordinary requests, which includes gRPC
        #    renewals.
        # 3. `after_requests` waits for the renewal queue.
        self.clock.callLater(0, after_reading)

    def admits_guest(self, data: bytes) -> bool:
        """Return whether to serve a guest (a connection accepted beyond the limit), judging by the first bytes that it sent."""
        if data.startswith(PREFACE) and self.api.http2 is not None:
            return sum(isinstance(guest, Http2Connection) for guest in self._guests) < GRPC_GUESTS_COUNT
        return bool(self.admission.guests.match(data))

    def _warn_of_limit(self) -> None:
        if (now := self.clock.seconds()) - self._warned_at >= _WARNING_INTERVAL_SECONDS:
            self._warned_at = now
            _log.warn(
                "refusing new clients: the limit of {count} connections is reached; raise the open file limit or add memory: "
                "docs/operate/running.md#many-programs",
                count=self.connections_limit,
            )

    def _make_room(self) -> bool:
        """Close an idle or unauthenticated connection to make room for a new one. Return False if none may be closed."""
        connection = self._idle.replaceable(self.clock.seconds(), self.admission.has_logins)
        if connection is not None:
            connection.refuse(_too_many(self.connections_limit))
        return connection is not None

    def _make_room_for_guest(self) -> bool:
        """Return whether another guest (a connection beyond the limit) can be accepted, evicting a guest if necessary.

        If authentication is on, there are spare slots beyond GUESTS_COUNT. A guest in a spare slot can be evicted after
        GUEST_GRACE_SECONDS, unless it is busy with a request of an authenticated user.

        The oldest GUESTS_COUNT guests are never evicted. Otherwise, many clients with slow TLS handshakes would evict one another
        before any of their requests had arrived.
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

    def _is_fresh(self, eviction_rank: tuple[ConnectionPriority, float] | None) -> bool:
        """Return whether a client is so new that its first request may not have been read yet."""
        return (
            eviction_rank is not None and eviction_rank[0] is NEW and self.clock.seconds() - eviction_rank[1] < HTTP_GRACE_SECONDS
        )

    def acceptableProtocols(self) -> list[bytes]:
        """Return the protocols to offer through ALPN, in order of preference. Used when a Twisted endpoint provides the TLS.

        HTTP/1.1 is preferred, so browsers and curl, which offer both protocols, use it. Only etcd clients need HTTP/2, and they
        offer nothing else.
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
        # While the node is stopping, an HTTP/1 connection that was about to be closed can still switch to HTTP/2. The new
        # connection must be shut down as well.
        if self.is_stopping and isinstance(connection, Http2Connection):
            self.scheduler.endings.start(self._finish([connection]))

    def closed(self, connection: Connection) -> None:
        """Remove a connection that was closed."""
        self._forget(connection)
        self._refused.pop(connection, None)
        self._aborted.discard(connection)
        self._check_drained()

    def refused(self, connection: Connection) -> None:
        """Stop counting a refused connection against the limit. It lingers so that the client can read the response."""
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
            # Close at once. A graceful close would keep the socket open until the client has read the data, and with TLS until
            # the client has closed its side.
            close_now(first.transport, self.clock)

    def _check_drained(self) -> None:
        if self._drained and not (self._connections or self._refused or self._guests):
            waiting, self._drained = self._drained, []
            for deferred in waiting:
                deferred.callback(None)


class MountedResource(Resource):
    """A twisted.web resource that serves the current API of an `HttpSite`, for mounting in an application's own Site."""

    isLeaf = True

    def __init__(self, site: HttpSite) -> None:
        super().__init__()
        self._site = site

    def render(self, request: Any) -> Any:
        resource = self._site.api.resource
        # Refuse requests once the node is stopping. The application's Site outlives the node, and would serve ever staler data.
        return resource.refuse(request, stopping()) if self._site.is_stopping else resource.render(request)


def connections_count(files_count: int) -> int:
    """Return the connection limit that fits a limit of `files_count` file descriptors.

    Some descriptors are reserved for connections to other nodes, data files and refused clients.
    """
    return max(1, min(limits.HTTP_CONNECTIONS_COUNT, files_count - limits.RESERVED_FILES_COUNT))


def _too_many(count: int) -> Problem:
    detail = f"the limit of {count} connections is reached"
    return retry_later("too_many_connections", detail, outcome=NOT_DONE)
