"""Error responses as JSON (RFC 9457, Problem Details), and the refusals of the server itself."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

import msgspec

from hraft import errors, limits
from hraft.http.messages import CLUSTER, REASONS, Response, header, headers_of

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


def retry_later(code: str, detail: str, **members: object) -> Problem:
    """Return a 503 error with a Retry-After header."""
    return Problem(503, code, detail, {b"Retry-After": str(RETRY_AFTER_SECONDS)}, **members)


def wrong_cluster(cluster: bytes) -> Problem:
    """Return the error for a request that names another cluster than this one."""
    detail = "this node belongs to another cluster than the one that the request is meant for"
    return Problem(421, "wrong_cluster", detail, {CLUSTER: cluster.decode()}, outcome=NOT_DONE)


def check_body_size(size_bytes: int, is_declared: bool = False) -> None:
    """Raise Problem (413) for a body over the limit. `is_declared`: the size is its Content-Length, and not a lower bound."""
    if size_bytes > limits.REQUEST_BODY_BYTES:
        said = f", not {size_bytes}" if is_declared else ""
        detail = f"the request body is limited to {limits.REQUEST_BODY_BYTES} bytes{said}"
        raise Problem(413, "body_too_large", detail, outcome=NOT_DONE)


def too_slow() -> Problem:
    """Return the error for a request that is still incomplete at its timeout."""
    detail = f"the request did not arrive completely within {limits.REQUEST_TIMEOUT_SECONDS:g} s"
    return Problem(408, "too_slow", detail, outcome=NOT_DONE)


def stopping() -> Problem:
    """Return the error for requests to a stopping node. Watches can resume on another node, which has the same revisions."""
    return retry_later("stopping", "this node is stopping; use another node", outcome=NOT_DONE)
