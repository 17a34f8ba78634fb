"""The filter of a watch, and the encoding of its messages."""

import json
from collections.abc import Hashable, Sequence
from dataclasses import dataclass
from enum import Enum
from typing import Final

import msgspec
from msgspec import UNSET, UnsetType

from hraft.execution.watch_filter import WatchFilter
from hraft.http.problems import Problem
from hraft.kv.encoding import split
from hraft.kv.history import Event
from hraft.web.bodies import KeyDocument, RecordDocument, fill, record_document

_LINE_BREAKS: Final = {"\u0085".encode(): rb"\u0085", "\u2028".encode(): rb"\u2028", "\u2029".encode(): rb"\u2029"}


class StreamFormat(Enum):
    """The format of messages: server-sent events (HTML standard, 9.2) or lines of JSON. The value is the media type."""

    EVENTS = b"text/event-stream"
    LINES = b"application/x-ndjson"


@dataclass(frozen=True, slots=True)
class JsonWatch(WatchFilter):
    """A watch of /v1/watch. If `is_ascii` is true, its JSON has escape sequences for all characters that are not ASCII."""

    form: StreamFormat = StreamFormat.EVENTS
    is_ascii: bool = False

    @property
    def content_type(self) -> bytes:
        """The Content-Type of the stream. Without a charset, `requests` decodes server-sent events as Latin-1."""
        if self.form is StreamFormat.EVENTS and not self.is_ascii:
            return b"%s; charset=utf-8" % self.form.value
        return self.form.value

    @property
    def event_cache_key(self) -> Hashable:
        return self.wants_previous, self.is_ascii

    def event(self, event: Event) -> bytes:
        """Encode an event as a JSON object."""
        record, previous = event.record, event.previous
        document: _Put | _Delete
        if record is None:
            document = _Delete(*split(event.key), event.revision)
        else:
            document = _Put(*split(event.key))
            fill(document, record)
        if self.wants_previous:
            document.prev = None if previous is None else record_document(event.key, previous)
        text = _encode(document)
        if text.isascii():
            return text
        return _escaped(text, self.is_ascii)

    def begin(self, revision: int) -> bytes:
        return self.progress(revision)

    def change(self, revision: int, events: Sequence[bytes]) -> bytes:
        fields = b'"revision":%d,"events":[%b]' % (revision, b",".join(events))
        return self._message(b"change", b"id: %d\n" % revision, fields)

    def progress(self, revision: int) -> bytes:
        return self._message(b"progress", b"id: %d\n" % revision, b'"revision":%d' % revision)

    def error(self, problem: Problem) -> bytes:
        body = problem.body(b"GET")
        if self.form is StreamFormat.LINES:
            body = _untyped(body)
        if not body.isascii():
            body = _escaped(body, self.is_ascii)
        return self._message(b"error", b"", body[1:-1])

    def _message(self, kind: bytes, id_line: bytes, fields: bytes) -> bytes:
        """Return a message in this filter's format.

        `fields` are the members of a JSON object, without the braces. They cannot break the line-based framing, because JSON
        escapes line breaks.
        """
        if self.form is StreamFormat.EVENTS:
            return b"%bevent: %b\ndata: {%b}\n\n" % (id_line, kind, fields)
        return b'{"type":"%b",%b}\n' % (kind, fields)


class _Put(RecordDocument, tag_field="type", tag="put", gc=False):
    prev: RecordDocument | UnsetType | None = UNSET


class _Delete(KeyDocument, tag_field="type", tag="delete", gc=False):
    mod_revision: int = 0
    prev: RecordDocument | UnsetType | None = UNSET


def _escaped(text: bytes, is_ascii: bool) -> bytes:
    """Escape Unicode's line breaks in JSON. If `is_ascii` is true, escape all characters that are not ASCII.

    JSON allows these line breaks in strings, but libraries that use `str.splitlines` would split a message at them.
    """
    if is_ascii:
        return json.dumps(msgspec.json.decode(text), separators=(",", ":")).encode()
    for line_break, escape in _LINE_BREAKS.items():
        text = text.replace(line_break, escape)
    return text


def _untyped(body: bytes) -> bytes:
    """Remove the `type` field, which is always about:blank, from a JSON error body.

    In the JSON lines format, `type` is needed for the kind of message.
    """
    document = msgspec.json.decode(body, type=dict[str, object])
    del document["type"]
    return _encode(document)


_encode: Final = msgspec.json.Encoder().encode
