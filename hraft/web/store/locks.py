"""/v1/locks: lists locks and their holders, for `hraft lock --show` and the dashboard.

Each client that holds or waits for a lock has a key with a lease (see `hraft.lock_keys`). These keys form the lock's queue.

Clients get the lock in the order of the `create_revision` of their keys. For the lock NAME and the lease id 26, the key of a
Python client or `hraft lock` is `NAME/lock-000000000000001a`. Its value is JSON that describes the client, with the maximum
number of holders in `limit`, and it waits for older lock keys of both forms. The key of an etcd client is `NAME/1a`. Its value is
empty, and it waits for every older key that begins with `NAME/`. The key of a Python candidate in an election is
`NAME/leader-000000000000001a`, and it waits for the older keys of that form and of etcd clients.

`GET /v1/leases` and `/v1/locks` accept `level=`. `/v1/locks` also accepts `prefix=` and `limit=`.
"""

from collections.abc import Iterator
from itertools import islice
from typing import Final, NamedTuple, TypeAlias, get_args

import msgspec
from klein import Klein
from msgspec import UNSET

from hraft import limits
from hraft.execution.permissions import READER, Keys
from hraft.execution.plans import Plan, Read
from hraft.http.messages import Request, Response
from hraft.kv.commands import prefix_end
from hraft.kv.encoding import Base64, Text, split
from hraft.kv.store import KeyValueStore
from hraft.lock_keys import Kind, LockHolder, holders_count, lock_of, read_holder
from hraft.steps import Steps, restarted_if_large
from hraft.web.bodies import KeyDocument, encoded_items, json_response
from hraft.web.common_parameters import FRESHNESS, freshness
from hraft.web.parameters import PREFIX, Number, QueryParameters
from hraft.web.routing import Endpoint

LIMIT: Final = Number("limit", "maximum number of holders", lowest=1, highest=limits.PAGE_KEYS_DEFAULT_COUNT)
_LIST: Final = QueryParameters((PREFIX, LIMIT, *FRESHNESS))
#: The create_revision, the key and the lease of a client in the queue for a lock.
_Entry: TypeAlias = tuple[int, bytes, int]
#: The number of keys or lock names that are processed in one step, before other work can run.
STEP_KEYS_COUNT = 500
#: The dashboard names this many waiters of each lock.
_NAMED_WAITERS_COUNT: Final = 10


class LockDocument(KeyDocument, kw_only=True):
    """A holder of a lock, or the winner of an election.

    `key` is the holder's key. `fence` is the fencing token, which is the `create_revision` of that key.

    A lock that allows several holders has one document for each holder, all with the same `waiting_count`.
    """

    name: Text
    name_base64: Base64 = UNSET
    kind: Kind
    fence: int
    lease: int
    holder: LockHolder
    waiting_count: int


class QueueDocument(LockDocument, kw_only=True):
    """A holder with the first clients that wait for its lock, in their order. Only the dashboard gets these."""

    waiters: list[LockHolder]


class LocksDocument(msgspec.Struct):
    """Lock holders up to the limit, ordered by lock name. `count` is the total number of holders of locks with the prefix."""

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
        """List the locks with a prefix. A long listing holds no copy of the keys while it waits for other reads."""
        return _plan(request, has_waiters=False)

    @app.route("/dashboard/locks", methods=["GET"])
    @Endpoint(READER)
    def get_with_waiters(self, request: Request) -> Plan[Response]:
        return _plan(request, has_waiters=True)


def _plan(request: Request, has_waiters: bool) -> Plan[Response]:
    query = _LIST.of(request)
    prefix, limit = PREFIX.of(query) or b"", LIMIT.of(query) or limits.PAGE_KEYS_DEFAULT_COUNT
    touches = (Keys(prefix, prefix_end(prefix)),)

    def read(store: KeyValueStore) -> Steps[Response]:
        if store.count(prefix, prefix_end(prefix)) <= STEP_KEYS_COUNT:
            return _listed(store, prefix, limit, has_waiters)
        return restarted_if_large(lambda: _listed(store, prefix, limit, has_waiters))

    return Read(touches, read, freshness(query))


class _Queue(NamedTuple):
    """The clients of one lock, in their order. `waiters` has only the first ones."""

    holders: list[_Entry]
    waiters: list[_Entry]
    waiting_count: int


class _StepCounter:
    """Counts processed keys across all lock queues, and yields to other work after every `STEP_KEYS_COUNT` keys."""

    def __init__(self) -> None:
        self._keys_count = 0

    def after(self, keys_count: int) -> Steps[None]:
        self._keys_count += keys_count
        if self._keys_count >= STEP_KEYS_COUNT:
            self._keys_count = 0
            yield


def _listed(store: KeyValueStore, prefix: bytes, limit: int, has_waiters: bool) -> Steps[Response]:
    """Build the response that lists the holders of the locks with this prefix.

    The store may change whenever this generator yields, so a listed lock may already have another holder.
    """
    revision, pace = store.revision, _StepCounter()
    # Most locks have a single key. If such a lock is not in the response, it only has to be counted. So store just the first key
    # of each lock, without its record, and create a list only for locks with several keys.
    first_keys: dict[Kind, dict[bytes, bytes]] = {kind: {} for kind in get_args(Kind)}
    long_queues: dict[tuple[bytes, Kind], list[bytes]] = {}
    for number, (key, lease) in enumerate(_candidates(store, prefix), 1):
        lock = lock_of(key, lease) if lease and key.startswith(prefix) else None
        if lock is not None and (first_key := first_keys[lock[1]].setdefault(lock[0], key)) != key:
            long_queues.setdefault(lock, [first_key]).append(key)
        if number % STEP_KEYS_COUNT == 0:
            yield
    yield from _merge_shared_names(store, first_keys, long_queues, pace)
    listed: list[tuple[bytes, Kind]] = []
    for kind, keys in first_keys.items():
        listed += [(name, kind) for name in (yield from _lowest(iter(keys), limit))]
    count = sum(map(len, first_keys.values()))
    holders: list[tuple[bytes, Kind, _Queue, _Entry]] = []
    for name, kind in sorted(listed)[:limit]:
        queue_keys = long_queues.pop((name, kind), [first_keys[kind][name]])
        queue = yield from _queue(store, kind, queue_keys, pace)
        holders += [(name, kind, queue, entry) for entry in queue.holders[: limit - len(holders)]]
        count += len(queue.holders) - 1
    for (_, kind), queue_keys in long_queues.items():
        count += len((yield from _queue(store, kind, queue_keys, pace)).holders) - 1
    document = _document_with_waiters if has_waiters else _document
    locks = yield from encoded_items(document(store, *holder) for holder in holders)
    return json_response(LocksDocument(locks, count, revision))


def _merge_shared_names(
    store: KeyValueStore,
    first_keys: dict[Kind, dict[bytes, bytes]],
    long_queues: dict[tuple[bytes, Kind], list[bytes]],
    pace: _StepCounter,
) -> Steps[None]:
    """Merge an election and a lock with the same name if an etcd client is first in the lock, because only one can lead."""
    for name in first_keys["election"].keys() & first_keys["lock"].keys():
        election_keys = long_queues.get((name, "election"), [first_keys["election"][name]])
        lock_keys = long_queues.get((name, "lock"), [first_keys["lock"][name]])
        leaders = (yield from _queue(store, "election", election_keys, pace)).holders
        holders = (yield from _queue(store, "lock", lock_keys, pace)).holders
        if not leaders or not holders:
            continue
        _, key, lease = holders[0]
        if key == b"%b/%x" % (name, lease):
            older: Kind = "election" if leaders[0] < holders[0] else "lock"
            younger: Kind = "lock" if older == "election" else "election"
            long_queues[name, older] = election_keys + lock_keys
            long_queues.pop((name, younger), None)
            del first_keys[younger][name]


def _candidates(store: KeyValueStore, prefix: bytes) -> Iterator[tuple[bytes, int]]:
    """Yield (key, lease id) for each key that may be a lock key with this prefix.

    This includes every key that has the prefix and a lease that a client has requested, as opposed to a time to live. Other keys
    may be yielded as well, some with the lease id 0, so the caller must check both the prefix and the lease.

    The function scans either the keys with the prefix or the requested leases, whichever are fewer.
    """
    end = prefix_end(prefix)
    if (count := store.count(prefix, end)) <= store.granted_leases_count:
        for key, record in store.range_as_of_now(prefix, end, count):
            found = store.lease(record.lease)
            yield key, 0 if found is None or found.ends_without_keys else record.lease
        return
    for lease in store.leases_after(0, expiring_count=0):
        found = store.lease(lease)
        # For a lease without keys, yield an empty dummy key. The caller pauses after a number of items, so this keeps a long run
        # of empty leases from blocking the event loop.
        for key in tuple(found.keys) if found is not None and found.keys else (b"",):
            yield key, lease


def _lowest(names: Iterator[bytes], count: int) -> Steps[list[bytes]]:
    lowest: list[bytes] = []
    while part := list(islice(names, STEP_KEYS_COUNT)):
        lowest = sorted(lowest + part)[:count]
        if len(part) == STEP_KEYS_COUNT:
            yield
    return lowest


def _queue(store: KeyValueStore, kind: Kind, keys: list[bytes], pace: _StepCounter) -> Steps[_Queue]:
    """Return the queue of a lock. `keys` are the keys of all its holders and waiters."""
    first: list[_Entry] = []
    count = 0
    for place in range(0, len(keys), STEP_KEYS_COUNT):
        records = ((key, store.get(key)) for key in keys[place : place + STEP_KEYS_COUNT])
        part = [(record.create_revision, key, record.lease) for key, record in records if record is not None]
        first, count = sorted(first + part)[: limits.LOCK_HOLDERS_COUNT + _NAMED_WAITERS_COUNT], count + len(part)
        yield from pace.after(len(part))
    values = (_value(store, key) for _, key, _ in first[: limits.LOCK_HOLDERS_COUNT])
    held_count = min(count, 1) if kind == "election" or count < 2 else holders_count(values)
    return _Queue(first[:held_count], first[held_count : held_count + _NAMED_WAITERS_COUNT], count - held_count)


def _value(store: KeyValueStore, key: bytes) -> bytes:
    record = store.get(key)
    return b"" if record is None else record.value


def _document(store: KeyValueStore, name: bytes, kind: Kind, queue: _Queue, entry: _Entry) -> LockDocument:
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
        waiting_count=queue.waiting_count,
    )


def _document_with_waiters(store: KeyValueStore, name: bytes, kind: Kind, queue: _Queue, entry: _Entry) -> QueueDocument:
    waiters = [read_holder(_value(store, key)) for _, key, _ in queue.waiters]
    return QueueDocument(**msgspec.structs.asdict(_document(store, name, kind, queue, entry)), waiters=waiters)
