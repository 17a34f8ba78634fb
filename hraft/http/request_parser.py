"""Parses HTTP/1.1 requests with llhttp."""

import re
from typing import Final

import msgspec
from httptools import HttpParserError, HttpParserUpgrade, HttpRequestParser

from hraft.http.messages import CLUSTER, MEANINGFUL, Request, Sender
from hraft.http.problems import NOT_DONE, Problem, check_body_size, wrong_cluster

#: The limit on the size of the request line and the headers together.
HEAD_BYTES: Final = 16 * 1024
#: The limit on the number of headers in a request.
HEADERS_COUNT: Final = 500
#: How many parsed header blocks each connection caches.
HEADERS_KEPT_COUNT = 8
#: Header blocks longer than this are not cached.
HEADERS_KEPT_BYTES = 1024

#: A host name or IP address, and an optional port (RFC 3986, Section 3.2). Underscores are allowed, because Docker Compose uses
#: them in host names.
_HOST: Final = rb"(?:[\w!$&'()*+,;=%~-]{1,63}(?:\.[\w!$&'()*+,;=%~-]{1,63})*\.?|\[[\w:.%~-]+\])(?::[0-9]*)?"
#: A valid Host header. It may be empty, if the client's target has no host (RFC 9112, Section 3.2).
_VALID_HOST: Final = re.compile(_HOST + rb"|")
_METHOD: Final = rb"[\w!#$%&'*+.^`|~-]+"
#: A request line. The groups are the method, host, path, query and minor HTTP version. The host is only present in the absolute
#: form, which clients send to proxies. Non-ASCII bytes are accepted, because some clients, such as curl, do not percent-encode
#: them.
_REQUEST_LINE: Final = re.compile(
    rb"(" + _METHOD + rb") (?:[Hh][Tt][Tt][Pp][Ss]?://(" + _HOST + rb")(?=[/? ])|(?=[/*]))"
    rb"(/[!->@-~\x80-\xff]*|\*|)(?:\?([!-~\x80-\xff]*))? HTTP/1\.([01])\r\n"
)
#: A loose check of whether an incomplete request line may still become valid when more data arrives.
_BEGINNING: Final = re.compile(_METHOD + rb"(?: (?:[!-~\x80-\xff]+(?: [HTP/1.0]*\r?)?)?)?")
#: The method and the start of the target of a request line, which need not be valid. Used for the access log.
_ANY_BEGINNING: Final = re.compile(rb"([\w-]{1,40}) ([^ ?\r\n]{0,1024})")
#: A placeholder that llhttp gets instead of the real request line. llhttp is only used to parse headers and chunks, and their
#: meaning does not depend on the request line.
_ANY_LINE: Final = b"POST / HTTP/1.1\r\n"
_CHUNKED_HEAD: Final = _ANY_LINE + b"Transfer-Encoding: chunked\r\n\r\n"
#: Finds the value of the Idempotency-Key header, if it has the form NUMBER/NUMBER. That value changes with each write of a
#: client, even if all other headers stay the same, so the header cache ignores it. The pattern does not match if the header is
#: the first in the block, is spelled differently, or continues on the next line.
_IDEMPOTENCY_KEY: Final = re.compile(rb"\n[Ii]dempotency-[Kk]ey: ([0-9]+/[0-9]+)\r\n(?![ \t])")
_CLUSTER: Final = CLUSTER.lower()


class _Headers(msgspec.Struct, frozen=True, gc=False):
    """The parsed headers of a request.

    `meaningful` holds the headers that are listed in MEANINGFUL. `host` is None if there is no Host header. `is_last` means that
    the client sent `Connection: close`, so the connection ends after the response.
    """

    meaningful: tuple[tuple[bytes, bytes], ...] = ()
    host: bytes | None = None
    body_bytes: int = 0
    is_chunked: bool = False
    is_last: bool = False
    expects_continue: bool = False


class RequestParser:
    """Buffers the input of one connection and parses it into requests. It does no I/O, so tests can simply feed it bytes.

    Clients send nearly the same headers in each request. A header block that llhttp has accepted is cached under its exact bytes,
    including the final empty line, and is not parsed again (`_remember` has the exceptions). A block that differs only in the
    value of Idempotency-Key also hits the cache, if `_IDEMPOTENCY_KEY` matches that header.
    """

    def __init__(self) -> None:
        self._cluster = b""
        #: The client's address; copied into each request.
        self.peer = ""
        self.sender: Sender | None = None
        #: Received data that was not parsed yet. The connection appends to it.
        self.unread = bytearray()
        #: Both describe the request that `next` returned last: whether it requires the connection to close after its response,
        #: and whether it used HTTP/1.0.
        self.is_last = self.is_http_1_0 = False
        #: The cache of parsed headers, keyed by the raw header block. If `_IDEMPOTENCY_KEY` matches in the block, the key is a
        #: pair: the bytes before and the bytes after that header's value.
        self._known: dict[bytes | tuple[bytes, bytes], _Headers] = {}

        # --- the next request
        #: The parsed request line of the incoming request, and its length in bytes.
        self._line: tuple[bytes, ...] | None = None
        self._line_bytes = 0
        #: The headers of the incoming request; None until they are complete.
        self.headers: _Headers | None = None
        #: The length of the request line and the headers together.
        self._head_bytes = 0
        #: The llhttp parser, while headers arrive in parts or a chunked body is read. It holds a reference back to this object.
        self._parser: HttpRequestParser | None = None
        self._parsed_bytes = 0
        self._fields: list[tuple[bytes, bytes]] = []
        self._is_complete = False
        #: The part of a chunked body that has been decoded so far.
        self._body = bytearray()
        #: How many bytes have arrived since the last body data. This is used to limit trailers and chunk extensions.
        self._trailer_bytes = 0

    def next(self) -> Request | None:
        """Remove the next request and return it, or None while it is incomplete. Raises Problem if it must be refused."""
        headers = self.headers or self._read_head()
        if headers is None:
            return None
        unread, begin = self.unread, self._head_bytes
        body = b""
        if headers.is_chunked:
            if not self._read_chunks():
                return None
            body, self._body = bytes(self._body), bytearray()
        else:
            end = begin + headers.body_bytes
            if len(unread) < end:
                return None
            if end > begin:
                body = bytes(unread[begin:end])
            del unread[:end]
        assert self._line is not None
        method, host, path, query, minor_version = self._line
        self.is_http_1_0 = minor_version == b"0"
        self.is_last = headers.is_last or self.is_http_1_0
        self._line = self.headers = None
        host = host or headers.host or b""
        return Request(method, path or b"/", query, body, headers.meaningful, host, self.peer, "", "", self.sender)

    def head(self) -> Request:
        """Return the next request as far as it has arrived, without its body. The method is empty if none is recognizable."""
        if self._line is None:
            found = _ANY_BEGINNING.match(self.unread)
            method, path = (b"", b"") if found is None else found.groups()
            return Request(method, path, b"", b"", peer=self.peer)
        method, host, path, query, _ = self._line
        headers = self.headers or _Headers()
        path, query = path[:HEAD_BYTES], query[:HEAD_BYTES]
        host = host or headers.host or b""
        return Request(method, path or b"/", query, b"", headers.meaningful, host, self.peer, sender=self.sender)

    @property
    def body_bytes(self) -> int:
        """The length of the next request's body; for a chunked body, the length so far. The headers must be complete."""
        assert self.headers is not None
        return len(self._body) if self.headers.is_chunked else self.headers.body_bytes

    @property
    def expects_continue(self) -> bool:
        """Whether the client is waiting for `100 Continue` before it sends the body of the next request."""
        return self.headers is not None and self.headers.expects_continue and self._line is not None and self._line[4] == b"1"

    @property
    def size_bytes(self) -> int:
        """Return the size of all data that is kept for the next requests."""
        return len(self.unread) + len(self._body)

    def check_cluster(self, cluster: bytes) -> None:
        """From now on, refuse requests with an X-Hraft-Cluster header other than `cluster`, unless `cluster` is empty."""
        self._cluster = cluster
        self._known.clear()

    def close(self) -> None:
        """Free the buffered input, and break the reference cycle with the llhttp parser.

        Otherwise, only the garbage collector could free the two objects.
        """
        self._parser = self.headers = None
        self.unread, self._body = bytearray(), bytearray()

    # --- the request line and the headers --------------------------------------------------------

    def _read_head(self) -> _Headers | None:
        """Return the headers of the next request, or None while they are incomplete."""
        unread = self.unread
        if self._line is None:
            line = _REQUEST_LINE.match(unread) or self._odd_line()
            if line is None:
                return None
            self._line, self._line_bytes, self._parsed_bytes = line.groups(b""), line.end(), line.end()
        begin = self._line_bytes
        found = unread.find(b"\r\n\r\n", begin - 2)
        end = len(unread) if found < 0 else found + 4
        if end > HEAD_BYTES:
            raise _line_too_long() if begin > HEAD_BYTES else _headers_too_large()
        if found < 0:
            self._parse(end, False)
            return None
        block = bytes(unread[begin:end])
        headers = None if self._parser is not None else self._known.get(block) or self._recall_write(block)
        if headers is None:
            self._parse(end, True)
            headers = self._parse_headers(block)
            self._remember(block, headers)
        self.headers, self._head_bytes = headers, end
        return headers

    def _odd_line(self) -> re.Match[bytes] | None:
        """Skip empty lines at the start of the input, and match the request line again.

        Return None if the line is incomplete. Raises Problem if it is invalid or too long.
        """
        unread = self.unread
        del unread[: len(unread) - len(unread.lstrip(b"\r\n"))]
        line = _REQUEST_LINE.match(unread)
        if line is None and unread:
            if _BEGINNING.fullmatch(unread, 0, HEAD_BYTES) is None:
                raise _bad_request("this is not HTTP/1.1, or a character in the path is not percent-encoded")
            if len(unread) > HEAD_BYTES:
                raise _line_too_long()
        return line

    def _parse(self, end: int, is_end: bool) -> None:
        """Pass the buffered headers up to the offset `end` to llhttp. `is_end` means that the headers are complete there."""
        data = self.unread[self._parsed_bytes : end]
        self._parsed_bytes = end
        if self._parser is None:
            self._parser = HttpRequestParser(self)
            self._fields, self._is_complete = [], False
            data[:0] = _ANY_LINE
        try:
            self._parser.feed_data(data)
        except HttpParserUpgrade:
            pass  # Protocol upgrades are not supported, so the request is answered as a normal HTTP/1.1 request.
        except HttpParserError as error:
            if "Content-Length overflow" in str(error):
                check_body_size(2**64)
            raise _bad_request(f"a header is not valid in HTTP/1.1: {error}") from error
        if self._is_complete != is_end:
            raise _bad_request("the headers must end with an empty line")
        if is_end:
            self._parser = None

    def _parse_headers(self, block: bytes) -> _Headers:
        """Validate the header fields that llhttp has parsed from `block`, and convert them to a `_Headers`. Raises Problem."""
        # llhttp accepts whitespace before the first header, and NUL bytes. A server must not accept either unchanged (RFC 9112,
        # Section 2.2, and RFC 9110, Section 5.5).
        if block[0] in b" \t" or 0 in block:
            raise _bad_request("a header is not valid in HTTP/1.1: it begins with white space, or contains NUL")
        if len(self._fields) > HEADERS_COUNT:
            raise _headers_too_large()
        meaningful, hosts = [], []
        body_bytes, is_chunked, is_last, expects_continue = 0, False, False, False
        for name, value in self._fields:
            name = name.lower()
            if name in MEANINGFUL:
                meaningful.append((name, value.strip(b" \t")))
            elif name == b"host":
                hosts.append(value.strip(b" \t"))
            elif name == b"content-length":
                # Strip leading zeros, because `int` rejects a string with thousands of digits even if they are zeros.
                body_bytes = int(value.strip(b" \t").lstrip(b"0") or b"0")
            elif name == b"transfer-encoding":
                is_chunked = value.strip(b" \t").lower() == b"chunked"
                if not is_chunked:
                    raise _bad_request("the only supported Transfer-Encoding is chunked")
            elif name == b"connection":
                is_last = is_last or b"close" in [option.strip(b" \t") for option in value.lower().split(b",")]
            elif name == b"expect":
                expects_continue = value.strip(b" \t").lower() == b"100-continue"
            elif name == _CLUSTER and self._cluster not in (b"", value.strip(b" \t")):
                raise wrong_cluster(self._cluster)
        assert self._line is not None
        is_http_1_0 = self._line[4] == b"0"
        if is_chunked and is_http_1_0:
            raise _bad_request("a chunked body requires HTTP/1.1")
        if len(hosts) > 1 or not (hosts or is_http_1_0) or not all(map(_VALID_HOST.fullmatch, hosts)):
            raise _bad_request("a request must have one Host header with a valid host name, and a port if it is not the default")
        check_body_size(body_bytes, is_declared=True)
        return _Headers(tuple(meaningful), hosts[0] if hosts else None, body_bytes, is_chunked, is_last, expects_continue)

    def _recall_write(self, block: bytes) -> _Headers | None:
        """Look up a header block in the cache, ignoring the value of its Idempotency-Key. Return None on a cache miss."""
        found = _IDEMPOTENCY_KEY.search(block)
        known = None if found is None else self._known.get((block[: found.start(1)], block[found.end(1) :]))
        if found is None or known is None:
            return None
        meaningful = (*known.meaningful, (b"idempotency-key", found[1]))
        return _Headers(meaningful, known.host, known.body_bytes, known.is_chunked, known.is_last, known.expects_continue)

    def _remember(self, block: bytes, headers: _Headers) -> None:
        # Besides large blocks, do not cache those whose validity depends on the HTTP version, which is not part of the cache key:
        # only HTTP/1.0 may omit Host, and only HTTP/1.1 may use chunks.
        if len(block) > HEADERS_KEPT_BYTES or headers.host is None or headers.is_chunked:
            return
        key: bytes | tuple[bytes, bytes] = block
        found = _IDEMPOTENCY_KEY.search(block)
        if found is not None:
            others = tuple(pair for pair in headers.meaningful if pair[0] != b"idempotency-key")
            # Idempotency-Key was sent twice, which is an error. Do not cache the block.
            if len(others) < len(headers.meaningful) - 1:
                return
            key, headers = (block[: found.start(1)], block[found.end(1) :]), msgspec.structs.replace(headers, meaningful=others)
        if len(self._known) == HEADERS_KEPT_COUNT:
            del self._known[next(iter(self._known))]
        self._known[key] = headers

    # --- chunked bodies --------------------------------------------------------------------------

    def _read_chunks(self) -> bool:
        """Decode the received part of a chunked body. Return whether it is complete."""
        unread = self.unread
        if self._parser is None:
            del unread[: self._head_bytes]
            self._parser = HttpRequestParser(self)
            self._parser.feed_data(_CHUNKED_HEAD)
            self._is_complete, self._trailer_bytes = False, 0
        while not self._is_complete:
            # Feed llhttp only up to the next empty line. llhttp does not report the offset at which the body ends, but every
            # chunked body ends with an empty line, so this never consumes the start of the next request.
            found = unread.find(b"\r\n\r\n")
            end = found + 4 if found >= 0 else max(len(unread) - 3, len(unread.rstrip(b"\r\n")))
            if end <= 0:
                return False
            self._trailer_bytes += end
            try:
                self._parser.feed_data(unread[:end])
            except HttpParserError as error:
                raise _bad_request(f"a chunk of the body is not valid in HTTP/1.1: {error}") from error
            del unread[:end]
            check_body_size(len(self._body))
            if self._trailer_bytes > HEAD_BYTES:
                raise _bad_request(f"the trailers and extensions of a chunked body are limited to {HEAD_BYTES} bytes")
        self._parser = None
        return True

    # --- callbacks of llhttp ---------------------------------------------------------------------

    def on_header(self, name: bytes, value: bytes) -> None:
        self._fields.append((name, value))

    def on_headers_complete(self) -> None:
        self._is_complete = True

    def on_body(self, body: bytes) -> None:
        self._body += body
        self._trailer_bytes = 0

    def on_message_complete(self) -> None:
        self._is_complete = True


def _bad_request(detail: str, status: int = 400) -> Problem:
    return Problem(status, "bad_request", detail, outcome=NOT_DONE)


def _line_too_long() -> Problem:
    return _bad_request(f"the request line is limited to {HEAD_BYTES} bytes", 414)


def _headers_too_large() -> Problem:
    return _bad_request(f"the request line and headers are limited to {HEAD_BYTES} bytes and {HEADERS_COUNT} headers", 431)
