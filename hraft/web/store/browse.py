"""/v1/browse: the keys below a prefix as in a file browser, for the dashboard. A slash in a key separates folders."""

from __future__ import annotations

from typing import Final

import msgspec
from klein import Klein
from msgspec import UNSET

from hraft.http.messages import Request, Response
from hraft.kv.commands import prefix_end
from hraft.kv.encoding import Base64, Text, split
from hraft.kv.records import Record
from hraft.kv.store import KeyValueStore
from hraft.web.bodies import KeyDocument, RecordDocument, fill, json_response
from hraft.web.parameters import PREFIX, Number, QueryParameters
from hraft.web.permissions import READER, Keys
from hraft.web.plans import FRESHNESS, Plan, Read, freshness
from hraft.web.routing import Endpoint
from hraft.web.store.kv import AFTER

_SEPARATOR: Final = b"/"
#: The maximum number of bytes of each value that are returned as a preview.
VALUE_BYTES: Final = 100
_DEFAULT_COUNT: Final = 25

LIMIT: Final = Number("limit", "maximum number of folders and keys", lowest=1, highest=100)
_BROWSE: Final = QueryParameters((PREFIX, AFTER, LIMIT, *FRESHNESS))


class FolderDocument(KeyDocument, kw_only=True):
    """A folder: all keys that begin with `key`, which ends with a slash."""

    keys_count: int


class PreviewDocument(RecordDocument, kw_only=True):
    """A key with the beginning of its value. `value_bytes` is the length of the whole value."""

    value_bytes: int


class BrowseDocument(msgspec.Struct, kw_only=True):
    """A page of the folders and keys directly below a prefix.

    Pass `next` as `after` to get the next page; it is null on the last page. `count` is the number of all keys with the prefix.
    """

    folders: list[FolderDocument]
    kvs: list[PreviewDocument]
    next: Text | None = None
    next_base64: Base64 = UNSET
    count: int
    revision: int


class BrowseApi:
    """Lists folders and keys."""

    app = Klein()

    @app.route("/v1/browse", methods=["GET"])
    @Endpoint(
        READER,
        "List the keys below a prefix, grouped by /, with the beginning of each value",
        parameters=_BROWSE,
        responses={200: BrowseDocument},
        problems=("too_stale", "catching_up"),
    )
    def get(self, request: Request) -> Plan[Response]:
        """Return a page of folders and keys."""
        query = _BROWSE.of(request)
        prefix, after, limit = PREFIX.of(query) or b"", AFTER.of(query), LIMIT.of(query) or _DEFAULT_COUNT
        touches = (Keys(prefix, prefix_end(prefix)),)
        return Read(touches, lambda store: json_response(_page(store, prefix, after, limit)), freshness(query))


def _page(store: KeyValueStore, prefix: bytes, after: bytes | None, limit: int) -> BrowseDocument:
    """Return one page of folders and keys. The keys in a folder are counted and skipped without being visited one by one."""
    end = prefix_end(prefix)
    page = BrowseDocument(folders=[], kvs=[], count=store.count(prefix, end), revision=store.revision)
    position = prefix if after is None else max(prefix, _end_of(after, prefix))
    last = b""
    while found := store.range(position, end, 1):
        if len(page.folders) + len(page.kvs) == limit:
            page.next, page.next_base64 = split(last)
            break
        [(key, record)] = found
        slash = key.find(_SEPARATOR, len(prefix))
        if slash < 0:
            last = key
            page.kvs.append(_preview(key, record))
        else:
            last = key[: slash + 1]
            page.folders.append(FolderDocument(*split(last), keys_count=store.count(last, prefix_end(last))))
        position = _end_of(last, prefix)
    return page


def _end_of(entry: bytes, prefix: bytes) -> bytes:
    """Return the lowest possible key after `entry`, which is a key or a whole folder.

    `entry` is a folder if it is longer than `prefix` and ends with a slash.
    """
    is_folder = len(entry) > len(prefix) and entry.endswith(_SEPARATOR)
    return prefix_end(entry) if is_folder else entry + b"\0"


def _preview(key: bytes, record: Record) -> PreviewDocument:
    """Return a key with the first `VALUE_BYTES` bytes of its value, or slightly fewer to avoid splitting a UTF-8 character."""
    value, cut = record.value, VALUE_BYTES
    while len(value) > cut > VALUE_BYTES - 4 and value[cut] & 0xC0 == 0x80:
        cut -= 1
    document = PreviewDocument(*split(key), value_bytes=len(value))
    fill(document, record, has_value=False)
    document.value, document.value_base64 = split(value[:cut])
    return document
