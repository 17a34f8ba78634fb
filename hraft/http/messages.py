"""Requests and responses, independent of the connection that reads and sends them, and their encoding."""

from __future__ import annotations

from collections.abc import Callable
from functools import lru_cache
from hashlib import blake2b
from typing import Any, Final, TypeAlias

import msgspec

# --- requests ---------------------------------------------------------------------------------------
#: Headers that handlers or the guard use, in lower case. All others are dropped.
MEANINGFUL: Final = frozenset(
    {
        *(b"if-match", b"if-none-match", b"idempotency-key", b"accept", b"last-event-id"),
        # The metadata of etcd's API with which a watch ends on a node without a leader.
        b"grpc-metadata-hasleader",
        # Only to refuse them: see `hraft.web.parameters.check_headers`.
        b"content-range",
        # Only for `hraft.web.guard`, which removes them.
        *(b"authorization", b"origin", b"sec-fetch-site", b"sec-fetch-mode", b"sec-fetch-dest"),
    }
)

#: Start of an escape in a path, as a number: see `hraft.raft.codec`.
PERCENT: Final = ord("%")


def address_of(peer: object) -> str:
    """Return the IP address of a transport's peer, or "" for a Unix socket."""
    return str(getattr(peer, "host", None) or "")


class Sender:
    """Says whether a request comes from a user. The connection reads the mark, and only the guard of the application sets it.

    On a node without logins, every sender is a user from the beginning.
    """

    __slots__ = ("is_user",)

    def __init__(self, is_user: bool) -> None:
        self.is_user = is_user


class Request(msgspec.Struct, frozen=True, gc=False):
    """A request as handlers see it. `path` and `query` are percent-encoded, without the question mark between them.

    `headers` has the received headers that are in MEANINGFUL; those with the same name are in order. `host` is the Host header,
    `peer` the client's address, and `user` the name of the user, which the guard sets if authentication is on. For an
    endpoint that may wait, it also sets `secret_hash`, which is one of the user's hashes until the password or token is revoked.
    `sender` is None if the request has not come directly from a connection of `hraft.http.site`.
    """

    method: bytes
    path: bytes
    query: bytes
    body: bytes
    headers: tuple[tuple[bytes, bytes], ...] = ()
    host: bytes = b""
    peer: str = ""
    user: str = ""
    secret_hash: str = ""
    sender: Sender | None = None

    def header(self, name: bytes) -> bytes | None:
        """Return the value of a header in MEANINGFUL, or None. Repeated headers are joined by commas (RFC 9110, Section 5.3)."""
        joined = None
        for found, value in self.headers:
            if found == name:
                joined = value if joined is None else b"%b, %b" % (joined, value)
        return joined


# --- responses --------------------------------------------------------------------------------------


Header: TypeAlias = tuple[bytes, bytes]

REVISION: Final = b"X-Hraft-Revision"
#: In responses, the cluster of the node; in requests, the cluster that they are meant for. See `cluster_name`.
CLUSTER: Final = b"X-Hraft-Cluster"
#: The type that Go's net/http detects for the JSON of hraftd. Clients of hraftd may expect it.
TEXT: Final = b"text/plain; charset=utf-8"
JSON: Final = b"application/json"

#: Not from a library, because the phrases differ between versions.
REASONS: Final = {
    200: "OK",
    201: "Created",
    202: "Accepted",
    304: "Not Modified",
    307: "Temporary Redirect",
    400: "Bad Request",
    401: "Unauthorized",
    403: "Forbidden",
    404: "Not Found",
    405: "Method Not Allowed",
    408: "Request Timeout",
    409: "Conflict",
    410: "Gone",
    412: "Precondition Failed",
    413: "Content Too Large",
    414: "URI Too Long",
    421: "Misdirected Request",
    422: "Unprocessable Content",
    429: "Too Many Requests",
    431: "Request Header Fields Too Large",
    500: "Internal Server Error",
    503: "Service Unavailable",
    507: "Insufficient Storage",
}

#: Go's encoding/json escapes these characters, because they have a meaning in HTML or JavaScript.
_ESCAPES: Final = (
    (b"<", b"\\u003c"),
    (b">", b"\\u003e"),
    (b"&", b"\\u0026"),
    ("\u2028".encode(), b"\\u2028"),
    ("\u2029".encode(), b"\\u2029"),
)
#: Their first bytes, as numbers: see `hraft.raft.codec`.
_BEGINS: Final = tuple({plain[0] for plain, _ in _ESCAPES})

_encoder = msgspec.json.Encoder()
_header_line = b"%b: %b\r\n".__mod__

#: Without it, a cache may choose a lifetime, and return old values (RFC 9111, Section 4.2.2).
NO_STORE: Final = (b"Cache-Control", b"no-store")
#: For responses with an ETag: a cache asks the node each time, which then only sends a value that has changed.
REVALIDATE: Final = (b"Cache-Control", b"no-cache")
#: For responses without a known end: the connection ends with them.
CLOSE: Final = (b"Connection", b"close")


class Response(msgspec.Struct, frozen=True, gc=False):
    """A response without the headers of its transport (Content-Length, Date).

    `varying` are headers whose values rarely repeat; the others are encoded once and cached. A response without a known end has
    a `stream`: it is called with the `hraft.http.streams.StreamedResponse`, whose headers are sent, and writes the body there.
    """

    status: int = 200
    headers: tuple[Header, ...] = (NO_STORE,)
    body: bytes = b""
    varying: tuple[Header, ...] = ()
    stream: Callable[[Any], object] | None = None


#: The response to a write of hraftd: an empty body, without a Content-Type.
DONE: Final = Response()


def cluster_name(cluster_id: str) -> bytes:
    """Return a short name of a cluster. It does not reveal the cluster id, which is only known to authenticated clients.

    The first half of the name is that of the first half of the id. A cluster that was created from the data of another one has
    both in common with it, and keeps its leases.
    """
    return b"".join(blake2b(part.encode(), digest_size=8).hexdigest().encode() for part in (cluster_id[:16], cluster_id))


def headers_of(content_type: bytes, *more: Header, caching: Header = NO_STORE) -> tuple[Header, ...]:
    """Return the headers of a response with a body."""
    return ((b"Content-Type", content_type), (b"X-Content-Type-Options", b"nosniff"), caching, *more)


def header(name: bytes, value: str) -> Header:
    """Return a header with an untrusted value, for example from another node. Removes line ends, to prevent header injection."""
    return name, b" ".join(value.encode("utf-8", "replace").splitlines()).strip()


def go_json(value: object) -> bytes:
    """Encode a value exactly as Go's encoding/json does. The escaped bytes only occur within strings."""
    encoded = _encoder.encode(value)
    for begin in _BEGINS:
        if begin in encoded:
            return _escaped(encoded)
    return encoded


def _escaped(encoded: bytes) -> bytes:
    for plain, escaped in _ESCAPES:
        encoded = encoded.replace(plain, escaped)
    return encoded


def encode_response(response: Response, more_lines: bytes, is_head: bool = False) -> bytes:
    """Encode an HTTP response. `more_lines` are encoded headers. `is_head`: omit the body."""
    # With 304, it would have to be the length of the cached response.
    length_line = b"" if response.status == 304 or response.stream is not None else b"Content-Length: %d\r\n" % len(response.body)
    return b"%b%b%b%b\r\n%b" % (
        _first_lines(response.status, response.headers),
        b"".join(map(_header_line, response.varying)) if response.varying else b"",
        more_lines,
        length_line,
        b"" if is_head else response.body,
    )


def chunk(data: bytes) -> bytes:
    """Encode one chunk of a response without a known end (RFC 9112, Section 7.1)."""
    return b"%x\r\n%b\r\n" % (len(data), data)


@lru_cache(maxsize=64)
def _first_lines(status: int, headers: tuple[Header, ...]) -> bytes:
    """Encode the status line and the headers. Cached, because most responses have one of a few sets of headers."""
    return f"HTTP/1.1 {status} {REASONS.get(status, 'Error')}\r\n".encode() + b"".join(map(_header_line, headers))
