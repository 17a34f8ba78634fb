# mypy: allow-untyped-calls
"""`H2State`: the state of an HTTP/2 connection in the library `h2`, adapted to a server with thousands of streams."""

from collections.abc import Iterable
from functools import lru_cache
from typing import Any

from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.errors import ErrorCodes
from h2.settings import SettingCodes, Settings
from hpack import Decoder, Encoder, HeaderTuple, NeverIndexedHeaderTuple

#: How many decoded header blocks a connection caches. A client sends one distinct block for each gRPC method that it calls.
_KNOWN_BLOCKS_COUNT = 16


class H2State(H2Connection):
    """An `h2` server connection, tuned for thousands of streams.

    It announces no limit on concurrent streams, because a client that reaches such a limit waits without reporting an error.
    """

    #: How many closed streams `h2` remembers. Its default of 65,536 would need several MiB for each connection.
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
        """The number of open streams when they were last counted, which may be out of date.

        `h2` reads this property for each new stream, and its own implementation visits every stream. That scan is also the only
        place where closed streams are freed, so it still runs each time the number of streams has about doubled.
        """
        if len(self.streams) > 2 * self._counted_streams_count + 16:
            self._counted_streams_count = super().open_inbound_streams
        return self._counted_streams_count

    def _receive_headers_frame(self, frame: Any) -> Any:
        """Process a HEADERS frame. Skip header validation if the block is in the decoder's cache.

        A cached block has passed validation before, because invalid headers would have closed the connection.
        """
        is_request = frame.stream_id > self.highest_inbound_stream_id
        if not is_request:  # Trailers are validated by other rules than request headers, so the two must not share cached blocks.
            self.decoder.known.clear()
        self.config.validate_inbound_headers = bytes(frame.data) not in self.decoder.known
        received = super()._receive_headers_frame(frame)
        if not is_request:
            self.decoder.known.clear()
        return received

    def _receive_goaway_frame(self, frame: Any) -> Any:
        """Ignore a GOAWAY frame without an error code, so that the open streams can finish (RFC 9113, Section 6.8).

        By default, `h2` would send nothing more on those streams.
        """
        return ([], []) if frame.error_code == ErrorCodes.NO_ERROR else super()._receive_goaway_frame(frame)


class _Decoder(Decoder):
    """An HPACK decoder that caches decoded header blocks.

    Only blocks that consist entirely of references to the connection's header table are cached; nearly all blocks do. Any other
    block may change that table, so it clears the cache.
    """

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
    """An HPACK encoder that never uses the connection's header table, so each of the few distinct blocks is encoded once."""

    def encode(self, headers: Iterable[Any], huffman: bool = True) -> bytes:
        # If the client has changed the size of the header table, the next header block must begin by confirming the new size.
        return (super().encode(()) if self.header_table.resized else b"") + _encoded(tuple(headers))


@lru_cache(16)
def _encoded(headers: tuple[tuple[bytes, bytes], ...]) -> bytes:
    return Encoder().encode([NeverIndexedHeaderTuple(*header) for header in headers], huffman=False)
