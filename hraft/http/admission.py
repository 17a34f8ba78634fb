"""Who comes first when a node is busy or full: those who hold something, then those who are connected, and newcomers last.

A busy node serves the other nodes and the renewals of leases before other requests, and new TLS handshakes last. It drops a
handshake that has waited for 7 s. Renewals through gRPC wait among the other requests. A leader does not end a lease whose
renewal has reached it.

A full node answers newcomers with 503 `too_many_connections` and `Retry-After`, and says so in its log once a minute. A
connection on which a user has used keys keeps its place until it has been idle for 10 s, and one that has renewed a lease for
30 s. Other idle connections give way to newcomers. With logins, so does a connection without a user that is busy or closing.
"""

from __future__ import annotations

import re
from collections import OrderedDict
from collections.abc import Iterable, Sequence
from enum import IntEnum
from typing import Generic, Protocol, TypeVar

import msgspec

from hraft import limits

#: A new connection is not considered idle before this time.
HTTP_GRACE_SECONDS = 0.1
#: How long a full node waits for the request of a guest, or takes the calls of one with gRPC.
GUEST_SECONDS = 2.0
#: The part of HTTP_REFUSED_COUNT that guests may use.
GUESTS_COUNT = limits.HTTP_REFUSED_COUNT * 3 // 4
#: Clients of gRPC come back at once after a visit, even without a call. After a refusal, they pause.
GRPC_GUESTS_COUNT = GUESTS_COUNT // 2

#: With logins, there are places for this many more guests, so that clients without a login cannot keep an admin out.
SPARE_GUESTS_COUNT = limits.HTTP_REFUSED_COUNT // 8
#: A guest in a spare place that is no user gives way to another one after this time.
GUEST_GRACE_SECONDS = 0.5
#: With logins, a client has this time for its handshake and its login, as long as other connections can give way.
LOGIN_SECONDS = 2.0


class Standing(IntEnum):
    """What a client has done on a connection. Only a user can reach the last two."""

    NEW = 0
    ASKED = 1
    #: Only in the `turn` of a connection: the node works for a client that is not known to be a user.
    UNKNOWN = 2
    SERVED = 3
    HOLDING = 4


NEW, ASKED, UNKNOWN, SERVED, HOLDING = Standing
#: How long an idle connection keeps its place on a full node. The Python clients do not use one again after the longest time.
KEPT_SECONDS = {
    NEW: HTTP_GRACE_SECONDS,
    ASKED: 0.0,
    UNKNOWN: LOGIN_SECONDS,
    SERVED: 10.0,
    HOLDING: limits.IDLE_CONNECTION_TIMEOUT_SECONDS / 2,
}
#: With logins, connections give way in this order. Otherwise clients that poll would outlast each user with a slow handshake.
_ORDER_WITH_LOGINS = (
    (NEW, LOGIN_SECONDS),
    *((standing, KEPT_SECONDS[standing]) for standing in (ASKED, NEW, UNKNOWN, SERVED, HOLDING)),
)


class Patterns(msgspec.Struct, frozen=True):
    """The requests of a part of the application that come first. Anybody can send what matches, so a match proves no login.

    The regular expressions match the first bytes of a request, because parsing is a large part of the work that has to wait.
    """

    #: Requests that a busy node serves first, and a full node also for a guest.
    renewals: tuple[bytes, ...] = ()
    #: Other requests that a guest may send.
    guests: tuple[bytes, ...] = ()
    #: The paths that a guest may use in HTTP/2.
    guest_paths: tuple[bytes, ...] = ()
    #: The beginnings of the paths with which a user of HTTP/1 becomes SERVED. These are no regular expressions.
    served_paths: tuple[bytes, ...] = ()


class Admission:
    """The patterns of a whole application. `has_logins`: a client is a user only if the guard has marked its request."""

    def __init__(self, patterns: Sequence[Patterns] = (), has_logins: bool = True) -> None:
        self.has_logins = has_logins
        self.renewals = _any_of(each for part in patterns for each in part.renewals)
        self.guests = _any_of(each for part in patterns for each in (*part.renewals, *part.guests))
        self.guest_paths = _any_of(each for part in patterns for each in part.guest_paths)
        self._served_paths = tuple(each for part in patterns for each in part.served_paths)

    def standing_after(self, path: bytes, status: int, is_renewal: bool) -> Standing:
        """Return what a response earns a user on HTTP/1."""
        if is_renewal and status == 200:
            return HOLDING
        is_served = (status < 400 or status in (404, 409, 412)) and path.startswith(self._served_paths)
        return SERVED if is_served else ASKED


def _any_of(patterns: Iterable[bytes]) -> re.Pattern[bytes]:
    return re.compile(b"|".join(patterns) or b"(?!)")


class _Connection(Protocol):
    @property
    def turn(self) -> tuple[Standing, float] | None: ...


C = TypeVar("C", bound=_Connection)


class IdleConnections(Generic[C]):
    """Finds the connection that a newcomer may replace, without looking at all of them.

    A connection only reports when it becomes idle. Entries that are no longer true are dropped when they reach the front.
    """

    def __init__(self) -> None:
        self._queues: list[OrderedDict[C, None]] = [OrderedDict() for _ in Standing]

    def add(self, connection: C, standing: Standing) -> None:
        """Note that the node waits for this client from now on."""
        queue = self._queues[standing]
        queue[connection] = None
        queue.move_to_end(connection)

    def discard(self, connection: C) -> None:
        for queue in self._queues:
            queue.pop(connection, None)

    def replaceable(self, now: float, has_logins: bool) -> C | None:
        """Return the connection with the lowest standing that has been idle longest, if that is long enough (O6)."""
        for standing, kept_seconds in _ORDER_WITH_LOGINS if has_logins else KEPT_SECONDS.items():
            oldest = self._oldest(standing)
            if oldest is None:
                continue
            connection, since_seconds = oldest
            if now - since_seconds >= kept_seconds:
                return connection
            if standing is NEW and not has_logins:
                return None  # In a burst of connections, those who have asked something keep their places.
        return None

    def _oldest(self, standing: Standing) -> tuple[C, float] | None:
        """Return the first connection that still has this standing, and since when it is idle."""
        queue = self._queues[standing]
        while queue:
            connection = next(iter(queue))
            turn = connection.turn
            if turn is not None and turn[0] is standing:
                return connection, turn[1]
            del queue[connection]
            if turn is not None and turn[0] is UNKNOWN:  # A connection does not report that, to keep requests cheap.
                self._queues[UNKNOWN][connection] = None
        return None
