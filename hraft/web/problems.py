"""Error responses as JSON (RFC 9457, Problem Details), and the mapping of `hraft.errors` to them."""

from __future__ import annotations

from collections.abc import Mapping
from math import ceil
from typing import Final

import msgspec
from twisted.web.http import datetimeToString

from hraft import errors, limits
from hraft.net.addresses import url_of
from hraft.node import LeaderHint
from hraft.web.messages import CLUSTER, REASONS, Response, encode_response, header, headers_of

CONTENT_TYPE: Final = b"application/problem+json"

#: Supported authentication schemes (RFC 7617, RFC 6750).
CHALLENGE: Final = 'Basic realm="hraft", charset="UTF-8", Bearer realm="hraft"'

#: A member of errors that do not depend on the path. Clients of etcd then use another node; without it, Patroni stops PostgreSQL.
ETCD_ERROR: Final = {"grpc_code": 14, "message": "etcdserver: server stopped"}

#: Value of Retry-After: most temporary errors, such as a missing leader, end within about this time.
RETRY_AFTER_SECONDS: Final = 1

NOT_DONE: Final = errors.NOT_DONE
UNKNOWN: Final = errors.UNKNOWN


class Problem(Exception):
    """A request was refused or failed. `code` names the kind for programs; `members` are further members of the JSON object."""

    def __init__(
        self, status: int, code: str, detail: str, headers: Mapping[bytes, str] | None = None, **members: object
    ) -> None:
        super().__init__(f"{status} {detail}")
        self.status = status
        self.detail = detail
        self.headers = dict(headers or {})
        self.members: dict[str, object] = {"code": code, **members}

    def body(self, method: bytes = b"") -> bytes:
        """Return the JSON object. `type` is about:blank, because `title` is the reason phrase of the status (RFC 9457)."""
        first = {"type": "about:blank", "title": REASONS.get(self.status, "Error"), "status": self.status, "detail": self.detail}
        document = {**first, **self.members}
        if method in (b"GET", b"HEAD"):
            # `outcome` says whether a write was carried out, so reads have none.
            document.pop("outcome", None)
        return msgspec.json.encode(document)

    def response(self, method: bytes = b"") -> Response:
        """Return the response to a request with this method."""
        headers = headers_of(CONTENT_TYPE, *(header(name, value) for name, value in self.headers.items()))
        return Response(self.status, headers, self.body(method))

    def refusal(self, method: bytes = b"") -> Response:
        """Return the response to a request that has not reached its route. Clients of etcd understand it, too."""
        if self.status == 503:
            self.members["error"] = ETCD_ERROR
        return self.response(method)

    def encoded(self) -> bytes:
        """Return an encoded HTTP response that closes the connection, for use before a request is complete."""
        return encode_response(self.refusal(), b"Date: %b\r\nConnection: close\r\n" % datetimeToString())


def retry_later(code: str, detail: str, **members: object) -> Problem:
    """Return a 503 error with a Retry-After header."""
    return Problem(503, code, detail, {b"Retry-After": str(RETRY_AFTER_SECONDS)}, **members)


def problem_of(error: errors.HraftError, node_id: str, leader: LeaderHint | None) -> Problem | None:
    """Return the HTTP error for an exception raised on node `node_id`, or None for an unexpected exception."""
    if isinstance(error, errors.NotLeader):
        return _not_leader(node_id, leader)
    if not isinstance(error, errors.RequestFailed):
        return None
    headers: dict[bytes, str] = {}
    if error.temporary:
        headers[b"Retry-After"] = str(RETRY_AFTER_SECONDS)
    if isinstance(error, errors.TooManyLogins):
        headers[b"Retry-After"] = str(ceil(error.seconds))
    if isinstance(error, errors.LoginNeeded):
        headers[b"WWW-Authenticate"] = CHALLENGE
    return Problem(error.status, error.code, str(error), headers, outcome=error.outcome, **error.fields)


def _not_leader(node_id: str, leader: LeaderHint | None) -> Problem:
    # If this node still considers itself the leader, it is about to step down. Redirecting to itself would cause a loop.
    if leader is None or leader.node_id == node_id:
        return retry_later("no_leader", "this node is not the leader, and the cluster currently has no leader", outcome=NOT_DONE)
    address = leader.http_address
    where = url_of(address) if address else f"its HTTP address is unknown; its Raft address is {leader.raft_address}"
    return Problem(
        errors.NotLeader.status,
        errors.NotLeader.code,
        f"this node is not the leader; use {leader.node_id} at {where}" if address else f"use {leader.node_id}; {where}",
        {b"X-Hraft-Leader": url_of(address)} if address else None,
        outcome=NOT_DONE,
        leader={"id": leader.node_id, "address": leader.raft_address, "http_address": address or ""},
    )


def wrong_cluster(cluster: bytes) -> Problem:
    """Return the error for a request that names another cluster than this one."""
    detail = "this node belongs to another cluster than the one that the request is meant for"
    return Problem(421, "wrong_cluster", detail, {CLUSTER: cluster.decode()}, outcome=NOT_DONE)


# --- watches ----------------------------------------------------------------------------------------


def compacted(position: int, oldest_revision: int) -> Problem:
    """Return the error for a watch whose next changes were removed from the history. The client must read the keys again."""
    kept = f"the history starts after revision {oldest_revision}, so changes since {position} are no longer available"
    detail = f"{kept}: read the keys again, and watch from the revision of that response"
    return Problem(410, "compacted", detail, oldest_revision=oldest_revision)


def unknown_revision(since: int, revision: int) -> Problem:
    """Return the error for a revision that does not exist yet. It may be from another cluster."""
    detail = f"revision {since} does not exist yet; the store is at revision {revision}"
    return Problem(400, "bad_revision", detail, revision=revision)


def too_slow(position: int) -> Problem:
    """Return the error for a watcher that does not read. The client can resume from its last revision."""
    seconds, size_kib = limits.WATCH_UNREAD_SECONDS, limits.WATCH_PORTION_BYTES // 1024
    detail = f"the client read less than {size_kib} KiB in {seconds:g} s; everything up to revision {position} was sent"
    return Problem(408, "too_slow", detail)


def too_many(watchers_count: int) -> Problem:
    """Return the error for a watch above the limit of this node."""
    headers = {b"Retry-After": str(RETRY_AFTER_SECONDS)}
    return Problem(429, "too_many_watchers", f"the limit of {watchers_count} watches on this node is reached", headers)


def leaderless() -> Problem:
    """Return the error for watches on a node that may be cut off from the others. Clients resume them elsewhere, as at a stop."""
    seconds = limits.WATCH_LEADERLESS_SECONDS
    detail = f"no leader: this node had no contact with a leader for {seconds:g} s, and may miss changes; use another node"
    return retry_later("stopping", detail, outcome=NOT_DONE)


def stopping() -> Problem:
    """Return the error for requests to a stopping node. Watches can resume on another node, which has the same revisions."""
    return retry_later("stopping", "this node is stopping; use another node", outcome=NOT_DONE)
