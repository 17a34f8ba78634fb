"""`LeaderElection`: a lock whose key has the value that the leader has proclaimed."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Sequence
from types import EllipsisType, TracebackType

from msgspec import Struct

from hraft.client.calls import Calls
from hraft.client.errors import Closed, Compacted
from hraft.client.recipes.lock_queue import is_entry, queue_prefix, read_queue
from hraft.client.recipes.locks import Lock
from hraft.client.results import Change, KeyValue, TxnResult
from hraft.client.routing.scope import ABANDONED, RELEASED, Scope
from hraft.client.transactions import Comparison, Fence, Operation, Put, Ttl, to_bytes
from hraft.client.watch import Watch

#: Allows a lock and an election with the same name.
_KIND = "leader"


class Incumbent(Struct, frozen=True):
    """The current leader of an election: the value that it has proclaimed, and its fencing token."""

    value: bytes
    fence: Fence


class LeaderElection:
    """An election, for candidates and observers."""

    def __init__(self, client: Calls, name: str | bytes, ttl_seconds: Ttl) -> None:
        self._client = client
        self._name = name
        self._lock = Lock(client, name, ttl_seconds, kind=_KIND)

    @property
    def is_leader(self) -> bool:
        """Whether this client is the leader, as far as it knows."""
        return self._lock.is_held

    @property
    def fence(self) -> Fence:
        """The fencing token. Raises LockLost if this client is not the leader."""
        return self._lock.fence

    def on_lost(self, callback: Callable[[], object]) -> None:
        """Call `callback` if the leadership is lost, but not when it is resigned. See `Lock.on_lost`."""
        self._lock.on_lost(callback)

    async def campaign(self, value: str | bytes, timeout_seconds: float | None = None) -> Fence:
        """Wait to become the leader, and proclaim `value`. Raises the errors of `Lock.acquire`."""
        return await self._campaign(self._lock._new_scope(timeout_seconds), value)

    async def _campaign(self, scope: Scope, value: str | bytes) -> Fence:
        proclaimed = to_bytes(value, "a value")
        if not self._lock.is_held:
            await self._lock._release()  # A new campaign replaces one that still waits.
        return await self._lock._acquire(scope, proclaimed)

    async def proclaim(self, value: str | bytes) -> None:
        """Proclaim another value without a new election. Raises LockLost."""
        await self._lock.txn([Put(self.fence.key, value, self._lock.lease.id)])

    async def txn(self, then: Sequence[Operation], compare: Sequence[Comparison] = ()) -> TxnResult:
        """Execute a transaction only if this client is still the leader. Raises LockLost if it is not; then nothing was done."""
        return await self._lock.txn(then, compare)

    async def resign(self) -> None:
        """Give up the leadership or the candidacy."""
        await self._lock.release()

    async def leader(self) -> Incumbent | None:
        """Return the current leader, or None."""
        return _incumbent(await _entries(self._client, queue_prefix(self._name, _KIND)))

    def observe(self) -> Observation:
        """Observe the election: `async with election.observe() as leaders: async for leader in leaders:`."""
        return Observation(self._client, self._name)


class Observation(AsyncIterator["Incumbent | None"]):
    """An async iterator of the leaders and the values that they proclaim. It begins with the current one.

    None means that there is no leader.
    """

    def __init__(self, client: Calls, name: str | bytes) -> None:
        self._scope = client._scope.child()
        self._client = client._scoped(self._scope)
        self._prefix = queue_prefix(name, _KIND)
        self._watch: Watch | None = None
        self._candidates: dict[bytes, KeyValue] = {}
        #: What the program has got last, if anything.
        self._last: Incumbent | EllipsisType | None = ...

    def close(self) -> None:
        """Stop observing."""
        self._scope.end(RELEASED)

    async def __aenter__(self) -> Observation:
        return self

    async def __aexit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        self.close()

    async def __anext__(self) -> Incumbent | None:
        try:
            while True:
                try:
                    if self._watch is None:
                        await self._read()
                    else:
                        self._update(await self._watch.__anext__())
                except Compacted:
                    self._watch = None
                    continue
                self._scope.check()
                if (leader := _incumbent(self._candidates)) != self._last:
                    self._last = leader
                    return leader
        except Closed:
            if self._scope.reason in (RELEASED, ABANDONED):
                raise StopAsyncIteration from None
            raise

    def _rewind(self, last: Incumbent | EllipsisType | None) -> None:
        """After a step that was interrupted at any point, read all candidates again."""
        watch, self._watch, self._last = self._watch, None, last
        if watch is not None:
            watch.close()

    async def _read(self) -> None:
        # The changes of an earlier revision would bring back candidates that have left, and make one of them seem to lead.
        queue, revision = await read_queue(self._client, self._prefix)
        self._candidates = {pair.key: pair for pair in queue}
        self._watch = self._client.watch(prefix=self._prefix, since=revision)

    def _update(self, change: Change) -> None:
        for event in change.events:
            if event.record is not None and is_entry(event.record, self._prefix):
                self._candidates[event.key] = event.record
            else:
                self._candidates.pop(event.key, None)


async def _entries(client: Calls, prefix: bytes) -> dict[bytes, KeyValue]:
    return {pair.key: pair for pair in (await read_queue(client, prefix))[0]}


def _incumbent(candidates: dict[bytes, KeyValue]) -> Incumbent | None:
    first = min(candidates.values(), key=lambda pair: pair.create_revision, default=None)
    return None if first is None else Incumbent(first.value, Fence(first.key, first.create_revision))
