"""`Lock`: a recipe on top of leases, with fencing tokens.

No lock over a network is safe by itself: its lease can expire while the owner is paused or disconnected, and then another
client has the lock. So every lock has a fence. The cluster rejects writes through a lock that was lost, and other systems can
compare `fence.revision`, which only increases.
"""

from __future__ import annotations

import getpass
import os
import socket
import sys
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from math import inf
from types import TracebackType
from typing import TypeVar, cast

from hraft import limits
from hraft.client.calls import Calls
from hraft.client.errors import LockLost
from hraft.client.recipes.acquisition import Acquisition, Terms
from hraft.client.recipes.claims import Claims, User
from hraft.client.recipes.leases import Lease
from hraft.client.recipes.lock_queue import first_holder, queue_prefix, read_queue
from hraft.client.results import TxnResult
from hraft.client.routing.scope import ABANDONED, Scope
from hraft.client.transactions import Comparison, Fence, Operation, Put, Ttl, to_bytes, to_integer, to_seconds, to_text
from hraft.lock_keys import LockHolder
from hraft.operating_system.files import user_id

# `getuser` would import it during the first `acquire`. Python can ignore the exception of a signal handler in an import.
with suppress(ImportError):  # Windows has none.
    import pwd  # noqa: F401

T = TypeVar("T")


def this_program(description: str = "", program: str = "", now: Callable[[], float] = time.time) -> LockHolder:
    """Return what other clients learn about this program: its name, but not its arguments, which may contain secrets."""
    path = program or (sys.argv or [""])[0]
    if os.path.basename(path) == "__main__.py":  # python -m PACKAGE
        path = os.path.dirname(path)
    name = os.path.basename(path)
    try:
        user = getpass.getuser()
    except (KeyError, OSError, ImportError):  # In a container, the user may have no name.
        user = str(user_id())
    is_script = name not in ("", "-", "-c", "-m")
    return LockHolder(socket.gethostname(), user, name if is_script else "python", os.getpid(), now(), description)


class Lock:
    """A distributed lock. `async with client.lock("name") as fence:` acquires and releases it.

    Each task or thread needs its own Lock: call `client.lock` again with the same name.

    A second user of one object gets RuntimeError while the first holds the lock or is in its block, and a `release` in its
    `finally` does nothing. Only blocks are fully protected against such sharing: after a plain `acquire` and a loss, the object
    belongs to the next user that acquires it. And a second user that catches the error must not call `release` later, when
    another one may hold the lock.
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
        self._tell: Callable[[str], object] = partial(client._scope.log.write, "info", "%s")
        self._prefix = queue_prefix(self._name, kind)
        #: The latest one, until it is released.
        self._acquisition: Acquisition | None = None
        #: One acquisition and one block at a time. A block lasts even if its lock is lost, so nobody lends it another fence.
        self._acquisitions, self._blocks = Claims(), Claims()

    @property
    def _display_name(self) -> str:
        """The name for messages."""
        return repr(self._name.decode("utf-8", "backslashreplace"))

    @property
    def is_held(self) -> bool:
        """Whether the lock is held, as far as the client knows. Only `txn` and `put` are certain."""
        return (acquisition := self._acquisition) is not None and acquisition.is_held

    @property
    def _held(self) -> Acquisition:
        if (acquisition := self._acquisition) is None or not acquisition.is_held:
            raise LockLost(f"the lock {self._display_name} is not held")
        return acquisition

    @property
    def fence(self) -> Fence:
        """The fencing token. Raises LockLost if the lock is not held."""
        return cast(Fence, self._held.fence)

    @property
    def lease(self) -> Lease:
        """The lease of the lock. Raises LockLost if there is none."""
        if (acquisition := self._acquisition) is None or acquisition.lease is None:
            raise LockLost(f"the lock {self._display_name} is not held")
        return acquisition.lease

    def on_lost(self, callback: Callable[[], object]) -> None:
        """Call `callback` if the lock is lost, which means that its lease has expired or its key was deleted.

        Before `acquire`, this applies to each later acquisition; after it, to the present one. See `Lease.on_lost`.

        If an operator breaks the lock, the holder notices within a third of `ttl_seconds`.

        The callback is for work that still runs. It is not called if `release` comes before the client has noticed the loss, as
        can happen after a pause of the process. To learn whether the lock has lasted, use a `with` block, and pass
        `raise_if_lost` to `client.lock`. The end of such a block looks for a loss, and then calls the callback, too.
        """
        if (acquisition := self._acquisition) is None or acquisition.lease is None or acquisition.scope.reason is ABANDONED:
            self._callbacks.append(callback)
        else:
            acquisition.lease.on_lost(callback)

    async def holder(self) -> LockHolder | None:
        """Return who holds the lock, or None if it is free. Of several holders, return the first.

        Clients of etcd and of hraft 0.1 have not stored who they are.
        """
        queue, _ = await read_queue(self._client, self._prefix)
        return await first_holder(self._client, self._prefix, queue)

    async def txn(
        self, then: Sequence[Operation], compare: Sequence[Comparison] = (), otherwise: Sequence[Operation] = ()
    ) -> TxnResult:
        """Execute a transaction only if the lock is still held. Raises LockLost if it is not; then nothing was done."""
        return await self._held.txn(then, compare, otherwise)

    async def put(self, key: str | bytes, value: str | bytes) -> TxnResult:
        """Set a key only if the lock is still held. Raises LockLost if it is not."""
        return await self.txn([Put(key, value)])

    # --- acquiring and releasing -----------------------------------------------------------------

    async def acquire(self, timeout_seconds: float | None = None) -> Fence:
        """Wait for the lock. The default timeout is that of `client.lock`. With 0, acquire the lock only if it is free.

        The timeout limits how long other clients may hold the lock. If no node responds, the deadline of the client applies.
        Raises LockTimeout, LockLost, Closed, and Refused if other clients use the lock with another limit. After a long outage it
        raises Unavailable or OutcomeUnknown. After any error, nothing is held, and the call can be repeated.
        """
        return await self._acquire(self._new_scope(timeout_seconds))

    def _new_scope(self, timeout_seconds: float | None = None) -> Scope:
        """Return the scope for an acquisition or a block. Within a block, it ends with that."""
        block, in_block = self._blocks.first
        scope = (block if block and User.present().works_for(in_block) else self._client._scope).child()
        seconds = self._timeout_seconds if timeout_seconds is None else timeout_seconds
        scope.timeout_at = inf if seconds is None else scope.driver.seconds() + seconds
        return scope

    async def _acquire(self, scope: Scope, value: bytes | None = None) -> Fence:
        terms = Terms(
            self._display_name, self._prefix, self._ttl_seconds, self._limit, self._describe, value or self._value, self._tell
        )
        acquisition = Acquisition(self._client, scope, terms)
        try:
            await self._claim(acquisition)
            fence, lease = await acquisition.acquire()
            if scope.driver.is_blocking:  # A callback may acquire the lock again for its block.
                lease.on_lost(User.present().delegate)
            lost = "lost the lock %s: its lease has ended, or its key was deleted"
            lease.on_lost(partial(scope.log.write, "warning", lost, terms.name))
            for callback in tuple(self._callbacks):
                lease.on_lost(callback)
            return fence
        except BaseException:
            self._forget(acquisition)
            scope.end(ABANDONED)
            raise

    async def _claim(self, acquisition: Acquisition) -> None:
        """Make this the present acquisition. Raises RuntimeError if the object is in use."""
        user, (_, in_block), earlier = User.present(), self._blocks.first, self._acquisition
        if in_block is None or user.works_for(in_block):
            if earlier is not None and earlier.fence is not None and not earlier.is_held:
                await earlier.release()
            if self._acquisitions.take(acquisition.scope, user):
                self._acquisition = acquisition
                return
        user.refused_for = self._claimed[0]
        raise self._in_use()

    @property
    def _claimed(self) -> tuple[Scope | None, User | None]:
        block = self._blocks.first
        return self._acquisitions.first if block[0] is None else block

    def _has_refused(self, user: User) -> bool:
        """Return whether a release comes from a user that has not got this object. The next holder may have it by then."""
        scope, holder = self._claimed
        if scope is None or holder is user:
            return False
        if user.refused_for is scope:
            user.refused_for = None
            return True
        return getattr(sys.exc_info()[1], "refusing_lock_id", None) == id(self)

    def _in_use(self) -> RuntimeError:
        acquisition, name = self._acquisition, self._display_name
        is_awaited = acquisition is not None and acquisition.fence is None
        problem = f"another call already waits for the lock {name}" if is_awaited else f"the lock {name} is already held"
        error = RuntimeError(f"{problem} with this object: create one with client.lock() for each task or thread")
        vars(error)["refusing_lock_id"] = id(self)
        return error

    async def release(self) -> None:
        """Release the lock, if it is held. If the cluster does not respond in time, the client goes on in the background.

        Any thread or task can do that, except one whose `acquire` was just refused because another one uses this object.
        """
        if self._has_refused(User.present()):
            text = "the lock %s is not released, because another task or thread uses its object"
            self._client._scope.log.write("warning", text, self._display_name)
        else:
            await self._release()

    async def _release(self) -> None:
        if (acquisition := self._acquisition) is not None:
            try:
                await acquisition.release()
            finally:
                if acquisition.scope.reason is not None:  # Otherwise this was interrupted, and the program may repeat it.
                    self._forget(acquisition)

    def _forget(self, acquisition: Acquisition) -> None:
        if self._acquisition is acquisition:
            self._acquisition = None

    # --- blocks ----------------------------------------------------------------------------------

    async def __aenter__(self) -> Fence:
        return await self._enter(self._new_block())

    async def __aexit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        await self._leave(has_failed=kind is not None)

    def _new_block(self) -> Scope:
        block, in_block = self._blocks.first
        if block is not None and self._acquisition is None and in_block is User.present():
            block.end(ABANDONED)  # The program has called `release` in place of `__exit__`.
        return self._new_scope()

    async def _enter(self, block: Scope) -> Fence:
        return await self._begin_block(block, lambda: self._acquire(block.child()))

    async def _begin_block(self, block: Scope, begin: Callable[[], Awaitable[T]]) -> T:
        """Begin a block, and return the result of `begin`. Raises RuntimeError if the object is in use."""
        try:
            if not self._blocks.take(block, User.present()):
                raise self._in_use()
            return await begin()
        except BaseException:
            block.end(ABANDONED)
            raise

    async def _leave(self, has_failed: bool) -> None:
        """End a block. Raises LockLost if that was requested, and does not hide another exception."""
        (block, _), acquisition = self._blocks.first, self._acquisition
        try:
            is_checked = self._raises_if_lost and not has_failed
            if is_checked and acquisition is not None and not await acquisition.confirm():
                raise LockLost(f"the lock {self._display_name} was lost before the end of its block")
        finally:
            try:
                await self._release()
            finally:
                if block is not None:
                    block.end(ABANDONED)
