"""A queue of tasks, each of which is committed exactly once, even if workers crash or freeze (docs/use/workers.md).

A task is the key `QUEUE/tasks/ID`. A worker claims it with the lock `QUEUE/claims/ID`, and commits it by deleting the key.
"""

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress

from hraft import AsyncioClient, Compacted, Compare, Delete, Increment, LockLost, LockTimeout, OutcomeUnknown, Put, Unavailable

#: Receives the id and the payload of a task, and returns the writes that store its result.
type Work = Callable[[str, bytes], Awaitable[Sequence[Put | Increment | Delete]]]


async def submit(client: AsyncioClient, queue: str, payload: str | bytes) -> str:
    """Add a task at the end of the queue, and return its id."""
    number = await client.increment(f"{queue}/last-id")
    task_id = f"{number:012}"  # With leading zeros, the order of the keys is that of the numbers.
    await client.put(f"{queue}/tasks/{task_id}", payload)
    return task_id


async def serve(
    client: AsyncioClient, queue: str, work: Work, *, ttl_seconds: float = 15, idle_seconds: float | None = None
) -> None:
    """Work on the oldest unclaimed task, again and again. Return when the queue has been empty for `idle_seconds`.

    If `work` raises an exception, its task stays in the queue, and this function raises the exception too.
    """
    while True:
        try:
            task_id, revision = await _oldest_unclaimed(client, queue)
            if task_id is None:
                async with client.watch(prefix=f"{queue}/", since=revision) as watch:
                    change = await watch.next_change(idle_seconds)
                if change is None and not await client.count(f"{queue}/tasks/"):
                    return
                continue
        except Compacted, Unavailable:
            continue  # An outage, or a restore: read the queue again.
        await _attempt(client, queue, task_id, work, ttl_seconds)


async def _oldest_unclaimed(client: AsyncioClient, queue: str) -> tuple[str | None, int]:
    """Return the id of the oldest task without a claim, or None. Also return the revision of the first read."""
    claims_prefix, tasks_prefix = f"{queue}/claims/", f"{queue}/tasks/"
    claims = await client.get_many(claims_prefix, keys_only=True)
    claimed = {pair.key.decode().removeprefix(claims_prefix).partition("/")[0] for pair in claims}
    tasks = await client.get_many(tasks_prefix, limit=len(claimed) + 1, keys_only=True)
    task_ids = (pair.key.decode().removeprefix(tasks_prefix) for pair in tasks)
    return next((task_id for task_id in task_ids if task_id not in claimed), None), claims.revision


async def _attempt(client: AsyncioClient, queue: str, task_id: str, work: Work, ttl_seconds: float) -> None:
    """Claim a task, do its work, and commit it. If another worker is faster, or the claim is lost, leave the task."""
    key = f"{queue}/tasks/{task_id}"
    claim = client.lock(f"{queue}/claims/{task_id}", ttl_seconds=ttl_seconds, timeout_seconds=0, raise_if_lost=False)
    try:
        try:
            await claim.acquire()
            task = await client.get(key)
        except LockLost, LockTimeout, OutcomeUnknown, Unavailable:
            return
        if task is None:  # Another worker has committed it just before our claim.
            return
        writes = await work(task_id, task.value)
        # The task may have been deleted in the meantime, or replaced by another one with the same id after a restore.
        is_same_task = Compare(key).mod_revision == task.mod_revision
        # The cluster only accepts this transaction while the claim is held. If it fails, the task is still there for a retry.
        with suppress(LockLost, OutcomeUnknown, Unavailable):
            await claim.txn([Delete(key), *writes], compare=[is_same_task])
    finally:
        await claim.release()
