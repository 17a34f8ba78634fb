"""Encodes and decodes the cache file of `mirror(cache=...)`. docs/internals/disk-format.md describes the format."""

import io
from collections.abc import Iterable
from operator import attrgetter
from zlib import crc32

import msgspec
from msgspec import Struct

from hraft.client.results import KeyValue

FORMAT = 1


class UnusableCache(ValueError):
    """A file that a mirror cannot use. The message says why."""


class _AnyHeader(Struct, frozen=True):
    format: int


class Header(_AnyHeader, frozen=True):
    """The first line of a cache file.

    The keys in the file are the state of `cluster` at `revision`. They were last confirmed to be current at `confirmed_ms`, in
    milliseconds since 1970.
    """

    prefix: bytes
    cluster: str | None
    revision: int
    confirmed_ms: int


_ENCODER = msgspec.json.Encoder()
_ANY_HEADER, _HEADER, _PAIR = msgspec.json.Decoder(_AnyHeader), msgspec.json.Decoder(Header), msgspec.json.Decoder(KeyValue)
_DAMAGED = "it is damaged"


def encode_pairs(pairs: Iterable[KeyValue]) -> bytes:
    """Encode key-value pairs as JSON lines, sorted by key, so that the same pairs always give the same bytes."""
    return _ENCODER.encode_lines(sorted(pairs, key=attrgetter("key")))


def decode_pairs(lines: bytes) -> list[KeyValue]:
    """Decode the result of `encode_pairs`. Raises UnusableCache."""
    try:
        return _PAIR.decode_lines(lines)
    except msgspec.DecodeError, ValueError:
        raise UnusableCache(_DAMAGED) from None


def join(header: Header, lines: bytes) -> bytes:
    """Return the content of a cache file: the header, the `lines` from `encode_pairs`, and a checksum line."""
    content = _ENCODER.encode(header) + b"\n" + lines
    return content + _last_line(content)


def split(content: bytes, prefix: bytes) -> tuple[Header, bytes]:
    """Verify the content of a cache file, and return its header and its encoded key-value lines.

    Raises UnusableCache if the file is damaged, has another format, or was written for a prefix other than `prefix`.
    """
    first = io.BytesIO(content).readline()
    size_bytes = len(_last_line(b""))
    try:
        found_format, header = _ANY_HEADER.decode(first).format, None
        if found_format == FORMAT and content[-size_bytes:] == _last_line(memoryview(content)[:-size_bytes]):
            header = _HEADER.decode(first)
    except msgspec.DecodeError, ValueError, RecursionError:
        raise UnusableCache(_DAMAGED) from None
    if header is None:
        raise UnusableCache(f"it has format {found_format}, which needs a later hraft" if found_format > FORMAT else _DAMAGED)
    if header.prefix != prefix:
        other = header.prefix.decode("utf-8", "backslashreplace")
        raise UnusableCache(f"it has the keys of the prefix {other!r}; give each mirror its own file")
    return header, content[len(first) : -size_bytes]


def _last_line(content: bytes | memoryview) -> bytes:
    return b'{"crc":"%08x"}\n' % crc32(content)
