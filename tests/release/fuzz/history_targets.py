"""Targets for the history of keys: snapshots with journals, and the parameters of /v1/history."""

from base64 import b64decode
from typing import Any
from urllib.parse import parse_qsl, urlencode

import msgspec
from twisted.internet.defer import Deferred

from hraft.errors import LogCorrupted
from hraft.http.messages import Request
from hraft.kv.commands import Delete, Set, encode_command
from hraft.kv.snapshot import decode_prefix
from hraft.kv.store import KeyValueStore
from hraft.limits import KEY_BYTES, StoreLimits
from tests.release.fuzz.peer_targets import no_defects
from tests.release.fuzz.store_targets import check_snapshot
from tests.release.fuzz.target import Target, expect, same
from tests.support.web_doubles import SiteHarness

#: A short watch history, so that the older changes are only in the journals.
_LIMITS = StoreLimits(history_events_count=3)
#: The journal of `a` gets a placeholder, binary data, a deletion and a key with a lease. The journal of `b` overflows.
_COMMANDS = (
    b'{"op":"lease_grant","ttl_seconds":9}',
    b'{"op":"history_enable","prefix":"a","changes_count":2,"size_bytes":9000}',
    b'{"op":"history_enable","prefix":"b","changes_count":20,"size_bytes":1000}',
    b'{"op":"set_many","pairs":[{"key":"a","value":"1"},{"key":"ab","value":"1"},{"key_base64":"Yf8=","value_base64":"/w=="}],'
    b'"by":["ada",7]}',
    b'{"op":"set_many","pairs":[{"key":"a","value":"2"},{"key":"b","value":"1"}],"by":["",8]}',
    b'{"op":"delete","key":"a"}',
    b'{"op":"txn","then":[{"op":"put","key":"ab","value":"2","lease":1}]}',
    b'{"op":"set_many","pairs":[{"key":"b","value":"2"},{"key":"c","value":"1"}],"by":["ada",9]}',
)
#: The revision and key of each change that the store then still knows, in the order of a page, with its values and its user.
_CHANGES = {
    (5, b"b"): {"old": "1", "new": "2", "user": "ada"},
    (5, b"c"): {"new": "1"},
    (4, b"ab"): {"old": "1"},
    (3, b"a"): {"old": "2"},
    (2, b"a"): {"old": "1", "new": "2"},
    (1, b"a"): {},
    (1, b"ab"): {"new": "1", "user": "ada"},
    (1, b"a\xff"): {"new_base64": "/w==", "user": "ada"},
}
#: Only the query for a prefix lists the placeholder.
_PLACEHOLDER = (1, b"a")
_SELECTIONS = (b"key=a", b"key=a%ff", b"key=c", b"prefix=", b"prefix=a", b"prefix=b", b"prefix=c")
_PAGES = (b"", b"&since=1", b"&limit=1", b"&before=4&limit=2", b"&since=0&before=1&after=ab&limit=1000")


def store_with_journals(commands: tuple[bytes, ...] = _COMMANDS) -> KeyValueStore:
    store = KeyValueStore(_LIMITS)
    for index, command in enumerate(commands, 1):
        store.apply(index, command)
    return store


class _Site:
    """Answers requests for /v1/history from a store."""

    def __init__(self, store: KeyValueStore) -> None:
        self._served = SiteHarness()
        self._served.node.is_fresh = True
        self._served.node.state_machine = store

    def ask(self, method: bytes, query: bytes) -> tuple[int, Any]:
        """Return the status and the document of the response."""
        with no_defects():
            response = self._served.api.resource.respond(Request(method, b"/v1/history", query, b""))
            if isinstance(response, Deferred):
                self._served.clock.advance(0)
                response = response.result
        expect(response.status in (200, 400, 409), f"{response.status}: {response.body!r:.500}")
        return response.status, msgspec.json.decode(response.body)

    def page(self, **parameters: object) -> Any:
        status, document = self.ask(b"GET", urlencode(parameters, encoding="latin-1").encode())
        same(200, status, f"the status for {parameters}")
        return document


def _key_of(change: dict[str, Any]) -> bytes:
    return change["key"].encode() if "key" in change else b64decode(change["key_base64"])


def _query(data: bytes) -> None:
    """A query returns exactly the changes that its parameters select. Only a query that is not a sample may be refused."""
    site = _Site(store_with_journals())
    given = {name: value.encode("latin-1") for name, value in parse_qsl(data.decode("latin-1"), True, encoding="latin-1")}
    status, page = site.ask(b"GET", data)
    expect(status == 200 or data not in _query_samples(), "a valid query was refused")
    if status == 200:
        selected = [change for change in _CHANGES if _is_selected(*change, given)]
        limit = int(given.get("limit", 1000))
        same(selected[:limit], [(change["revision"], _key_of(change)) for change in page["changes"]], "the changes")
        for change in page["changes"]:
            details = {name: value for name, value in change.items() if name.startswith(("old", "new", "user")) and value}
            same(_CHANGES[change["revision"], _key_of(change)], details, f"the values and the user of {change}")
        same(len(selected) > limit, page["more"], "whether there is another page")
    for method in (b"PUT", b"DELETE"):
        status, _ = site.ask(method, data)
        expect(status == 200 or data != b"prefix=c", "a valid prefix was refused")
        if status == 200:
            recorded = [journal["prefix"].encode() for journal in site.page()["journals"]]
            same(method == b"PUT", given["prefix"] in recorded, f"whether the prefix is recorded after {method!r}")


def _is_selected(revision: int, key: bytes, given: dict[str, bytes]) -> bool:
    if "prefix" in given:
        is_named = key.startswith(given["prefix"])
    else:
        is_named = key == given.get("key") and (revision, key) != _PLACEHOLDER
    before = int(given.get("before", 2**63))
    continues_page = revision == before and "after" in given and key > given["after"]
    return is_named and revision > int(given.get("since", 0)) and (revision < before or continues_page)


def _snapshot(data: bytes) -> None:
    """A store that has accepted a snapshot lists its changes, records more changes, and writes snapshots that it can read."""
    lines = data.split(b"\n")
    try:
        store = KeyValueStore(_LIMITS).restored(lines)
    except LogCorrupted:
        return
    check_snapshot(store)
    same(store.get(b"b"), decode_prefix(lines, b"b").get(b"b"), "a key that is read from a backup")
    site = _Site(store)
    keys = {_key_of(change) for change in site.page(prefix="")["changes"]}
    if store.revision >= 2**62:  # No real store comes near the last revision.
        return
    for key in sorted(key for key in keys if 0 < len(key) <= KEY_BYTES):
        for command in (Set(key, b"first"), Delete(key), Set(key, b"last")):
            store.apply(2**62, encode_command(command))
        same("last", site.page(key=key)["changes"][0]["new"], f"the newest change of {key!r}")
    check_snapshot(store)


def _query_samples() -> list[bytes]:
    return [b"", *(selection + page for selection in _SELECTIONS for page in _PAGES)]


def _snapshot_samples() -> list[bytes]:
    return [b"\n".join(store_with_journals(_COMMANDS[:count]).snapshot()) for count in range(2, len(_COMMANDS) + 1)]


TARGETS = (
    Target("history", "the query of /v1/history, with each method", _query, _query_samples),
    Target("journal-snapshot", "a snapshot with journals, loaded, searched and continued", _snapshot, _snapshot_samples),
)
