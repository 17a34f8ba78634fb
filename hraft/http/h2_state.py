# mypy: allow-untyped-calls
"""`H2State`: the state of an HTTP/2 connection in the library `h2`, adapted to a server with thousands of streams."""

from __future__ import annotations

from collections.abc import Iterable
from functools import lru_cache
from typing import Any

from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.errors import ErrorCodes
from h2.settings import SettingCodes, Settings
from hpack import Decoder, Encoder, HeaderTuple, NeverIndexedHeaderTuple

#: Blocks of headers that a connection remembers. A client has one for each of its methods.
_KNOWN_BLOCKS_COUNT = 16


class H2State(H2Connection):
    """It announces no limit of streams, because clients wait at such a limit without an error."""

    #: The 65,536 of `h2` would need some MiB for each connection.
    MAX_CLOSED_STREAMS = 2_000

    def __init__(self, headers_bytes: int, window_bytes: int) -> None:
        super().__init__(H2Configuration(client_side=False, validate_outbound_headers=False, normalize_outbound_headers=False))
        values = {SettingCodes.MAX_HEADER_LIST_SIZE: headers_bytes, SettingCodes.INITIAL_WINDOW_SIZE: window_bytes}
        self.local_settings = Settings(client=False, initial_values=values)
        self.decoder: _Decoder = _Decoder(headers_bytes)
        self.encoder = _Encoder()
        self._counted_streams_count = 0

    def release(self) -> None:
        """Break the reference cycle between this object and its own methods. No frame can be received afterwards."""
        self._frame_dispatch_table = {}

    @property
    def open_inbound_streams(self) -> int:
        """The number at the last count. `h2` asks for each new stream, visits all of them, and only then frees closed ones."""
        if len(self.streams) > 2 * self._counted_streams_count + 16:
            self._counted_streams_count = super().open_inbound_streams
        return self._counted_streams_count

    def _receive_headers_frame(self, frame: Any) -> Any:
        """Check the headers of a request unless they have passed before. Headers that fail end the connection."""
        is_request = frame.stream_id > self.highest_inbound_stream_id
        if not is_request:  # Trailers have other rules.
            self.decoder.known.clear()
        self.config.validate_inbound_headers = bytes(frame.data) not in self.decoder.known
        received = super()._receive_headers_frame(frame)
        if not is_request:
            self.decoder.known.clear()
        return received

    def _receive_goaway_frame(self, frame: Any) -> Any:
        """Go on after a GOAWAY without an error (RFC 9113, Section 6.8). `h2` would send nothing more in the open streams."""
        return ([], []) if frame.error_code == ErrorCodes.NO_ERROR else super()._receive_goaway_frame(frame)


class _Decoder(Decoder):
    """Remembers blocks that only refer to the table of the connection, as nearly all do, until another block may change it."""

    def __init__(self, headers_bytes: int) -> None:
        super().__init__(headers_bytes)
        self.known: dict[bytes, Iterable[HeaderTuple]] = {}

    def decode(self, data: bytes, raw: bool = False) -> Iterable[HeaderTuple]:
        """Return the headers of a block."""
        data = bytes(data)
        headers = self.known.get(data)
        if headers is None:
            headers = super().decode(data, raw)
            is_indexed = all(0x80 < byte < 0xFF for byte in data)  # RFC 7541, Section 6.1
            if not is_indexed or len(self.known) == _KNOWN_BLOCKS_COUNT:
                self.known.clear()
            if is_indexed:
                self.known[data] = headers
        return headers


class _Encoder(Encoder):
    """Encodes headers without the table of the connection, so that the few different blocks are encoded only once."""

    def encode(self, headers: Iterable[Any], huffman: bool = True) -> bytes:
        # The client may have changed the size of the table, which the next block must confirm.
        return (super().encode(()) if self.header_table.resized else b"") + _encoded(tuple(headers))


@lru_cache(16)
def _encoded(headers: tuple[tuple[bytes, bytes], ...]) -> bytes:
    return Encoder().encode([NeverIndexedHeaderTuple(*header) for header in headers], huffman=False)
