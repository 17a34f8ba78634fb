"""Parses HTTP/1.1 requests with llhttp."""

from __future__ import annotations

import re
from typing import Final

import msgspec
from httptools import HttpParserError, HttpParserUpgrade, HttpRequestParser

from hraft.http.messages import CLUSTER, MEANINGFUL, Request, Sender
from hraft.http.problems import NOT_DONE, Problem, check_body_size, wrong_cluster

#: Limits of the request line and the headers together, and of the number of headers.
HEAD_BYTES: Final = 16 * 1024
HEADERS_COUNT: Final = 500
#: Parsed headers that are cached per client, and the longest ones that are cached.
HEADERS_KEPT_COUNT = 8
HEADERS_KEPT_BYTES = 1024

#: A host name or IP address and a port (RFC 3986, Section 3.2). Names of Docker Compose have underscores.
_HOST: Final = rb"(?:[\w!$&'()*+,;=%~-]{1,63}(?:\.[\w!$&'()*+,;=%~-]{1,63})*\.?|\[[\w:.%~-]+\])(?::[0-9]*)?"
#: The header is empty if the client knows no host (RFC 9112, Section 3.2).
_VALID_HOST: Final = re.compile(_HOST + rb"|")
_METHOD: Final = rb"[\w!#$%&'*+.^`|~-]+"
#: Method, host, path, query and minor version. The host is that of the absolute form, which clients send to proxies. Some, such
#: as curl, do not encode characters outside ASCII.
_REQUEST_LINE: Final = re.compile(
    rb"(" + _METHOD + rb") (?:[Hh][Tt][Tt][Pp][Ss]?://(" + _HOST + rb")(?=[/? ])|(?=[/*]))"
    rb"(/[!->@-~\x80-\xff]*|\*|)(?:\?([!-~\x80-\xff]*))? HTTP/1\.([01])\r\n"
)
#: What may become a request line.
_BEGINNING: Final = re.compile(_METHOD + rb"(?: (?:[!-~\x80-\xff]+(?: [HTP/1.0]*\r?)?)?)?")
#: The method and the beginning of the target of any request line, for the access log.
_ANY_BEGINNING: Final = re.compile(rb"([\w-]{1,40}) ([^ ?\r\n]{0,1024})")
#: llhttp only parses headers and chunks, whose meaning does not depend on the request line.
_ANY_LINE: Final = b"POST / HTTP/1.1\r\n"
_CHUNKED_HEAD: Final = _ANY_LINE + b"Transfer-Encoding: chunked\r\n\r\n"
#: Only its value differs between the writes of a client. If the header comes first, has another spelling or continues in the next
#: line, it is not found.
_IDEMPOTENCY_KEY: Final = re.compile(rb"\n[Ii]dempotency-[Kk]ey: ([0-9]+/[0-9]+)\r\n(?![ \t])")
_CLUSTER: Final = CLUSTER.lower()


class _Headers(msgspec.Struct, frozen=True, gc=False):
    """The meaning of the headers of a request.

    `meaningful` are those in MEANINGFUL, and `host` is None without a Host header. `is_last`: the client closes the connection
    after the response.
    """

    meaningful: tuple[tuple[bytes, bytes], ...] = ()
    host: bytes | None = None
    body_bytes: int = 0
    is_chunked: bool = False
    is_last: bool = False
    expects_continue: bool = False


class RequestParser:
    """Buffers the data of one connection and parses it into requests. Knows no connection, so it is tested with bytes alone.

    Clients repeat nearly the same headers in each request. Header blocks that llhttp has accepted are cached byte for byte,
    including the empty line at their end, and are not parsed again. Only the value of Idempotency-Key may differ.
    """

    def __init__(self) -> None:
        self._cluster = b""
        #: The client's address; copied into each request.
        self.peer = ""
        self.sender: Sender | None = None
        #: Received data that was not parsed yet. The connection appends to it.
        self.unread = bytearray()
        #: Whether the connection ends with the request that `next` has returned, and whether that was HTTP/1.0.
        self.is_last = self.is_http_1_0 = False
        #: The cache. A block with an Idempotency-Key is stored as the bytes before and after its value.
        self._known: dict[bytes | tuple[bytes, bytes], _Headers] = {}

        # --- the next request
        #: Its request line, and the length of it; then its headers once they are complete, and the length of both.
        self._line: tuple[bytes, ...] | None = None
        self._line_bytes = 0
        self.headers: _Headers | None = None
        self._head_bytes = 0
        #: Parses headers that arrive in parts, or a chunked body. It refers to this object.
        self._parser: HttpRequestParser | None = None
        self._parsed_bytes = 0
        self._fields: list[tuple[bytes, bytes]] = []
        self._is_complete = False
        #: A chunked body, and how much was received since the last data in it.
        self._body = bytearray()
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
        """Return what is known of the next request, without its body. The method is empty if it is not HTTP at all."""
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
        """Return the length of the next request's body, once its headers are complete. Of a chunked one: the part so far."""
        assert self.headers is not None
        return len(self._body) if self.headers.is_chunked else self.headers.body_bytes

    @property
    def expects_continue(self) -> bool:
        """Return whether the client waits for an invitation to send the body of the next request."""
        return self.headers is not None and self.headers.expects_continue and self._line is not None and self._line[4] == b"1"

    @property
    def size_bytes(self) -> int:
        """Return the size of all data that is kept for the next requests."""
        return len(self.unread) + len(self._body)

    def check_cluster(self, cluster: bytes) -> None:
        """Refuse requests that are meant for another cluster than this one from now on. Empty: accept all."""
        self._cluster = cluster
        self._known.clear()

    def close(self) -> None:
        """Release all memory. This breaks the reference cycle with llhttp, which only a garbage collection would free."""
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
            headers = self._meaning(block)
            self._remember(block, headers)
        self.headers, self._head_bytes = headers, end
        return headers

    def _odd_line(self) -> re.Match[bytes] | None:
        """Return the request line if there are empty lines before it. Return None if it is incomplete."""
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
        """Pass the headers up to this position to llhttp. `is_end`: they are complete."""
        data = self.unread[self._parsed_bytes : end]
        self._parsed_bytes = end
        if self._parser is None:
            self._parser = HttpRequestParser(self)
            self._fields, self._is_complete = [], False
            data[:0] = _ANY_LINE
        try:
            self._parser.feed_data(data)
        except HttpParserUpgrade:
            pass  # Not supported: the client gets the response without an upgrade.
        except HttpParserError as error:
            if "Content-Length overflow" in str(error):
                check_body_size(2**64)
            raise _bad_request(f"a header is not valid in HTTP/1.1: {error}") from error
        if self._is_complete != is_end:
            raise _bad_request("the headers must end with an empty line")
        if is_end:
            self._parser = None

    def _meaning(self, block: bytes) -> _Headers:
        """Return the meaning of parsed headers."""
        # llhttp accepts white space before the first header and NUL. A server must not (RFC 9112, 2.2, and RFC 9110, 5.5).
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
                body_bytes = int(value.strip(b" \t").lstrip(b"0") or b"0")  # `int` refuses thousands of digits, even zeros.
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
        """Return the meaning of headers that are cached with another value of Idempotency-Key, or None."""
        found = _IDEMPOTENCY_KEY.search(block)
        known = None if found is None else self._known.get((block[: found.start(1)], block[found.end(1) :]))
        if found is None or known is None:
            return None
        meaningful = (*known.meaningful, (b"idempotency-key", found[1]))
        return _Headers(meaningful, known.host, known.body_bytes, known.is_chunked, known.is_last, known.expects_continue)

    def _remember(self, block: bytes, headers: _Headers) -> None:
        # HTTP/1.0 may omit Host, and has no chunks.
        if len(block) > HEADERS_KEPT_BYTES or headers.host is None or headers.is_chunked:
            return
        key: bytes | tuple[bytes, bytes] = block
        found = _IDEMPOTENCY_KEY.search(block)
        if found is not None:
            others = tuple(pair for pair in headers.meaningful if pair[0] != b"idempotency-key")
            if len(others) < len(headers.meaningful) - 1:  # It was sent twice, which is an error.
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
            # llhttp does not tell where the body ends, so it gets no data after an empty line, with which every body ends.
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
