"""`Lock`: a recipe on top of leases, with fencing tokens.

No lock over a network is safe by itself: its lease can expire while the owner is paused or disconnected, and then another
client has the lock. So every lock has a fence. The cluster rejects writes through a lock that was lost, and other systems can
compare `fence.revision`, which only increases.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from types import TracebackType

from hraft.client.recipes.contender import Contender
from hraft.client.recipes.lease_keeper import LeaseKeeper
from hraft.client.recipes.leases import Lease
from hraft.client.results import TxnResult
from hraft.client.transactions import Comparison, Fence, Operation, Put
from hraft.lock_keys import LockHolder


class LockHandle:
    """The members of a lock that do not wait."""

    def __init__(self, contender: Contender) -> None:
        self._contender = contender

    @property
    def is_held(self) -> bool:
        """Whether the lock is held, as far as the client knows. Only `txn` and `put` are certain."""
        return self._contender.is_held

    @property
    def fence(self) -> Fence:
        """The fencing token. Raises LockLost if the lock is not held."""
        return self._contender.fence

    def on_lost(self, callback: Callable[[], object]) -> None:
        """Call `callback` if the lock is lost, which means that its lease has expired or its key was deleted.

        Before `acquire`, this applies to each later acquisition; after it, to the present one. See `Lease.on_lost`.

        If an operator breaks the lock, the holder notices within a third of `ttl_seconds`.

        The callback is for work that still runs. It is not called if `release` comes before the client has noticed the loss, as
        can happen after a pause of the process. To learn whether the lock has lasted, use a `with` block, and pass
        `raise_if_lost` to `client.lock`. The end of such a block looks for a loss, and then calls the callback, too.
        """
        self._contender.on_lost(callback)


class Lock(LockHandle):
    """A distributed lock. `async with client.lock("name") as fence:` acquires and releases it.

    Never share a Lock object between threads or tasks: call `client.lock` with the same name in each. Acquiring an object
    that is in use raises RuntimeError, but a plain `release` of a shared object can release the lock of another task.
    """

    _lease: tuple[LeaseKeeper, Lease] | None = None

    @property
    def lease(self) -> Lease:
        """The lease of the lock. Raises LockLost if there is none."""
        keeper = self._contender.lease
        if self._lease is None or self._lease[0] is not keeper:
            self._lease = keeper, Lease(keeper)
        return self._lease[1]

    async def acquire(self, timeout_seconds: float | None = None) -> Fence:
        """Wait for the lock. The default timeout is that of `client.lock`. With 0, acquire the lock only if it is free.

        The timeout limits how long other clients may hold the lock. If no node responds, the deadline of the client applies.
        Raises LockTimeout, LockLost, Closed, and Refused if other clients use the lock with another limit. After a long outage it
        raises Unavailable or OutcomeUnknown. After any error, nothing is held, and the call can be repeated.
        """
        return await self._contender.acquire(self._contender.new_scope(timeout_seconds))

    async def release(self) -> None:
        """Release the lock, if it is held. If the cluster does not respond in time, the client goes on in the background.

        Any thread or task can do that, except one whose `acquire` was just refused because another one uses this object.
        """
        await self._contender.release()

    async def holder(self) -> LockHolder | None:
        """Return who holds the lock, or None if it is free. Of several holders, return the first.

        Clients of etcd do not store who they are.
        """
        return await self._contender.holder()

    async def txn(
        self, then: Sequence[Operation], compare: Sequence[Comparison] = (), otherwise: Sequence[Operation] = ()
    ) -> TxnResult:
        """Execute a transaction only if the lock is still held. Raises LockLost if it is not; then nothing was done."""
        return await self._contender.txn(then, compare, otherwise)

    async def put(self, key: str | bytes, value: str | bytes) -> TxnResult:
        """Set a key only if the lock is still held. Raises LockLost if it is not."""
        return await self._contender.txn([Put(key, value)])

    async def __aenter__(self) -> Fence:
        return await self._contender.enter(self._contender.new_block())

    async def __aexit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        await self._contender.leave(has_failed=kind is not None)
