"""`Lock`: a recipe on top of leases, with fencing tokens.

No lock over a network is safe by itself: its lease can expire while the owner is paused or disconnected, and then another
client has the lock. So every lock has a fence. The cluster rejects writes through a lock that was lost, and other systems can
compare `fence.revision`, which only increases.
"""

from __future__ import annotations

import os
import socket
import sys
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from types import TracebackType
from typing import cast

from hraft import limits
from hraft.client.calls import Calls
from hraft.client.drivers.interface import Latch
from hraft.client.errors import ClientError, LeaseLost, LeaseNotFound, LockLost, LockTimeout
from hraft.client.recipes.leases import Lease, grant_lease
from hraft.client.recipes.lock_queue import QueueEntry, in_order, queue_prefix, read_queue
from hraft.client.results import GetDone, TxnDone, TxnResult
from hraft.client.transactions import (
    Compare,
    Comparison,
    Fence,
    Get,
    Operation,
    Put,
    Ttl,
    Txn,
    to_bytes,
    to_integer,
    to_seconds,
    to_text,
)
from hraft.client.watch import DeadlineReached
from hraft.lock_keys import LockHolder, read_holder, write_holder

#: After this time, a client that waits for a lock says who holds it.
_MOMENT_SECONDS = 1.0
#: A lock that is released within this time is not worth a write that says since when it was held.
_BRIEF_SECONDS = 0.1
#: A message looks for the holder among so many keys with the oldest leases.
_MESSAGE_KEYS_COUNT = 8


def this_program(description: str = "", program: str = "", now: Callable[[], float] = time.time) -> LockHolder:
    """Return what other clients learn about this program: its name, but not its arguments, which may contain secrets."""
    path = program or (sys.argv or [""])[0]
    if os.path.basename(path) == "__main__.py":  # python -m PACKAGE
        path = os.path.dirname(path)
    name = os.path.basename(path)
    try:
        from getpass import getuser

        user = getuser()
    except (KeyError, OSError, ImportError):  # In a container, the user may have no name.
        user = str(os.getuid())
    is_script = name not in ("", "-", "-c", "-m")
    return LockHolder(socket.gethostname(), user, name if is_script else "python", os.getpid(), now(), description)


class Lock:
    """A distributed lock. `async with client.lock("name") as fence:` acquires and releases it.

    Each task or thread needs its own Lock: call `client.lock` again with the same name.
    """

    def __init__(
        self,
        client: Calls,
        name: str | bytes,
        ttl_seconds: Ttl,
        value: str | bytes = b"",
        kind: str = "lock",
        description: str = "",
        *,
        limit: int = 1,
        timeout_seconds: float | None = None,
        raise_if_lost: bool = False,
    ) -> None:
        """`value` and `kind` are for recipes that are built on a lock: the value of its key, and a part of its name."""
        self._client = client
        self._name = to_bytes(name, "the name of a lock")
        self._ttl_seconds = to_seconds(ttl_seconds)
        self._value = to_bytes(value, "a value")
        #: Describes this program, unless the value is that of a recipe.
        describe = client._this_program or this_program
        self._describe = partial(describe, to_text(description, "description")) if not value and kind == "lock" else None
        self._limit = to_integer(limit, "limit")
        if not 1 <= self._limit <= limits.LOCK_HOLDERS_COUNT:
            raise ValueError(f"limit must be between 1 and {limits.LOCK_HOLDERS_COUNT}, and not {limit}")
        if self._limit > 1 and self._describe is None:
            raise ValueError("a lock with a value or a kind of its own cannot have a limit")
        if not isinstance(timeout_seconds, int | float | None):
            raise TypeError(f"timeout_seconds must be a number or None, and not {timeout_seconds!r:.80}")
        if timeout_seconds is not None and not timeout_seconds >= 0:
            raise ValueError(f"timeout_seconds must be 0 or more, and not {timeout_seconds}; None waits without limit")
        self._timeout_seconds = timeout_seconds
        self._raises_if_lost = raise_if_lost
        #: The callbacks of `on_lost` for each later acquisition.
        self._callbacks: list[Callable[[], object]] = []
        #: Called with a sentence if the lock is held by another client for more than a moment.
        self._tell: Callable[[str], object] = partial(client._caller.log.write, "info", "%s")
        self._prefix = queue_prefix(self._name, kind)
        self._entry: QueueEntry | None = None
        self._fence: Fence | None = None
        #: Held during `acquire`. Two calls at once would lose one of the leases, and renew it forever.
        self._acquiring = threading.Lock()

    @property
    def _display_name(self) -> str:
        """The name for messages."""
        return repr(self._name.decode("utf-8", "backslashreplace"))

    @property
    def is_held(self) -> bool:
        """Whether the lock is held, as far as the client knows. Only `txn` and `put` are certain."""
        return self._fence is not None and self._entry is not None and self._entry.lease.is_held

    @property
    def fence(self) -> Fence:
        """The fencing token. Raises LockLost if the lock is not held."""
        if self._fence is None or not self.is_held:
            raise LockLost(f"the lock {self._display_name} is not held")
        return self._fence

    @property
    def lease(self) -> Lease:
        """The lease of the lock. Raises LockLost if there is none."""
        if self._entry is None:
            raise LockLost(f"the lock {self._display_name} is not held")
        return self._entry.lease

    def on_lost(self, callback: Callable[[], object]) -> None:
        """Call `callback` if the lock is lost, which means that its lease has expired or its key was deleted.

        Before `acquire`, this applies to each later acquisition; after it, to the present one. See `Lease.on_lost`.
        """
        if self._entry is None:
            self._callbacks.append(callback)
        else:
            self._entry.lease.on_lost(callback)

    async def acquire(self, timeout_seconds: float | None = None) -> Fence:
        """Wait for the lock. The default timeout is that of `client.lock`. With 0, acquire the lock only if it is free.

        The timeout limits how long other clients may hold the lock. If no node responds, the deadline of the client applies.
        Raises LockTimeout, LockLost, Unavailable, and Refused if other clients use the lock with another limit.
        """
        way_out = "create one with client.lock() for each task or thread"
        if not self._acquiring.acquire(blocking=False):
            raise RuntimeError(f"another call already waits for the lock {self._display_name} with this object: {way_out}")
        try:
            if self.is_held:
                raise RuntimeError(f"the lock {self._display_name} is already held with this object: {way_out}")
            return await self._acquire(self._timeout_seconds if timeout_seconds is None else timeout_seconds)
        finally:
            self._acquiring.release()

    async def _acquire(self, timeout_seconds: float | None) -> Fence:
        await self.release()  # The lease may have been lost.
        driver = self._client._caller.driver
        deadline = None if timeout_seconds is None else driver.seconds() + timeout_seconds
        lease = await grant_lease(self._client, self._ttl_seconds)
        try:
            value = self._value if self._describe is None else write_holder(self._describe(), self._limit)
            limit = None if self._describe is None else self._limit
            entry = self._entry = QueueEntry(self._client, self._prefix, lease.start_keepalive(), value, limit)
            fence = await entry.join()
            has_waited, waited = entry.must_wait, driver.latch()
            try:
                if has_waited and timeout_seconds != 0:
                    driver.start(partial(self._say_waiting, waited))
                await entry.wait_for_turn(fence, deadline)
            finally:
                waited.set()
        except DeadlineReached as error:
            holder = await self._holder_or_none()
            await self.release()
            raise LockTimeout(f"the lock {self._display_name} is held by {holder or 'another client'}") from error
        except (LeaseLost, LeaseNotFound) as error:
            await self.release()
            raise LockLost(f"lost the position in the queue for the lock {self._display_name}: {error}") from error
        except GeneratorExit:
            lease._release()  # A coroutine that is garbage-collected cannot wait for the cluster.
            raise
        except BaseException:
            await self.release()
            await lease.revoke()  # If a signal handler has raised this before there was an entry.
            raise
        self._fence = fence
        if has_waited and self._describe is not None:
            driver.start(partial(self._say_since, fence, lease, self._describe()))
        lost = "lost the lock %s: its lease has ended, or its key was deleted"
        lease.on_lost(lambda: self._client._caller.log.write("warning", lost, self._display_name))
        for callback in tuple(self._callbacks):
            lease.on_lost(callback)
        return fence

    async def _say_since(self, fence: Fence, lease: Lease, holder: LockHolder) -> None:
        """Store since when the lock is held, after the client had to wait for it. Nothing depends on that."""
        await lease._ended.wait(_BRIEF_SECONDS)
        if lease.is_held:
            with suppress(ClientError):
                is_held = [fence.holds, Compare(fence.key).lease == lease.id]
                await self._client.txn(is_held, [Put(fence.key, write_holder(holder, self._limit), lease.id)])

    async def _say_waiting(self, waited: Latch) -> None:
        await waited.wait(_MOMENT_SECONDS)
        holder = None if waited.is_set() else await self._holder_or_none()
        if holder is not None and not waited.is_set():
            self._tell(f"waiting for the lock {self._display_name}, which is held by {holder}")

    async def holder(self) -> LockHolder | None:
        """Return who holds the lock, or None if it is free. Of several holders, return the first.

        Clients of hraft 0.1 have not stored who they are.
        """
        queue, _ = await read_queue(self._client, self._prefix)
        return read_holder(queue[0].value) if queue else None

    async def _holder_or_none(self) -> LockHolder | None:
        """Return who holds the lock, for a message, without reading a long queue. None if that is unknown."""
        try:
            page = await self._client.get_many(self._prefix, limit=_MESSAGE_KEYS_COUNT)
        except ClientError:
            return None
        queue = in_order(page.pairs, self._prefix)
        return read_holder(queue[0].value) if queue else None

    async def release(self) -> None:
        """Release the lock, if it is held. If the cluster does not respond in time, the client goes on in the background."""
        entry, self._entry, self._fence = self._entry, None, None
        if entry is not None:
            entry.close()
            await entry.lease.revoke()

    async def txn(
        self, then: Sequence[Operation], compare: Sequence[Comparison] = (), otherwise: Sequence[Operation] = ()
    ) -> TxnResult:
        """Execute a transaction only if the lock is still held. Raises LockLost if it is not; then nothing was done."""
        fence, lease = self.fence, self.lease
        # A key that was overwritten keeps its create_revision, but is no longer attached to the lease.
        is_held = [fence.holds, Compare(fence.key).lease == lease.id]
        # The loss of the lock also selects `otherwise`. A nested transaction counts for the limits, so reads do without one.
        is_guarded = not all(isinstance(operation, Get) for operation in otherwise)
        guarded = [Txn(is_held, otherwise)] if is_guarded else otherwise
        try:
            done = await self._client.txn([*is_held, *compare], then, [Get(fence.key), *guarded])
        except LeaseNotFound as error:
            if lease.is_held:  # Otherwise the error is about another lease, in `then`.
                raise
            raise LockLost(f"the lock {self._display_name} was lost, and nothing was done: {error}") from error
        if done.succeeded:
            return done
        own = done.results[0] if done.results else None
        pair = own.pairs[0] if isinstance(own, GetDone) and own.pairs else None
        if pair is None or (pair.create_revision, pair.lease) != (fence.revision, lease.id):
            lease._release(is_lost=True)
            raise LockLost(f"the lock {self._display_name} was lost, and nothing was done")
        results = done.results[1:]
        return TxnResult(False, done.revision, cast(TxnDone, results[0]).results if is_guarded else results)

    async def put(self, key: str | bytes, value: str | bytes) -> TxnResult:
        """Set a key only if the lock is still held. Raises LockLost if it is not."""
        return await self.txn([Put(key, value)])

    async def __aenter__(self) -> Fence:
        return await self.acquire()

    async def __aexit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        await self._leave(has_failed=kind is not None)

    async def _leave(self, has_failed: bool) -> None:
        """End a block. Raises LockLost if that was requested, and does not hide another exception."""
        entry = self._entry
        is_checked = self._raises_if_lost and not has_failed
        try:
            # The lock may have been taken away since the last renewal.
            if is_checked and entry is not None and not (entry.lease.is_held and await entry.lease._has_key(entry.key)):
                entry.lease._release(is_lost=True)
                raise LockLost(f"the lock {self._display_name} was lost before the end of its block")
        finally:
            await self.release()
