"""`LeaderElection`: a lock whose key has the value that the leader has proclaimed."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Sequence
from types import TracebackType

from msgspec import Struct

from hraft.client.calls import Calls
from hraft.client.errors import Closed, Compacted
from hraft.client.recipes.lock_queue import is_entry, queue_prefix, read_queue
from hraft.client.recipes.locks import Lock
from hraft.client.results import Change, KeyValue, TxnResult
from hraft.client.transactions import Comparison, Fence, Operation, Put, Ttl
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
        self._ttl_seconds = ttl_seconds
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
        if not self._lock.is_held:
            await self._lock.release()
            callbacks = self._lock._callbacks
            self._lock = Lock(self._client, self._name, self._ttl_seconds, value, _KIND)
            self._lock._callbacks = callbacks
        return await self._lock.acquire(timeout_seconds)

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
        self._client = client
        self._prefix = queue_prefix(name, _KIND)
        self._watch: Watch | None = None
        self._candidates: dict[bytes, KeyValue] = {}
        self._last: Incumbent | None = None
        self._has_read = False
        self._closed = client._caller.driver.latch()

    def close(self) -> None:
        """Stop observing."""
        self._closed.set()
        if self._watch is not None:
            self._watch.close()

    async def __aenter__(self) -> Observation:
        return self

    async def __aexit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        self.close()

    async def __anext__(self) -> Incumbent | None:
        while True:
            if self._closed.is_set():
                raise StopAsyncIteration
            if self._watch is None:
                is_first = not self._candidates and self._last is None
                await self._read()
                if is_first or _incumbent(self._candidates) != self._last:
                    break
                continue
            try:
                self._update(await self._watch.__anext__())
            except Compacted:
                self._watch = None
                continue
            if _incumbent(self._candidates) != self._last:
                break
        self._last = _incumbent(self._candidates)
        return self._last

    async def _read(self) -> None:
        # The changes of an earlier revision would bring back candidates that have left, and make one of them seem to lead.
        try:
            queue, revision = await read_queue(self._client, self._prefix, stopped=self._closed if self._has_read else None)
        except Closed:
            if self._closed.is_set():
                raise StopAsyncIteration from None
            raise
        self._has_read = True
        self._candidates = {pair.key: pair for pair in queue}
        self._watch = self._client.watch(prefix=self._prefix, since=revision)
        self._watch._be_patient()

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
