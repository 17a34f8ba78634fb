"""The wire format between nodes: how messages, requests and errors are encoded in AMP boxes (docs/wire-format.md).

A struct is encoded by the names and types of its fields, so there is no second declaration of a message here.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from functools import lru_cache
from struct import Struct
from typing import Any, Generic, TypeVar, get_args
from zlib import crc32

import msgspec
from msgspec import NODEFAULT
from msgspec.structs import astuple

from hraft import errors
from hraft.errors import BadMessage, FormatUnknown, HraftError
from hraft.limits import ENTRY_BYTES
from hraft.peers import interface
from hraft.peers.interface import Checksummed, PeerRequest
from hraft.raft import types
from hraft.raft.codec import decode_entries, decode_snapshot, encode_entries, encode_snapshot
from hraft.raft.types import APPEND_BYTES, AppendEntries, AppendEntriesResponse, Entry, Snapshot

#: Limit of the size of a box. It must fit the largest entry and a full AppendEntries message.
PEER_FRAME_BYTES = ENTRY_BYTES + APPEND_BYTES + 64 * 1024
#: Limit of keys in a box: enough for PEER_FRAME_BYTES in values of 65,535 bytes each, plus the other fields.
PEER_FRAME_PARTS_COUNT = 256
#: Limit of the length of an error message in a response.
PEER_ERROR_BYTES = 4096

_KEY_BYTES = 255
#: A longer value is split: its parts have the keys `name`, `name.1`, `name.2` and so on. All parts except the last are full.
_VALUE_BYTES = 65535


# --- boxes ------------------------------------------------------------------------------------------
#
# Twisted's own parser does not limit the size of a box.


_pack_length = Struct("!H").pack


class BoxParser:
    """Splits a byte stream into AMP boxes. It buffers at most one box of `size_limit_bytes` and 64 KiB of the next one."""

    def __init__(self, size_limit_bytes: int) -> None:
        self.size_limit_bytes = size_limit_bytes
        self._rest = b""
        self._key: bytes | None = None
        self._box: dict[bytes, bytes] = {}
        self._box_bytes = 0

    def feed(self, data: bytes) -> Iterator[dict[bytes, bytes]]:
        """Yield all boxes that are complete. Raises BadMessage if the stream is invalid; do not call it again after that."""
        buffer = self._rest + data if self._rest else data
        key, box = self._key, self._box
        at, last = 0, len(buffer) - 2
        while at <= last:
            length = (buffer[at] << 8) | buffer[at + 1]
            if length > _KEY_BYTES and key is None:
                raise BadMessage(f"this is not AMP: a key has at most {_KEY_BYTES} bytes, got {buffer[at : at + 40]!r}")
            if self._box_bytes + 2 + length > self.size_limit_bytes:
                raise BadMessage(f"a box is longer than the limit of {self.size_limit_bytes} bytes")
            end = at + 2 + length
            if end > last + 2:
                break
            self._box_bytes += 2 + length
            part, at = buffer[at + 2 : end], end
            if key is not None:
                if key in box:
                    raise BadMessage(f"the key {key!r} stands twice in a box")
                if len(box) >= PEER_FRAME_PARTS_COUNT:
                    raise BadMessage(f"a box has more keys than {PEER_FRAME_PARTS_COUNT}")
                box[key], key = part, None
            elif part:
                key = part
            else:
                yield box
                box, self._box_bytes = {}, 0
        self._rest, self._key, self._box = buffer[at:], key, box

    @property
    def is_between_boxes(self) -> bool:
        """Whether the data so far ended with a complete box."""
        return not (self._rest or self._box or self._key)


def serialized(box: dict[bytes, bytes]) -> bytes:
    """Serialize a box. The caller must ensure that its keys and values do not exceed the limits of AMP."""
    parts: list[bytes] = []
    for key, value in box.items():
        parts += (_pack_length(len(key)), key, _pack_length(len(value)), value)
    parts.append(b"\0\0")
    return b"".join(parts)


# --- field types ------------------------------------------------------------------------------------


_COUNT_MAX = 2**63 - 1


def _encode_count(count: int) -> bytes:
    return b"%d" % count


def decode_count(data: bytes) -> int:
    """Return a number from 0 to 2**63 - 1. Raises BadMessage."""
    # Check the text before calling int(), which accepts signs, spaces and underscores and is slow for very long numbers.
    if data.isdigit() and len(data) <= 19 and (count := int(data)) <= _COUNT_MAX:
        return count
    raise BadMessage(f"expected a number from 0 to {_COUNT_MAX}, got {data[:40]!r}")


def _encode_flag(flag: bool) -> bytes:
    return b"True" if flag else b"False"


def _decode_flag(data: bytes) -> bool:
    if data not in (b"True", b"False"):
        raise BadMessage(f"expected True or False, got {data[:40]!r}")
    return data == b"True"


def _decode_entries(data: bytes) -> tuple[Entry, ...]:
    return decode_entries(data) if data else ()


def _encode_checksummed(data: bytes) -> bytes:
    return crc32(data).to_bytes(4, "big") + data


def _decode_checksummed(data: bytes) -> bytes:
    content = data[4:]
    if len(data) < 4 or crc32(content) != int.from_bytes(data[:4], "big"):
        raise BadMessage(f"the checksum of {len(content)} bytes is wrong: {data[:40]!r}...")
    return content


#: The functions that encode and decode a field, by its type.
_FIELD_TYPES: dict[Any, tuple[Callable[[Any], bytes], Callable[[bytes], Any]]] = {
    int: (_encode_count, decode_count),
    bool: (_encode_flag, _decode_flag),
    str: (str.encode, bytes.decode),
    bytes: (bytes, bytes),
    Checksummed: (_encode_checksummed, _decode_checksummed),
    tuple[Entry, ...]: (encode_entries, _decode_entries),
    Snapshot: (encode_snapshot, decode_snapshot),
}
#: Fields that earlier releases do not send. Their default is used then.
_ADDED_FIELDS = {"is_behind"}


# --- structs ----------------------------------------------------------------------------------------


_T = TypeVar("_T", bound=msgspec.Struct)


class BoxCodec(Generic[_T]):
    """Converts a struct to the content of a box and back. Fields of the type `... | None` are not sent if they are None."""

    def __init__(self, subject: type[_T]) -> None:
        self.subject = subject
        self._fields = []
        for field in msgspec.structs.fields(subject):
            is_optional = type(None) in get_args(field.type)
            encode, decode = _FIELD_TYPES[get_args(field.type)[0] if is_optional else field.type]
            default = field.default if is_optional or field.name in _ADDED_FIELDS else NODEFAULT
            self._fields.append((field.name, field.name.encode(), encode, decode, default))

    def encode(self, value: _T) -> dict[bytes, bytes]:
        """Return the content of the box. Raises BadMessage if a text cannot be encoded as UTF-8."""
        box: dict[bytes, bytes] = {}
        for name, key, encode, _, default in self._fields:
            field = getattr(value, name)
            if field is None and default is None:
                continue
            try:
                data = encode(field)
            except UnicodeEncodeError as error:
                raise BadMessage(f"{value!r:.200} cannot be sent: {error}") from error
            if len(data) <= _VALUE_BYTES:
                box[key] = data
            else:
                box.update(_split(key, data))
        return box

    def decode(self, box: dict[bytes, bytes]) -> _T:
        """Return the struct. Unknown keys are ignored, because later versions may send them. Raises BadMessage."""
        values = []
        for name, key, _, decode, default in self._fields:
            data = box.get(key)
            if data is None:
                if default is NODEFAULT:
                    raise BadMessage(f"the argument {name!r} is missing")
                values.append(default)
                continue
            if len(data) == _VALUE_BYTES:
                data = _joined(key, box)
            try:
                values.append(decode(data))
            except (BadMessage, FormatUnknown, UnicodeDecodeError) as error:
                raise BadMessage(f"the argument {name!r} is wrong: {error}") from error
        return self.subject(*values)


def _split(key: bytes, data: bytes) -> dict[bytes, bytes]:
    """Return the parts of a value that is too long for AMP."""
    starts = range(0, len(data), _VALUE_BYTES)
    return {
        b"%b.%d" % (key, number) if number else key: data[start : start + _VALUE_BYTES] for number, start in enumerate(starts)
    }


def _joined(key: bytes, box: dict[bytes, bytes]) -> bytes:
    """Return a value that was split."""
    parts = [box[key]]
    while len(parts[-1]) == _VALUE_BYTES:
        parts.append(box.get(b"%b.%d" % (key, len(parts)), b""))
    return b"".join(parts)


# --- messages ---------------------------------------------------------------------------------------
#
# A message has no response. Raft repeats messages that were lost. InstallSnapshot itself is never sent, only its chunks: no node
# can announce a file that it did not send.


_MESSAGES = (
    types.PreVote,
    types.PreVoteResponse,
    types.RequestVote,
    types.RequestVoteResponse,
    types.AppendEntries,
    types.AppendEntriesResponse,
    types.InstallSnapshotResponse,
    types.TimeoutNow,
    interface.SnapshotChunk,
    interface.SnapshotChunkResponse,
)
MESSAGE_CODECS: dict[bytes, BoxCodec[Any]] = {message.__name__.encode(): BoxCodec(message) for message in _MESSAGES}


def encode_message(message: object) -> bytes:
    """Serialize a Raft message or a snapshot chunk. Raises BadMessage if it is too large or a text is not valid Unicode."""
    if (data := _encode_replication(message)) is not None:
        return data
    name = type(message).__name__
    command = name.encode()
    data = serialized({b"_command": command, **MESSAGE_CODECS[command].encode(message)})
    if len(data) > PEER_FRAME_BYTES:
        raise BadMessage(f"{name} takes {len(data)} bytes, and no peer takes more than {PEER_FRAME_BYTES}")
    return data


def decode_message(box: dict[bytes, bytes]) -> Any:
    """Return the Raft message or snapshot chunk in a box. Raises BadMessage."""
    name = box.get(b"_command", b"")
    codec = MESSAGE_CODECS.get(name)
    if codec is None:
        raise BadMessage(f"there is no message {name[:40]!r}")
    try:
        return codec.decode(box)
    except BadMessage as error:
        raise BadMessage(f"{name.decode()}: {error}") from error


# --- replication ------------------------------------------------------------------------------------
#
# Nearly all messages are AppendEntries and their responses. One template writes all fields of such a box, and one regular
# expression reads them. The bytes are those of `BoxCodec`, which also handles every box that looks different.


def _template(subject: type[msgspec.Struct]) -> bytes:
    """Return the box of a message, with %b in place of each value and its length."""
    keys = b"".join(_pack_length(len(name)) + name.encode() + b"%b" for name in subject.__struct_fields__)
    return serialized({b"_command": subject.__name__.encode()})[:-2] + keys + b"\0\0"


_APPEND, _RESPONSE = _template(AppendEntries), _template(AppendEntriesResponse)
#: A length, and as many digits before the next key. 18 digits are always less than _COUNT_MAX.
_NUMBER = rb"\0(?=%b)(?s:.)([0-9]+)" % b"|".join(rb"\x%02x[0-9]{%d}\0" % (count, count) for count in range(1, 19))
_FLAG = rb"\0(?:\x04(True)|\x05False)"
_match_before_entries, _match_after_entries = (
    re.compile(part).match for part in (_APPEND % (*[_NUMBER] * 3, b"(?s:(..))<entries>", *[_NUMBER] * 2)).split(b"<entries>")
)
_match_response = re.compile(_RESPONSE % (_NUMBER, _FLAG, *[_NUMBER] * 6, _FLAG)).match


@lru_cache(maxsize=64, typed=True)
def _with_length(value: int | bool) -> bytes:
    """Encode a number or a flag. Cached, because a message has few values that the last one did not have."""
    data = b"%a" % value
    return _pack_length(len(data)) + data


def _encode_replication(message: object) -> bytes | None:
    """Serialize an AppendEntries or its response. Return None for other messages, and if the entries need several values."""
    if type(message) is AppendEntriesResponse:
        return _RESPONSE % tuple(map(_with_length, astuple(message)))
    if type(message) is not AppendEntries:
        return None
    lines = encode_entries(message.entries) if message.entries else b""
    if len(lines) > _VALUE_BYTES:
        return None
    return _APPEND % (
        _with_length(message.term),
        _with_length(message.prev_log_index),
        _with_length(message.prev_log_term),
        _pack_length(len(lines)) + lines,
        _with_length(message.leader_commit),
        _with_length(message.read_round),
    )


def split_replication(data: bytes) -> tuple[list[types.Message], bytes]:
    """Decode the AppendEntries and responses that the data begins with. Return them, and the rest of the data for `BoxParser`."""
    messages: list[types.Message] = []
    at = 0
    while at < len(data):
        if found := _match_response(data, at):
            term, success, *numbers, is_behind = found.groups()
            fields: Any = int(term), success is not None, *map(int, numbers), is_behind is not None
            messages.append(AppendEntriesResponse(*fields))
        elif head := _match_before_entries(data, at):
            term, prev_log_index, prev_log_term, length = head.groups()
            end = head.end() + int.from_bytes(length, "big")
            found = _match_after_entries(data, end)
            if found is None:
                break
            try:
                entries = _decode_entries(data[head.end() : end])
            except (BadMessage, FormatUnknown):
                break  # `decode_message` reports it.
            messages.append(AppendEntries(int(term), int(prev_log_index), int(prev_log_term), entries, *map(int, found.groups())))
        else:
            break
        at = found.end()
    return messages, data[at:]


# --- requests ---------------------------------------------------------------------------------------


def _response_codec(request: type[PeerRequest[Any]]) -> BoxCodec[Any]:
    """Return the codec for the response type, which is the argument of PeerRequest in the declaration of the request."""
    (base,) = request.__orig_bases__  # type: ignore[attr-defined]
    return BoxCodec(get_args(base)[0])


#: The codecs of each request and of its response, by the name of the request.
REQUEST_CODECS: dict[bytes, tuple[BoxCodec[Any], BoxCodec[Any]]] = {
    request.__name__.encode(): (BoxCodec(request), _response_codec(request)) for request in PeerRequest.__subclasses__()
}


# --- errors -----------------------------------------------------------------------------------------
#
# The code of an error is the name of the exception class. The description is the error message, or the attribute that the
# exception is created from.


_TEMPORARY = b"ChangeRefused.temporary"
_UNHANDLED = b"UNHANDLED"


class UnknownRequest(errors.PeerUnreachable):
    """The peer's release of hraft does not support the request, so it was not processed."""


#: The functions that create an exception from its description. Most have only a message.
_EXCEPTIONS: dict[bytes, Callable[[str], HraftError]] = {
    **{kind.__name__.encode(): kind for kind in errors.REQUEST_ERRORS if kind.__init__ is HraftError.__init__},
    b"BadMessage": errors.BadMessage,
    b"ChangeRefused": errors.ChangeRefused,
    _TEMPORARY: lambda reason: errors.ChangeRefused(reason, temporary=True),
    b"NotLeader": lambda leader_id: errors.NotLeader(leader_id or None),
    b"NodeRemoved": lambda index: errors.NodeRemoved(int(index) if index.isdecimal() else 0),
    _UNHANDLED: lambda reason: UnknownRequest("the peer's release of hraft does not support this request"),
}


def encode_error(error: HraftError) -> dict[bytes, bytes]:
    """Return the content of a box that is sent instead of a response."""
    text, code = str(error), type(error).__name__.encode()
    if isinstance(error, errors.NotLeader):
        text = error.leader_id or ""
    if isinstance(error, errors.NodeRemoved):
        text = str(error.index)
    if isinstance(error, errors.ChangeRefused) and error.temporary:
        code = _TEMPORARY
    if isinstance(error, UnknownRequest):
        code = _UNHANDLED
    if code not in _EXCEPTIONS:
        code, text = b"UNKNOWN", f"{type(error).__name__}: {text}"
    return error_box(code, text)


def error_box(code: bytes, text: str) -> dict[bytes, bytes]:
    description = text.encode("utf-8", "replace")[:PEER_ERROR_BYTES].decode("utf-8", "ignore").encode()
    return {b"_error_code": code, b"_error_description": description}


def decode_error(box: dict[bytes, bytes]) -> HraftError:
    """Return the exception that the peer raised. Raises BadMessage if a key is missing."""
    code, description = box.get(b"_error_code"), box.get(b"_error_description")
    if code is None or description is None:
        raise BadMessage(f"an error without its text or code: {sorted(box)!r:.80}")
    text = description.decode("utf-8", "replace")
    exception = _EXCEPTIONS.get(code)
    return exception(text) if exception else errors.OutcomeUnknown(f"the peer failed to answer: {text}")
