"""The kinds of calls that each client makes, alone and in a crowd. Each one checks its own results.

To add one, write a function that takes a `Worker`, and add it to `CALLS`. It must allow for any delay between two steps, and
for the late execution of an attempt that has failed.
"""

import time
from collections.abc import Awaitable, Callable
from contextlib import aclosing, suppress
from dataclasses import dataclass
from random import Random

from benchmarks.endurance.checks import Holder, Violation
from benchmarks.endurance.driver import TTL_SECONDS, Failed, Held, LeaseGone, Record
from benchmarks.endurance.workload import Workload

_LOCKS_COUNT = 4
_HOLDERS_COUNT = 3


@dataclass(frozen=True)
class Worker:
    """One task of a client. `name` is also that of its key, and `stage` is the same for all that run at the same time."""

    load: Workload
    name: str
    stage: int
    value_bytes: int
    random: Random

    @property
    def key(self) -> str:
        return self.load.prefix + self.name


async def write_and_read(worker: Worker) -> None:
    """A read returns the acknowledged write, or a later one."""
    load = worker.load
    await load.write(worker.name, worker.value_bytes)
    load.writes.check_read(worker.key, await load.until_done("a get", lambda: load.driver.get(worker.key)))


async def cancel(worker: Worker) -> None:
    """A call that is cancelled at any moment does not harm the next one."""
    load, after_seconds = worker.load, worker.random.choice((0.0, 0.0005, 0.002, 0.02))
    value = load.new_value(worker.value_bytes)
    await load.until_done("a cancelled put", lambda: load.driver.put_and_cancel(worker.key, value, after_seconds))
    await load.write(worker.name, worker.value_bytes)


async def watch(worker: Worker) -> None:
    """A new watch begins exactly after its revision."""
    load = worker.load
    revision = await load.write(worker.name, worker.value_bytes)

    async def first_event() -> Record:
        async with aclosing(load.driver.watch(worker.key, revision - 1)) as records:
            return await anext(records)

    record = await load.until_done("a new watch", first_event)
    if record.revision != revision:
        raise Violation(f"missing event: a watch of {worker.key} began with revision {record.revision} instead of {revision}")
    load.writes.check_read(worker.key, record)


async def lease(worker: Worker) -> None:
    """A key lives as long as its lease, which never ends early."""
    load, driver = worker.load, worker.load.driver
    key, value, began_seconds = f"leased/{worker.key}", load.new_value(1), time.monotonic()
    number = await load.until_done("a grant", driver.grant)
    found = None
    with suppress(LeaseGone):
        await load.until_done("a put with a lease", lambda: driver.put(key, value, number))
        await load.until_done("a renewal", lambda: driver.renew(number))
        found = await load.until_done("a get", lambda: driver.get(key))
    if (found is None or found.value != value) and time.monotonic() < began_seconds + TTL_SECONDS:
        raise Violation(f"missing write: the lease {number} or its key {key} was gone before its time")
    with suppress(LeaseGone):
        await load.until_done("a revocation", lambda: driver.revoke(number))
    if await load.until_done("a get", lambda: driver.get(key)) is not None:
        raise Violation(f"missing write: {key} exists after its lease {number} was revoked")


async def lock(worker: Worker) -> None:
    """A lock has one holder. Each stage has new locks, since a failure can leave one held until its lease expires."""
    load = worker.load
    name = f"locks/{load.driver.lock_recipe}/{worker.stage}/{worker.random.randrange(_LOCKS_COUNT)}"

    async def acquire() -> tuple[float, Held | None]:
        return time.monotonic(), await load.driver.lock(name)

    with suppress(LeaseGone):
        began_seconds, held = await load.until_done("a lock", acquire)
        if held is not None:
            with load.locks.held(name, Holder(worker.key, held.fence, began_seconds + TTL_SECONDS), time.monotonic()):
                await load.write(worker.name, worker.value_bytes)
            await load.until_done("a release", held.release)


async def semaphore(worker: Worker) -> None:
    """A lock with a limit has no more holders than that, and each has its own fence."""
    load, name = worker.load, f"semaphores/{worker.stage}"

    async def acquire() -> tuple[float, Held | None]:
        return time.monotonic(), await load.driver.semaphore(name, _HOLDERS_COUNT)

    began_seconds, held = await load.until_done("a semaphore", acquire)
    if held is not None:
        with load.locks.shared(
            name, _HOLDERS_COUNT, Holder(worker.key, held.fence, began_seconds + TTL_SECONDS), time.monotonic()
        ):
            await load.write(worker.name, worker.value_bytes)
        await load.until_done("a release", held.release)


async def once(worker: Worker) -> None:
    """A period is done once, and a worker that is late repeats none."""
    load, job = worker.load, f"jobs/{worker.stage}"
    latest = load.locks.latest_period(job)
    period = max(1, latest + worker.random.choice((-1, 0, 1, 1)))
    held = await load.until_done("a job", lambda: load.driver.once(job, period))
    if held is not None:
        if period <= latest:
            raise Violation(f"repeated job: the period {period} of {job} began after {latest} was done")
        await load.write(worker.name, worker.value_bytes)
        with suppress(Failed):  # Then it may run again.
            await held.release()
            load.locks.period_done(job, period)


async def count(worker: Worker) -> None:
    """An increment is above all that were acknowledged before it, and no attempt counts twice."""
    load, before = worker.load, worker.load.highest_sum

    async def attempt() -> int | None:
        load.increments_count += 1
        return await load.driver.increment(f"counters/{load.driver.name}")

    total = await load.until_done("an increment", attempt)
    if total is not None:
        if not before < total <= load.increments_count:
            raise Violation(f"wrong count: {load.increments_count} increments have returned {before}, and then {total}")
        load.highest_sum = max(total, load.highest_sum)


async def expire(worker: Worker) -> None:
    """A key with a time to live loses its time no faster than the time passes."""
    load, key, began_seconds = worker.load, f"expiring/{worker.key}", time.monotonic()
    remaining_seconds = await load.until_done("a put with a ttl", lambda: load.driver.put_with_ttl(key))
    if remaining_seconds is not None and remaining_seconds < TTL_SECONDS - (time.monotonic() - began_seconds) - 0.01:
        raise Violation(f"missing write: {key} has only {remaining_seconds} s of {TTL_SECONDS} s left")


CALLS: tuple[Callable[[Worker], Awaitable[None]], ...] = (
    *(write_and_read, cancel, watch, lease),
    *(lock, semaphore, once, count, expire),
)
