"""`Acquisition`: one attempt to get a lock, and the time for which it is then held."""

from __future__ import annotations

import os
import threading
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from math import inf
from typing import cast
from weakref import ref

from msgspec import Struct

from hraft.client.calls import ScopedCalls
from hraft.client.errors import ClientError, LeaseLost, LeaseNotFound, LockLost, LockTimeout
from hraft.client.recipes.lease_keeper import LeaseKeeper, grant_lease
from hraft.client.recipes.lock_queue import QueueEntry, first_holder, in_order
from hraft.client.results import GetDone, TxnDone, TxnResult
from hraft.client.routing.scope import ABANDONED, DROPPED, RELEASED, Scope
from hraft.client.transactions import Compare, Comparison, Fence, Get, Operation, Put, Txn
from hraft.lock_keys import LockHolder, read_holder, write_holder

#: After this time, a client that waits for a lock says who holds it.
_MOMENT_SECONDS = 1.0
#: A lock that is released within this time is not worth a write that says since when it was held.
_BRIEF_SECONDS = 0.1
#: A message looks for the holder among so many keys with the oldest leases, for so long.
_MESSAGE_KEYS_COUNT, _MESSAGE_SECONDS = 8, 2.0
#: How long a waiter that is interrupted tries to leave the queue, before that goes on in the background.
_INTERRUPTED_SECONDS = 0.5


class _ThreadLocks(threading.local):
    """The blocking locks that the present thread has acquired."""

    def __init__(self) -> None:
        #: The prefix of each lock, by its lease. The entry of a released lock lasts until its lease is freed.
        self._prefixes: dict[ref[LeaseKeeper], bytes] = {}

    def add(self, lease: LeaseKeeper, prefix: bytes) -> None:
        # The callback runs no Python code, in which an exception of a signal handler would be lost.
        self._prefixes[ref(lease, self._prefixes.pop)] = prefix

    def leases(self, prefix: bytes) -> list[ref[LeaseKeeper]]:
        return [lease for lease, each in self._prefixes.copy().items() if each == prefix]


_thread_locks = _ThreadLocks()


class Terms(Struct, frozen=True):
    """What is to be acquired."""

    #: For messages.
    name: str
    prefix: bytes
    ttl_seconds: int
    limit: int
    #: Describes this program in its key. Without that, the key has `value`.
    describe: Callable[[], LockHolder] | None
    value: bytes
    #: Called with a sentence if the lock is held by another client for more than a moment.
    tell: Callable[[str], object]


class Acquisition:
    """It shares its scope with its lease, so whatever ends one of them ends both."""

    def __init__(self, client: ScopedCalls, scope: Scope, terms: Terms) -> None:
        self._client = client
        self._terms = terms
        self.scope = scope
        self.process_id = os.getpid()
        #: None until the lease is granted, and until it is this client's turn.
        self.lease: LeaseKeeper | None = None
        self.fence: Fence | None = None
        self._may_wait_for_etcd = self._is_released = False

    @property
    def is_held(self) -> bool:
        return self.fence is not None and self.lease is not None and self.lease.is_held

    async def acquire(self) -> tuple[Fence, LeaseKeeper]:
        """Wait for the turn, until the timeout of the scope. After an error, nothing is held. See `Lock.acquire`."""
        try:
            return await self._acquire()
        except ClientError as error:
            explained = await self._explain(error)
            await self.release()
            if explained is error:
                raise
            raise explained from None
        except GeneratorExit:  # A coroutine that is garbage-collected cannot wait for the cluster.
            raise
        except BaseException:
            if self.lease is not None:
                await self.lease.revoke(_INTERRUPTED_SECONDS)
            raise

    async def _explain(self, error: ClientError) -> ClientError:
        """Return the error for the program. If the scope has ended, `error` is only a consequence of that."""
        name, cause = self._terms.name, self.scope.reason or error
        if isinstance(cause, LockTimeout):
            return LockTimeout(f"the lock {name} is held by {await self._holder(self.scope) or 'another client'}")
        if isinstance(cause, LeaseLost | LeaseNotFound) or cause in (RELEASED, ABANDONED, DROPPED):
            return LockLost(f"lost the position in the queue for the lock {name}: {cause}")
        self.scope.check()
        return error

    async def _acquire(self) -> tuple[Fence, LeaseKeeper]:
        terms, scope = self._terms, self.scope
        lease = self.lease = await grant_lease(self._client, terms.ttl_seconds, scope)
        lease.revoke_at_close(True)  # Its key would block the queue.
        value = terms.value if terms.describe is None else write_holder(terms.describe(), terms.limit)
        waiting = scope.child()
        limit = None if terms.describe is None else terms.limit
        lease.start_keepalive()
        entry = QueueEntry(self._client.within(waiting), terms.prefix, lease, value, limit)
        fence = await entry.join()
        self._may_wait_for_etcd = entry.etcd is not None
        if has_waited := entry.must_wait:
            if scope.driver.seconds() >= scope.timeout_at:
                raise LockTimeout
            scope.driver.start(partial(self._say_waiting, waiting, _thread_locks.leases(terms.prefix)))
            if scope.timeout_at < inf:
                waiting.timeout_at = inf  # Behind another client, the timeout means LockTimeout, also in an outage.
                scope.driver.start(partial(_time_out, waiting, scope.timeout_at))
        await entry.wait_for_turn(fence)
        waiting.end(RELEASED)
        lease.hand_over()
        scope.check()
        self.fence = fence
        if scope.driver.is_blocking:
            _thread_locks.add(lease, terms.prefix)
        if has_waited and terms.describe is not None:
            scope.driver.start(partial(self._say_since, fence, lease, terms.describe()))
        return fence, lease

    async def release(self) -> None:
        """End the wait, or give the lock back."""
        self._is_released = True
        if (lease := self.lease) is None:
            self.scope.end(ABANDONED)
            return
        # After a pause, the program can get here before the renewal notices the loss. That calls no callback, which might
        # acquire the lock again, or cancel the code after the release.
        is_late = self.fence is not None and self.scope.reason is None and lease.is_here and lease.remaining_seconds <= 0
        await lease.revoke()
        if is_late:
            self.scope.log.write("warning", "lost the lock %s before its release: its lease had run out", self._terms.name)

    async def confirm(self) -> bool:
        """Return False if the lock was lost. It may have been taken away since the last renewal."""
        if self.lease is None or self._is_released or (self.is_held and await self.lease.has_key()):
            return not isinstance(self.scope.reason, LeaseLost)
        self.lease.lose()
        return False

    async def txn(self, then: Sequence[Operation], compare: Sequence[Comparison], otherwise: Sequence[Operation]) -> TxnResult:
        """See `Lock.txn`."""
        fence, lease = self.fence, self.lease
        assert fence is not None and lease is not None
        is_held = _is_held(fence, lease)
        # The loss of the lock also selects `otherwise`. A nested transaction counts for the limits, so reads do without one.
        is_guarded = not all(isinstance(operation, Get) for operation in otherwise)
        guarded = [Txn(is_held, otherwise)] if is_guarded else otherwise
        try:
            # Not in the scope: the program must learn the outcome of its write, even if the lock is lost meanwhile.
            done = await self._client.txn([*is_held, *compare], then, [Get(fence.key), *guarded])
        except LeaseNotFound as error:
            if lease.is_held:  # Otherwise the error is about another lease, in `then`.
                raise
            raise LockLost(f"the lock {self._terms.name} was lost, and nothing was done: {error}") from error
        if done.succeeded:
            return done
        own = done.results[0] if done.results else None
        pair = own.pairs[0] if isinstance(own, GetDone) and own.pairs else None
        if pair is None or (pair.create_revision, pair.lease) != (fence.revision, lease.id):
            lease.lose()
            raise LockLost(f"the lock {self._terms.name} was lost, and nothing was done")
        results = done.results[1:]
        return TxnResult(False, done.revision, cast(TxnDone, results[0]).results if is_guarded else results)

    # --- for people ------------------------------------------------------------------------------

    async def _say_since(self, fence: Fence, lease: LeaseKeeper, holder: LockHolder) -> None:
        """Store since when the lock is held, after the client had to wait for it. Nothing depends on that."""
        await self.scope.pause(_BRIEF_SECONDS)
        if lease.is_held:
            with suppress(ClientError):
                put = Put(fence.key, write_holder(holder, self._terms.limit), lease.id)
                await self._client.txn(_is_held(fence, lease), [put])

    async def _say_waiting(self, waiting: Scope, own_leases: list[ref[LeaseKeeper]]) -> None:
        """Log who holds the lock. `own_leases` are those of earlier acquisitions by the waiting thread."""
        await waiting.pause(_MOMENT_SECONDS)
        holder = await self._holder(waiting) if waiting.reason is None else None
        if holder is None or waiting.reason is not None:
            return
        own_count = sum((lease := reference()) is not None and lease.is_held for reference in own_leases)
        # The thread may hold a lock with this name in another cluster, so the process is compared, too.
        if own_count >= self._terms.limit and holder.process_id == self.process_id:
            text = (
                "waiting for the lock %s, which this thread has already acquired: locks are not reentrant, so release "
                "the earlier acquisition, or use a `with` block"
            )
            self.scope.log.write("warning", text, self._terms.name)
        else:
            self._terms.tell(f"waiting for the lock {self._terms.name}, which is held by {holder}")

    async def _holder(self, scope: Scope) -> LockHolder | None:
        """Return who holds the lock, without reading a long queue. None if that is not found out soon."""
        calls = self._client.within(scope.child(within_seconds=_MESSAGE_SECONDS, refused_seconds=0))
        try:
            page = await calls.get_many(self._terms.prefix, limit=_MESSAGE_KEYS_COUNT)
            queue = in_order(page.pairs, self._terms.prefix)
            if self._may_wait_for_etcd:
                return await first_holder(calls, self._terms.prefix, queue)
        except ClientError:
            return None
        return read_holder(queue[0].value) if queue else None


async def _time_out(waiting: Scope, timeout_at: float) -> None:
    await waiting.pause(timeout_at - waiting.driver.seconds())
    waiting.end(LockTimeout())


def _is_held(fence: Fence, lease: LeaseKeeper) -> list[Comparison]:
    # A key that was overwritten keeps its create_revision, but is no longer attached to the lease.
    return [fence.holds, Compare(fence.key).lease == lease.id]
