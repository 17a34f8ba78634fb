"""A pool of named slots, such as GPUs or licences, each of which has one user at a time (docs/use/workers.md)."""

import asyncio
from collections.abc import Callable, Coroutine, Sequence
from contextlib import suppress
from typing import Any

from hraft import AsyncioClient, Compacted, Compare, Lock, LockLost, Put


async def run_in_slot[T](
    client: AsyncioClient,
    pool: str,
    slots: Sequence[str],
    work: Callable[[str], Coroutine[Any, Any, T]],
    *,
    ttl_seconds: float = 15,
    timeout_seconds: float | None = None,
) -> T:
    """Wait for a free slot, and return the result of `work(slot)`. All users of a pool must pass the same `slots`.

    Raises LockTimeout if all slots stay busy for `timeout_seconds`. If the slot is lost, cancels `work` and raises LockLost.
    """
    if isinstance(slots, str) or len(set(slots)) < len(slots):
        raise ValueError(f"slots must be a list of different names, and not {slots!r}")
    # The semaphore admits as many users as there are slots, in the order in which they have asked.
    lock = client.lock(pool, limit=len(slots), ttl_seconds=ttl_seconds, timeout_seconds=timeout_seconds, raise_if_lost=True)
    async with lock as hold:
        slot = await _claim_slot(client, lock, f"{pool}/slot-", slots)
        working = asyncio.create_task(work(slot))
        hold.on_lost(working.cancel)
        try:
            return await working
        except asyncio.CancelledError:
            caller = asyncio.current_task()
            if hold.is_held or (caller is not None and caller.cancelling()):
                raise
            raise LockLost(f"lost the slot {slot!r} of the pool {pool!r}") from None


async def in_thread[*Arguments, T](function: Callable[[*Arguments], T], *arguments: *Arguments) -> T:
    """Call a blocking function in a thread. If the caller is cancelled, still wait until the function has returned.

    With `asyncio.to_thread`, Ctrl-C or a timeout would release the slot while the thread is still using it.
    """
    running = asyncio.get_running_loop().run_in_executor(None, function, *arguments)
    try:
        return await asyncio.shield(running)
    finally:
        while not running.done():
            with suppress(asyncio.CancelledError):
                await asyncio.wait([running])


async def _claim_slot(client: AsyncioClient, lock: Lock, prefix: str, slots: Sequence[str]) -> str:
    """Mark a free slot with a key, and return the slot. The key has the lock's lease, so the two always end together."""
    while True:
        page = await client.get_many(prefix)
        taken = {pair.key.decode() for pair in page}
        for slot in slots:
            key = f"{prefix}{slot}"
            if key not in taken and await lock.txn([Put(key, "", lease=lock.lease)], compare=[Compare(key).version == 0]):
                return slot
        # Other users were faster, so a slot that looked taken has become free, or is about to.
        with suppress(Compacted):  # A restore ends all watches.
            async with client.watch(prefix=prefix, since=page.revision) as watch:
                await watch.next_change()
