"""A barrier, at which a number of workers wait for each other (docs/use/workers.md).

Each step has a folder of keys. A waiting worker has the key `worker-NAME` there, whose revision is the time of its arrival. The
key `opened` holds the revision of the last arrival that may pass. Later arrivals count towards the next group.
"""

import asyncio
from contextlib import suppress

from hraft import AsyncioClient, Compacted, Compare, Delete, LeaseLost, Put

#: The key `opened` is only needed until the workers have read it.
_OPENED_TTL_SECONDS = 24 * 3600


async def wait_at_barrier(
    client: AsyncioClient,
    barrier: str,
    worker: str,
    workers_count: int,
    *,
    step: str | int,
    timeout_seconds: float,
    ttl_seconds: float = 15,
) -> None:
    """Wait until `workers_count` workers with different names wait at the same `step`, and then return in all of them.

    Raises TimeoutError after `timeout_seconds`, and the other workers then do not count this one. During an outage, that can take
    longer. Raises LeaseLost if this worker was unresponsive for `ttl_seconds`, or if another has arrived under the same name.
    """
    if workers_count < 1:
        raise ValueError(f"workers_count must be at least 1, and not {workers_count}")
    now = asyncio.get_running_loop().time
    deadline = now() + timeout_seconds
    # Workers that disagree about the step or their number must not let each other pass.
    folder = f"{barrier}/{step}/{workers_count}-workers/"
    opened_key, workers_prefix = f"{folder}opened", f"{folder}worker-"
    async with client.lease(ttl_seconds) as lease:
        # A worker that has crashed and restarted replaces its earlier key, so it does not count twice.
        own = await client.put(f"{workers_prefix}{worker}", "", lease=lease)
        while True:
            page = await client.get_many(folder)
            pairs = {pair.key.decode(): pair for pair in page}
            arrivals = sorted(pair.mod_revision for key, pair in pairs.items() if key.startswith(workers_prefix))
            if own.revision not in arrivals:
                raise LeaseLost(f"{worker!r} no longer counts at the barrier {barrier!r}")
            opened = pairs.get(opened_key)
            # A value above the key's own revision was imported from another cluster.
            last_passed = min(int(opened.value), opened.mod_revision) if opened else 0
            if own.revision <= last_passed:
                return
            waiting = [revision for revision in arrivals if revision > last_passed]
            # Opening the barrier and giving up both write `opened_key`, so only one of them can act on this page.
            is_unchanged = Compare(opened_key).mod_revision == (opened.mod_revision if opened else 0)
            if len(waiting) >= workers_count:
                await client.txn([is_unchanged], [_opening(opened_key, waiting[workers_count - 1])])
            elif now() < deadline:
                with suppress(Compacted):  # A restore ends all watches.
                    async with client.watch(opened_key, since=page.revision) as watch:
                        # Wake up now and then, to notice if our own lease has ended.
                        await watch.next_change(min(deadline - now(), ttl_seconds))
            elif await client.txn([is_unchanged], [_opening(opened_key, last_passed), Delete(own.key)]):
                raise TimeoutError(f"only {len(waiting)} of {workers_count} workers have reached the barrier {barrier!r}")


def _opening(opened_key: str, last_revision: int) -> Put:
    """Return the write that lets all arrivals up to a revision pass."""
    return Put(opened_key, str(last_revision), ttl_seconds=_OPENED_TTL_SECONDS)
