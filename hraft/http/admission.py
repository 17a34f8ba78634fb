"""Who comes first when a node is busy or full: those who hold something, then those who are connected, and newcomers last.

A busy node serves the other nodes and the renewals of leases before other requests, and new TLS handshakes last. It drops a
handshake that has waited for 7 s. Renewals through gRPC wait among the other requests. A leader does not end a lease whose
renewal has reached it.

A full node answers newcomers with 503 `too_many_connections` and `Retry-After`, and says so in its log once a minute. A
connection on which a user has used keys keeps its place until it has been idle for 10 s, and one that has renewed a lease for
30 s. Other idle connections give way to newcomers.
"""

from __future__ import annotations

import re
from collections import OrderedDict
from enum import IntEnum
from typing import Generic, Protocol, TypeVar

from hraft import limits

#: A new connection is not considered idle before this time.
HTTP_GRACE_SECONDS = 0.1
#: How long a full node waits for the request of a guest, or takes the calls of one with gRPC.
GUEST_SECONDS = 2.0
#: The part of HTTP_REFUSED_COUNT that guests may use.
GUESTS_COUNT = limits.HTTP_REFUSED_COUNT * 3 // 4
#: Clients of gRPC come back at once after a visit, even without a call. After a refusal, they pause.
GRPC_GUESTS_COUNT = GUESTS_COUNT // 2

# These two match the first bytes of a request, because to parse it would be a large part of the work that has to wait.
#: The renewal or the end of a lease, or a batch of renewals.
RENEWAL = re.compile(rb"(?:POST|DELETE) /v(?:1/leases/\d|3/lease/keepalive |1/batch (?is:.{0,1000}\npriority: u=0))")
#: A full node must not be restarted for that, or vanish from the monitoring. The probes of clients are meant to be refused.
MONITORING = re.compile(rb"GET /(?:livez|readyz|health|metrics|v1/status|v1/cluster)[ ?/](?!(?is:.{0,1000}\npriority: u=7))")
#: The calls of gRPC that a guest may make.
GRPC_OF_GUESTS = re.compile(rb"/etcdserverpb\.(?:Lease/Lease(?:KeepAlive|Revoke)|Auth/Authenticate)|/grpc\.health\.")


class Standing(IntEnum):
    """What a client has done on a connection. Anybody can reach the first two, even without a login."""

    NEW = 0
    ASKED = 1
    SERVED = 2
    HOLDING = 3


NEW, ASKED, SERVED, HOLDING = Standing
#: How long an idle connection keeps its place on a full node. The Python clients do not use one again after the longest time.
KEPT_SECONDS = {NEW: HTTP_GRACE_SECONDS, ASKED: 0.0, SERVED: 10.0, HOLDING: limits.IDLE_CONNECTION_TIMEOUT_SECONDS / 2}


def standing_after(path: bytes, status: int, is_renewal: bool) -> Standing:
    """Return what a response earns a user on HTTP/1."""
    if is_renewal and status == 200:
        return HOLDING
    is_served = (status < 400 or status in (404, 409, 412)) and path.startswith((b"/v1/", b"/v3/", b"/key"))
    return SERVED if is_served else ASKED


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

    def replaceable(self, now: float) -> C | None:
        """Return the connection with the lowest standing that has been idle longest, if that is long enough (O6)."""
        for standing, queue in zip(Standing, self._queues, strict=True):
            while queue:
                connection = next(iter(queue))
                if (turn := connection.turn) is None or turn[0] is not standing:
                    del queue[connection]
                elif now - turn[1] >= KEPT_SECONDS[standing]:
                    return connection
                elif standing is NEW:  # In a burst of connections, those who have asked something keep their places.
                    return None
                else:
                    break
        return None
