"""The queue behind locks, elections and jobs that run once.

A queue has one key for each participant, `name/kind-<lease>`, attached to its lease. They are ordered by create_revision, as in
etcd's recipe, and the first `limit` have their turn. `kind` allows a lock and an election with the same name. Other keys with the
same prefix are ignored. The turn for a lock also needs all earlier keys of etcd's clients to be gone (`etcd_entries`), which in
turn wait for each earlier key below `name/`.

The cost does not depend on the length of the queue. A participant watches only a few keys directly ahead of its own, and reads
only keys that were there when it joined: no key can be added ahead of it.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from typing import cast

from hraft import limits
from hraft.client.calls import ScopedCalls
from hraft.client.errors import Compacted, Forbidden, LeaseLost, Refused
from hraft.client.recipes.etcd_entries import EtcdEntries
from hraft.client.recipes.lease_keeper import LeaseKeeper
from hraft.client.results import GetDone, KeyValue, PutDone, TxnResult
from hraft.client.transactions import Fence, Get, Put, to_bytes
from hraft.client.wire.encoding import Pair, range_query
from hraft.lock_keys import LockHolder, read_holder

#: The most keys at the end of the queue that the transaction of a join returns.
_JOIN_KEYS_COUNT = 200
#: The session of a client keeps the result of each write. So a queue with a higher limit is read after the join, and not in it.
_NARROW_LIMIT = 4
#: Ranges cannot be read backwards, but the id of a lease is a log index. So the end of a busy queue is among the keys whose lease
#: is at most this many entries older, for each holder that the queue admits. In other cases, a join reads the whole queue.
_RECENT_ENTRIES_COUNT = 24
#: The most keys in the range of etcd's clients that the transaction of a join returns.
_JOIN_ETCD_KEYS_COUNT = 8


def queue_prefix(name: str | bytes, kind: str) -> bytes:
    """Return the prefix of the keys of a queue."""
    return to_bytes(name) + f"/{kind}-".encode()


def is_entry(pair: KeyValue | None, prefix: bytes) -> bool:
    """Return whether this is a key of the queue: it must be attached to the lease in its name."""
    return pair is not None and pair.lease is not None and pair.key == prefix + b"%016x" % pair.lease


def in_order(pairs: Iterable[KeyValue], prefix: bytes) -> list[KeyValue]:
    """Return those keys that belong to the queue, in the order of their arrival."""
    return sorted((pair for pair in pairs if is_entry(pair, prefix)), key=lambda pair: pair.create_revision)


async def read_queue(
    client: ScopedCalls, prefix: bytes, end: bytes = b"", keys_only: bool = False, start: bytes = b""
) -> tuple[list[KeyValue], int]:
    """Return the queue, or its keys in [start, end), and a revision after which a watch has all later changes."""
    pairs: list[KeyValue] = []
    after, revision = None, 0
    while True:
        page = await client.get_many(
            start=start or prefix, end=end or prefix + b"\xff", after=after, limit=limits.PAGE_KEYS_COUNT, keys_only=keys_only
        )
        pairs += page.pairs
        after, revision = page.next, revision or page.revision
        if after is None:
            return in_order(pairs, prefix), revision


def _etcd_entries(client: ScopedCalls, prefix: bytes) -> EtcdEntries | None:
    name, _, kind = prefix.rpartition(b"/")
    return EtcdEntries(client, name) if kind == b"lock-" else None


async def first_holder(client: ScopedCalls, prefix: bytes, queue: list[KeyValue]) -> LockHolder | None:
    """Return who holds a lock: the first of its queue, or an earlier client of etcd if the user may read its key."""
    if (etcd := _etcd_entries(client, prefix)) is not None:
        with suppress(Forbidden):
            for entry in (await etcd.read())[0]:
                is_earlier = not queue or entry.create_revision < queue[0].create_revision
                if is_earlier and (pair := await client.get(entry.key)):
                    return read_holder(pair.value)
    return read_holder(queue[0].value) if queue else None


class QueueEntry:
    """The key of one participant in a queue. `limit` is None if the values of the queue are not those of `LockHolder`."""

    def __init__(self, client: ScopedCalls, prefix: bytes, lease: LeaseKeeper, value: bytes, limit: int | None = None) -> None:
        self._client = client
        self._prefix = prefix
        self._value = value
        self._has_limits = limit is not None
        self._limit = limit or 1
        self.lease = lease
        self.key = prefix + b"%016x" % lease.id
        #: Some keys that were ahead at `_revision`. There is no turn while `_blocking_count` of them exist.
        self._ahead: set[bytes] = set()
        self._blocking_count = self._limit
        self._revision = 0
        #: This key, and all that are ahead of it, are before this one.
        self._end = prefix + b"\xff"
        #: None if the join has shown that no client of etcd can be ahead.
        self.etcd = _etcd_entries(client, prefix)

    @property
    def must_wait(self) -> bool:
        """Whether other participants were in the way when the queue was read last."""
        return len(self._ahead) >= self._blocking_count

    async def join(self) -> Fence:
        """Add the key at the end of the queue. Its lease now depends on it.

        Raises Refused if the queue has another limit, LeaseLost, and the errors of client calls.
        """
        recent_start = self._prefix + b"%016x" % max(0, self.lease.id - _RECENT_ENTRIES_COUNT * self._limit)
        is_narrow = self._limit <= _NARROW_LIMIT
        operations: tuple[Get | Put, ...] = (
            Get(self._prefix, self._end, limit=min(self._limit, _NARROW_LIMIT), keys_only=not self._has_limits),
            *([Get(recent_start, self._end, limit=_JOIN_KEYS_COUNT, keys_only=True)] if is_narrow else []),
            Put(self.key, self._value, self.lease.id),
        )
        done = await self._put(operations)
        oldest, put = cast("GetDone", done.results[0]), cast("PutDone", done.results[-1])
        fence = Fence(self.key, put.record.create_revision)
        self.lease.key = self.key
        first, last, revision = in_order(oldest.pairs, self._prefix), [], done.revision
        if is_narrow:
            recent = cast("GetDone", done.results[1])
            last = in_order(recent.pairs, self._prefix) if recent.count == len(recent.pairs) else []
        elif oldest.count >= self._limit:
            queue, revision = await read_queue(self._client, self._prefix, keys_only=True, start=recent_start)
            last = [pair for pair in queue if pair.create_revision < fence.revision]
        if oldest.count == len(oldest.pairs):
            self._plan(first, done.revision)
        elif first and len(last) >= self._limit:
            self._plan_for_nearest(last, revision)
        else:
            first = await self._read(fence, with_values=self._has_limits and (self._limit > 1 or not first)) or first
        if first and self._has_limits and (used := read_holder(first[0].value).limit) != self._limit:
            name = self._prefix.rpartition(b"/")[0].decode("utf-8", "backslashreplace")
            detail = f"the lock {name!r} is in use with a limit of {used}, and not {self._limit}"
            raise Refused(f"{detail}: pass the same limit in all clients, or use another name", "different_limit")
        await self._plan_for_etcd(fence)
        return fence

    async def _put(self, operations: tuple[Get | Put, ...]) -> TxnResult:
        """Execute the transaction of a join. Before its last operation, it looks for clients of etcd."""
        if (etcd := self.etcd) is None:
            return await self._client.txn((), operations)
        with suppress(Forbidden):
            look = Get(etcd.start, etcd.end, limit=_JOIN_ETCD_KEYS_COUNT, keys_only=True)
            done = await self._client.txn((), (*operations[:-1], look, operations[-1]))
            seen = cast("GetDone", done.results[-2])
            etcd.keys_count = seen.count
            if seen.count == len(seen.pairs) and not etcd.among(seen.pairs):
                self.etcd = None
            return done
        # The user may be limited to the keys of the queue, or may have got all its permissions just now.
        done = await self._client.txn((), operations)
        try:
            etcd.keys_count = await self._client.count(start=etcd.start, end=etcd.end)
        except Forbidden as error:
            self.etcd = None
            self._client.scope.log.write("info", "a lock does not wait for clients of etcd: %s", str(error))
        return done

    async def wait_for_turn(self, fence: Fence) -> None:
        """Wait for the turn, or for the end of the client's scope. Raises LeaseLost, and the errors of client calls."""
        while self.lease.is_held:
            if not self.must_wait:
                return
            await self._wait_for_departures()
            if self.lease.is_held:
                await self._read(fence, with_values=self._limit > 1)
                await self._plan_for_etcd(fence)
        raise LeaseLost("the lease was lost while waiting")

    async def _read(self, fence: Fence, with_values: bool) -> list[KeyValue]:
        """Read the keys ahead of this one, and return them if they have values. Raises LeaseLost if this key is gone."""
        queue, revision = await read_queue(self._client, self._prefix, keys_only=not with_values, end=self._end)
        if not any(pair.create_revision == fence.revision for pair in queue):
            raise LeaseLost("its key in the queue was deleted")
        ahead = [pair for pair in queue if pair.create_revision < fence.revision]
        self._plan(ahead, revision)
        return ahead if with_values else []

    def _plan(self, ahead: list[KeyValue], revision: int) -> None:
        """Choose the keys to wait for, among all that are ahead."""
        self._plan_for_nearest(ahead, revision)
        # A client with another limit, such as one of hraft 0.2, does not expect to share the lock with this one.
        others = [pair for pair in ahead if read_holder(pair.value).limit != self._limit] if self._limit > 1 else []
        if others:
            self._ahead, self._blocking_count = {others[-1].key}, 1

    def _plan_for_nearest(self, ahead: list[KeyValue], revision: int) -> None:
        # Any `limit` keys would be correct. With these, `limit - 1` slow holders cannot cause more than one further read.
        self._ahead, self._blocking_count = {pair.key for pair in ahead[1 - 2 * self._limit :]}, self._limit
        self._revision = revision
        self._end = max([self.key, *(pair.key for pair in ahead)]) + b"\0"

    async def _plan_for_etcd(self, fence: Fence) -> None:
        """If nobody else is in the way, choose an earlier client of etcd to wait for. Those share a lock with nobody."""
        if self.etcd is not None and not self.must_wait:
            entries, revision = await self.etcd.read(self.key, self._limit)
            if ahead := [pair.key for pair in entries if pair.create_revision < fence.revision]:
                self._ahead, self._blocking_count, self._revision = {ahead[-1]}, 1, revision

    async def _wait_for_departures(self) -> None:
        """Wait until the turn may have come, or until the cluster no longer has the changes since the queue was read."""
        first, last = min(self._ahead), max(self._ahead)
        keys: list[Pair] = [("key", first)] if first == last else range_query(None, first, last + b"\0")
        watch = self._client.changes(keys, self._revision)
        try:
            while self.must_wait and self.lease.is_held and (change := await watch.next_change()):
                self._ahead -= {event.key for event in change.events if not is_entry(event.record, self._prefix)}
        except Compacted:
            pass
        finally:
            watch.close()
