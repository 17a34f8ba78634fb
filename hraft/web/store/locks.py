"""/v1/locks: who holds which lock, for `hraft lock --show` and the dashboard. Locks are keys with a lease (`hraft.lock_keys`)."""

from __future__ import annotations

from typing import Final, TypeAlias

import msgspec
from klein import Klein
from msgspec import UNSET

from hraft import limits
from hraft.http.messages import Request, Response
from hraft.kv.commands import prefix_end
from hraft.kv.encoding import Base64, Text, split
from hraft.kv.store import KeyValueStore
from hraft.lock_keys import Kind, LockHolder, holders_count, lock_of, read_holder
from hraft.long_work import Steps
from hraft.web.bodies import STEP_RECORDS_COUNT, KeyDocument, encoded_items, json_response
from hraft.web.parameters import PREFIX, Number, QueryParameters
from hraft.web.permissions import READER, Keys
from hraft.web.plans import FRESHNESS, Plan, Read, freshness
from hraft.web.routing import Endpoint

LIMIT: Final = Number("limit", "maximum number of holders", lowest=1, highest=limits.PAGE_KEYS_DEFAULT_COUNT)
_LIST: Final = QueryParameters((PREFIX, LIMIT, *FRESHNESS))
#: The create_revision, the key and the lease of a client in the queue for a lock.
_Entry: TypeAlias = tuple[int, bytes, int]


class LockDocument(KeyDocument, kw_only=True):
    """A holder of a lock, or the winner of an election. `key` is the key of the holder, and `fence` its create_revision.

    A lock with a limit has one document for each holder, all with the same `waiting_count`.
    """

    name: Text
    name_base64: Base64 = UNSET
    kind: Kind
    fence: int
    lease: int
    holder: LockHolder
    waiting_count: int


class LocksDocument(msgspec.Struct):
    """The first holders, ordered by the names of their locks. `count` is the number of all holders of locks with the prefix."""

    locks: list[LockDocument]
    count: int
    revision: int


class LockApi:
    """Lists locks."""

    app = Klein()

    @app.route("/v1/locks", methods=["GET"])
    @Endpoint(
        READER,
        "List locks and elections with their holders",
        parameters=_LIST,
        responses={200: LocksDocument},
        problems=("too_stale", "catching_up"),
    )
    def get(self, request: Request) -> Plan[Response]:
        query = _LIST.of(request)
        prefix, limit = PREFIX.of(query) or b"", LIMIT.of(query) or limits.PAGE_KEYS_DEFAULT_COUNT
        touches = (Keys(prefix, prefix_end(prefix)),)
        return Read(touches, lambda store: _listed(store, prefix, limit), freshness(query))


def _listed(store: KeyValueStore, prefix: bytes, limit: int) -> Steps[Response]:
    """Render the locks. The store may change between two steps, so a lock may already have another holder."""
    revision = store.revision
    queues: dict[tuple[bytes, Kind], list[_Entry]] = {}
    seen_count = 0
    for lease in store.leases_after(0, expiring_count=0):
        found = store.lease(lease)
        for key in () if found is None else tuple(found.keys):
            lock = lock_of(key, lease) if key.startswith(prefix) else None
            record = None if lock is None else store.get(key)
            if lock is not None and record is not None:
                queues.setdefault(lock, []).append((record.create_revision, key, lease))
            seen_count += 1
            if seen_count % STEP_RECORDS_COUNT == 0:
                yield
    holders: list[tuple[bytes, Kind, int, _Entry]] = []
    for name, kind in sorted(queues):
        queue = sorted(queues[name, kind])
        count = 1 if kind == "election" or len(queue) == 1 else holders_count(_value(store, key) for _, key, _ in queue)
        for entry in queue[:count]:
            holders.append((name, kind, len(queue) - count, entry))
            if len(holders) % STEP_RECORDS_COUNT == 0:
                yield
    locks = yield from encoded_items(_document(store, *holder) for holder in holders[:limit])
    return json_response(LocksDocument(locks, len(holders), revision))


def _value(store: KeyValueStore, key: bytes) -> bytes:
    record = store.get(key)
    return b"" if record is None else record.value


def _document(store: KeyValueStore, name: bytes, kind: Kind, waiting_count: int, entry: _Entry) -> LockDocument:
    fence, key, lease = entry
    text, base64 = split(key)
    name_text, name_base64 = split(name)
    return LockDocument(
        key=text,
        key_base64=base64,
        name=name_text,
        name_base64=name_base64,
        kind=kind,
        fence=fence,
        lease=lease,
        holder=read_holder(_value(store, key)),
        waiting_count=waiting_count,
    )
