"""examples/pool.py in the simulator. The oracle records the work in each slot, and never looks at a lock."""

import asyncio
from contextlib import closing, suppress
from threading import Event

import pytest

from examples.pool import in_thread, run_in_slot
from hraft import LockLost, LockTimeout, OutcomeUnknown, Unavailable
from tests.examples.simulated_workers import SEED_GROUPS, TTL_SECONDS, Workers
from tests.support.client_runners import in_asyncio
from tests.support.processes import PATIENCE_SECONDS

SLOTS = ["gpu0", "gpu1"]
NAMES = ["a", "b", "c", "d"]


def absent_seconds(workers, process):
    """Return for how much of the last time to live the process could not renew a lease."""
    since = workers.now - TTL_SECONDS
    return sum(max(0, min(end, workers.now) - max(start, since)) for start, end in (*process.absences, *workers.outages))


def check_seed(seed):
    users = {slot: [] for slot in SLOTS}
    last_finished_at = {}

    async def main(process):
        async def work(slot):
            # The work of a process that is only disconnected is cancelled in time. A frozen process cannot do that.
            # A lease is renewed after a third of its time, so an absence of two thirds can end it. Delays make that less.
            for other in users[slot]:
                is_excused = other.loop.is_frozen and absent_seconds(workers, other) >= TTL_SECONDS / 2
                assert other.crashed_at is not None or is_excused, f"seed {seed}: {slot} has two users"
            users[slot].append(process)
            try:
                await asyncio.sleep(process.chance.choice((0.3, 2, 9)))
            finally:
                users[slot].remove(process)
            last_finished_at[process.name] = workers.now

        while True:
            with suppress(LockLost, OutcomeUnknown, Unavailable):
                await run_in_slot(process.client, "pool", SLOTS, work, ttl_seconds=TTL_SECONDS)

    with closing(Workers(seed)) as workers:
        for name in NAMES:
            workers.start(name, main)
        workers.disturb(NAMES)
        healed_at = workers.now
        workers.until(lambda: all(last_finished_at.get(name, 0) > healed_at for name in NAMES), f"seed {seed}: all have worked")


@pytest.mark.integration
@pytest.mark.parametrize("seeds", SEED_GROUPS, ids=str)
def test_no_slot_has_two_users(seeds):
    for seed in seeds:
        check_seed(seed)


async def work_for_a_minute(slot):
    await asyncio.sleep(60)
    return slot


def test_all_slots_are_used_at_once_and_a_further_user_times_out(hraft_cluster):
    cluster = hraft_cluster()

    async def main():
        users = [asyncio.create_task(run_in_slot(cluster.client(), "pool", SLOTS, work_for_a_minute)) for _ in SLOTS]
        await asyncio.sleep(2)
        with pytest.raises(LockTimeout):
            await run_in_slot(cluster.client(), "pool", SLOTS, work_for_a_minute, timeout_seconds=1)
        assert SLOTS == sorted(await asyncio.gather(*users))
        assert 0 == await cluster.client().count("pool")

    cluster.run(main())


def test_a_lost_slot_raises_lock_lost_and_a_cancelled_caller_is_cancelled(hraft_cluster):
    cluster = hraft_cluster()

    async def main():
        client = cluster.client()
        lost = asyncio.create_task(run_in_slot(client, "pool", SLOTS, work_for_a_minute))
        cancelled = asyncio.create_task(run_in_slot(cluster.client(), "pool", SLOTS, work_for_a_minute))
        await asyncio.sleep(2)
        cluster.disconnect(client)
        cancelled.cancel()
        with pytest.raises(LockLost, match="lost the slot"):
            await lost
        assert cancelled.cancelled()

    cluster.run(main())


@pytest.mark.parametrize("slots", ["gpu0", ["gpu0", "gpu0"]])
def test_a_string_or_a_repeated_slot_is_refused(hraft_cluster, slots):
    cluster = hraft_cluster()
    with pytest.raises(ValueError, match="a list of different names"):
        cluster.run(run_in_slot(cluster.client(), "pool", slots, work_for_a_minute))


def test_a_cancelled_caller_waits_for_its_thread():
    may_end = Event()

    async def main():
        calling = asyncio.create_task(in_thread(may_end.wait, PATIENCE_SECONDS))
        for _ in range(20):
            await asyncio.sleep(0)
            calling.cancel()
        is_waiting = not calling.done()
        may_end.set()
        await asyncio.wait([calling])
        assert is_waiting
        assert calling.cancelled()

    in_asyncio(main())
