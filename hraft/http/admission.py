"""Admission control: which clients have priority when a node is busy or at its connection limit.

Clients that hold something, such as a lease, come first, then clients that are already connected, and new clients last.

A busy node serves the other nodes and lease renewals before other requests, and new TLS connections last
(`hraft.net.accept_pacing`). Renewals through gRPC have no priority over other requests. A leader does not expire a lease if a
renewal for that lease has reached the leader.

A node at its connection limit first tries to make room for a new client. If it cannot, it answers with 503 `too_many_connections`
and `Retry-After`, and logs a warning at most once a minute. It still serves the urgent requests of guests (see below). To make
room, it closes an existing connection:

- A connection on which a user has accessed keys is protected until it has been idle for 10 s.
- A connection that has renewed a lease is protected until it has been idle for 30 s.
- Other idle connections can be closed.
- If authentication is on, a connection without an authenticated user can be closed even while it is busy or closing.

A *guest* is a connection that is accepted beyond the limit for a short time, in case it carries an urgent request such as a lease
renewal. A *user* is an authenticated client, or any client if authentication is off.

A node accepts up to 96 guests at a time (GUESTS_COUNT). Only 48 of them may use gRPC, for up to 2 s each.
"""

import re
from collections import OrderedDict
from collections.abc import Iterable, Sequence
from enum import IntEnum
from typing import Protocol

import msgspec

from hraft import limits

#: A new connection does not count as idle until it is this old, because its first request may still be in transit.
HTTP_GRACE_SECONDS = 0.1
#: How long a node at its connection limit waits for the request of a guest (a connection accepted beyond the limit). A gRPC guest
#: may start calls for this long.
GUEST_SECONDS = 2.0
#: How many guests (connections accepted beyond the connection limit) may be open, not counting SPARE_GUESTS_COUNT. All guests
#: count towards HTTP_REFUSED_COUNT.
GUESTS_COUNT = limits.HTTP_REFUSED_COUNT * 3 // 4
#: How many of the guests may use gRPC. The limit is lower, because a gRPC client reconnects as soon as its guest connection is
#: closed, even if it has no call to make. After a refusal, it pauses before it reconnects.
GRPC_GUESTS_COUNT = GUESTS_COUNT // 2

#: If authentication is on, there are this many spare slots for guests, so that anonymous clients cannot lock an admin out.
SPARE_GUESTS_COUNT = limits.HTTP_REFUSED_COUNT // 8
#: After this time, a guest in one of the spare slots can be replaced by a new guest, unless it is busy with a request of an
#: authenticated user.
GUEST_GRACE_SECONDS = 0.5
#: If authentication is on, a new client has this long for its TLS handshake and its login. During this time, its connection is
#: only closed to make room if no better candidate exists.
LOGIN_SECONDS = 2.0


class ConnectionPriority(IntEnum):
    """The priority of a connection when the node must close one to make room. Lower values are closed first.

    `_ORDER_WITH_LOGINS` has one exception to this order, and KEPT_SECONDS protects connections that were used recently.

    The priority depends on what the client has done on the connection. Only a user (an authenticated client, or any client if
    authentication is off) can reach SERVED and HOLDING.
    """

    #: The client has not made a request yet.
    NEW = 0
    #: The client has made a request, but none that earns a higher priority. A higher priority can also drop back to this one.
    ASKED = 1
    #: The connection is busy or closing, and its client is not known to be authenticated. A connection never stores this value;
    #: only its `eviction_rank` property returns it.
    UNKNOWN = 2
    #: A user has been served data, such as keys.
    SERVED = 3
    #: A user has renewed a lease on this HTTP/1 connection, or has succeeded with another request in `Patterns.renewals`. An
    #: HTTP/2 connection gets this priority when the node sends data to a user while any stream stays open, because that stream
    #: may be renewing a lease.
    HOLDING = 4


NEW, ASKED, UNKNOWN, SERVED, HOLDING = ConnectionPriority
#: For each priority, how long an idle connection is protected from being closed to make room for a new client. The Python clients
#: do not reuse a connection that has been idle for the longest of these times.
KEPT_SECONDS = {
    NEW: HTTP_GRACE_SECONDS,
    ASKED: 0.0,
    UNKNOWN: LOGIN_SECONDS,
    SERVED: 10.0,
    HOLDING: limits.IDLE_CONNECTION_TIMEOUT_SECONDS / 2,
}
#: The order in which connections are closed to make room if authentication is on, as (priority, minimum idle time). NEW
#: connections younger than LOGIN_SECONDS come after ASKED connections. Otherwise, clients that poll would keep their connections
#: at the expense of every user whose TLS handshake is slow.
_ORDER_WITH_LOGINS = (
    (NEW, LOGIN_SECONDS),
    *((standing, KEPT_SECONDS[standing]) for standing in (ASKED, NEW, UNKNOWN, SERVED, HOLDING)),
)


class Patterns(msgspec.Struct, frozen=True):
    """Patterns for the high-priority requests of one part of the application.

    Any client can send a matching request, so a match does not prove that the client is authenticated.

    The regular expressions in `renewals` and `guests` match the first raw bytes of a request, because parsing is a large part of
    the work that a busy node postpones.
    """

    #: Lease renewals, and related requests such as revocations. A busy node serves them first, and a node at its connection limit
    #: serves them even for a guest (a connection accepted beyond the limit).
    renewals: tuple[bytes, ...] = ()
    #: Requests other than renewals that are served on a guest connection.
    guests: tuple[bytes, ...] = ()
    #: Regular expressions for the paths that an HTTP/2 guest connection may call.
    guest_paths: tuple[bytes, ...] = ()
    #: Path prefixes (not regular expressions). A user's HTTP/1 request for such a path raises the connection's priority to
    #: SERVED, if the response status is below 400, or is 404, 409 or 412.
    served_paths: tuple[bytes, ...] = ()


class Admission:
    """The combined `Patterns` of all parts of an application.

    `has_logins` means that authentication is on. A client then counts as a user only if the application's authentication guard
    has set `Sender.is_user` for its request.
    """

    def __init__(self, patterns: Sequence[Patterns] = (), has_logins: bool = True) -> None:
        self.has_logins = has_logins
        self.renewals = _any_of(each for part in patterns for each in part.renewals)
        self.guests = _any_of(each for part in patterns for each in (*part.renewals, *part.guests))
        self.guest_paths = _any_of(each for part in patterns for each in part.guest_paths)
        self._served_paths = tuple(each for part in patterns for each in part.served_paths)

    def standing_after(self, path: bytes, status: int, is_renewal: bool) -> ConnectionPriority:
        """Return the priority that a user's HTTP/1 connection earns by a response with this path and status."""
        if is_renewal and status == 200:
            return HOLDING
        is_served = (status < 400 or status in (404, 409, 412)) and path.startswith(self._served_paths)
        return SERVED if is_served else ASKED


def _any_of(patterns: Iterable[bytes]) -> re.Pattern[bytes]:
    return re.compile(b"|".join(patterns) or b"(?!)")


class _Connection(Protocol):
    @property
    def eviction_rank(self) -> tuple[ConnectionPriority, float] | None: ...


class IdleConnections[C: _Connection]:
    """Finds the connection to close in order to make room for a new client, without scanning all connections.

    There is one queue for each priority, with the longest idle connection at the front. A connection reports when it becomes
    idle, but not when it becomes busy again. Stale entries are dropped when they reach the front of their queue.
    """

    def __init__(self) -> None:
        self._queues: list[OrderedDict[C, None]] = [OrderedDict() for _ in ConnectionPriority]

    def add(self, connection: C, standing: ConnectionPriority) -> None:
        """Record that the connection is idle from now on: the node is waiting for its client."""
        queue = self._queues[standing]
        queue[connection] = None
        queue.move_to_end(connection)

    def discard(self, connection: C) -> None:
        for queue in self._queues:
            queue.pop(connection, None)

    def replaceable(self, now: float, has_logins: bool) -> C | None:
        """Return the connection to close in order to make room, or None if no connection may be closed yet.

        Lower priorities are tried first; `_ORDER_WITH_LOGINS` has one exception. Within a priority, the connection that has been
        idle longest is chosen, if it has been idle long enough.
        """
        for standing, kept_seconds in _ORDER_WITH_LOGINS if has_logins else KEPT_SECONDS.items():
            oldest = self._oldest(standing)
            if oldest is None:
                continue
            connection, since_seconds = oldest
            if now - since_seconds >= kept_seconds:
                return connection
            if standing is NEW and not has_logins:
                # Even the oldest NEW connection is too young to be closed. Close nothing, so that a burst of new connections does
                # not displace clients that have already made requests.
                return None
        return None

    def _oldest(self, standing: ConnectionPriority) -> tuple[C, float] | None:
        """Return the first queued connection that still has this priority, and the time when it became idle; or None."""
        queue = self._queues[standing]
        while queue:
            connection = next(iter(queue))
            eviction_rank = connection.eviction_rank
            if eviction_rank is not None and eviction_rank[0] is standing:
                return connection, eviction_rank[1]
            del queue[connection]
            # Move the connection to the UNKNOWN queue here. To keep requests cheap, connections do not report this change.
            if eviction_rank is not None and eviction_rank[0] is UNKNOWN:
                self._queues[UNKNOWN][connection] = None
        return None
