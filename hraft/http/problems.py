"""Error responses as JSON (RFC 9457, Problem Details), and the errors with which the HTTP server itself refuses requests."""

from collections.abc import Mapping
from typing import Final

import msgspec

from hraft import errors, limits
from hraft.http.messages import CLUSTER, REASONS, Response, header, headers_of

CONTENT_TYPE: Final = b"application/problem+json"

#: Supported authentication schemes (RFC 7617, RFC 6750).
CHALLENGE: Final = 'Basic realm="hraft", charset="UTF-8", Bearer realm="hraft"'

#: The `error` member, in etcd's format, of 503 errors that do not depend on the request's path. It makes etcd clients try another
#: node. Without this member, Patroni (an etcd client) would stop PostgreSQL.
ETCD_ERROR: Final = {"grpc_code": 14, "message": "etcdserver: server stopped"}

#: Value of Retry-After: most temporary errors, such as a missing leader, end within about this time.
RETRY_AFTER_SECONDS: Final = 1

NOT_DONE: Final = errors.NOT_DONE
UNKNOWN: Final = errors.UNKNOWN


class Problem(Exception):
    """An error that is sent as an HTTP response: the request was refused or has failed.

    `code` is the machine-readable name of the error. `members` are additional members of the JSON object.
    """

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
            # `outcome` reports whether a write was executed, so it is omitted for these methods, which only read.
            document.pop("outcome", None)
        return msgspec.json.encode(document)

    def response(self, method: bytes = b"") -> Response:
        """Return the response to a request with this method."""
        headers = headers_of(CONTENT_TYPE, *(header(name, value) for name, value in self.headers.items()))
        return Response(self.status, headers, self.body(method))

    def refusal(self, method: bytes = b"") -> Response:
        """Return the response to a request that has not reached its endpoint. A 503 includes an error in etcd's format."""
        if self.status == 503:
            self.members["error"] = ETCD_ERROR
        return self.response(method)


def retry_later(code: str, detail: str, **members: object) -> Problem:
    """Return a 503 error with a Retry-After header."""
    return Problem(503, code, detail, {b"Retry-After": str(RETRY_AFTER_SECONDS)}, **members)


def wrong_cluster(cluster: bytes) -> Problem:
    """Return the error for a request that is meant for a different cluster. `cluster` is the name of this node's cluster."""
    detail = "this node belongs to another cluster than the one that the request is meant for"
    return Problem(421, "wrong_cluster", detail, {CLUSTER: cluster.decode()}, outcome=NOT_DONE)


def check_body_size(size_bytes: int, is_declared: bool = False) -> None:
    """Raise Problem (413) if a request body exceeds the limit.

    With `is_declared`, `size_bytes` is the Content-Length. Without it, `size_bytes` is only a lower bound, and is left out of the
    error message.
    """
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
