"""examples/barrier.py in the simulator. The oracle records when each worker waits, and how its wait ends."""

import asyncio
from contextlib import closing
from dataclasses import dataclass
from math import inf

import pytest

from examples.barrier import wait_at_barrier
from hraft import LeaseLost, LeaseNotFound, OutcomeUnknown, Unavailable
from tests.examples.simulated_workers import SEED_GROUPS, TTL_SECONDS, Process, Workers

NAMES = ["a", "b", "c"]
#: An election restarts the countdown of each lease, and the leader takes a moment to revoke one that has run out.
LINGER_SECONDS = TTL_SECONDS + 4


@dataclass
class Wait:
    process: Process
    began_at: float
    ended_at: float = inf
    outcome: str = "unknown"


def counts_until(wait, outages):
    """Return the time after which the other workers must no longer count this wait."""
    if wait.outcome == "passed":
        return wait.ended_at
    until = min(wait.ended_at, wait.process.crashed_at or inf) + LINGER_SECONDS
    for start, end in outages:
        if start < until:
            until = max(until, end + LINGER_SECONDS)
    return until


def check_passes(waits, outages, seed):
    """Each pass needs a wait of each other worker at the same time, which has not timed out, and has served no earlier pass."""
    for name in NAMES:
        passes = [wait for wait in waits if wait.process.name == name and wait.outcome == "passed"]
        for other in set(NAMES) - {name}:
            unused = (wait for wait in waits if wait.process.name == other and wait.outcome != "timed out")
            for passed in passes:
                partner = next((wait for wait in unused if counts_until(wait, outages) >= passed.began_at), None)
                assert partner is not None, f"seed {seed}: {passed} lacks {other}"
                assert partner.began_at <= passed.ended_at, f"seed {seed}: {passed} was before {other}"


def check_seed(seed):
    waits = []

    async def main(process):
        while True:
            await asyncio.sleep(process.chance.choice((0, 0.5, 1, 4)))
            wait = Wait(process, workers.now)
            waits.append(wait)
            timeout_seconds = process.chance.choice((0.5, 1, 20))
            try:
                await wait_at_barrier(
                    process.client,
                    "barrier",
                    process.name,
                    len(NAMES),
                    step=0,
                    timeout_seconds=timeout_seconds,
                    ttl_seconds=TTL_SECONDS,
                )
                wait.outcome = "passed"
            except TimeoutError:
                wait.outcome = "timed out"
            except LeaseLost, LeaseNotFound, OutcomeUnknown, Unavailable:
                pass
            wait.ended_at = workers.now

    def have_passed_twice():
        names = [wait.process.name for wait in waits if wait.began_at > healed_at and wait.outcome == "passed"]
        return all(names.count(name) >= 2 for name in NAMES)

    with closing(Workers(seed)) as workers:
        for name in NAMES:
            workers.start(name, main)
        workers.disturb(NAMES)
        healed_at = workers.now
        workers.until(have_passed_twice, f"seed {seed}: all have passed twice")
        check_passes(waits, workers.outages, seed)


@pytest.mark.integration
@pytest.mark.parametrize("seeds", SEED_GROUPS, ids=str)
def test_no_worker_passes_early(seeds):
    for seed in seeds:
        check_seed(seed)


def start_waiting(workers, name):
    async def main(process):
        try:
            await wait_at_barrier(process.client, "barrier", name, 2, step=0, timeout_seconds=40, ttl_seconds=TTL_SECONDS)
        except (LeaseLost, TimeoutError) as error:
            return type(error)
        return "passed"

    process = workers.start(name, main)
    workers.advance(1)
    return process


def outcomes(workers, *processes):
    workers.until(lambda: all(process.task.done() for process in processes), "all waits have ended")
    return [process.task.result() for process in processes]


def test_a_crashed_worker_stops_counting_when_its_lease_ends():
    with closing(Workers(0)) as workers:
        workers.crash(start_waiting(workers, "a"))
        workers.advance(TTL_SECONDS + 1)
        assert [TimeoutError] == outcomes(workers, start_waiting(workers, "b"))


def test_a_restarted_worker_does_not_count_twice():
    with closing(Workers(0)) as workers:
        workers.crash(start_waiting(workers, "a"))
        assert [TimeoutError] == outcomes(workers, start_waiting(workers, "a"))


def test_a_worker_that_has_stopped_counting_does_not_pass_with_the_others():
    with closing(Workers(0)) as workers:
        frozen = start_waiting(workers, "a")
        frozen.loop.freeze()
        workers.advance(TTL_SECONDS + 1)
        others = start_waiting(workers, "b"), start_waiting(workers, "c")
        frozen.loop.thaw()
        assert [LeaseLost, "passed", "passed"] == outcomes(workers, frozen, *others)


def test_workers_pass_in_groups(hraft_cluster):
    cluster = hraft_cluster()

    async def main():
        waits = [wait_at_barrier(cluster.client(), "barrier", name, 3, step=0, timeout_seconds=10) for name in "abcdefg"]
        return await asyncio.gather(*waits, return_exceptions=True)

    assert 6 == cluster.run(main()).count(None)


def test_a_worker_passes_if_the_barrier_opens_while_it_gives_up(hraft_cluster):
    cluster = hraft_cluster()
    slow_client = cluster.client()
    send = slow_client.txn

    async def send_late(*arguments):
        await asyncio.sleep(2)
        return await send(*arguments)

    async def wait(client, name, delay_seconds):
        await asyncio.sleep(delay_seconds)
        await wait_at_barrier(client, "barrier", name, 2, step=0, timeout_seconds=1)

    async def main():
        return await asyncio.gather(wait(slow_client, "a", 0), wait(cluster.client(), "b", 2), return_exceptions=True)

    slow_client.txn = send_late
    assert [None, None] == cluster.run(main())


def test_the_key_of_a_cluster_with_higher_revisions_does_not_open_the_barrier(hraft_cluster):
    """An export and an import bring such a key."""
    cluster = hraft_cluster()

    async def main():
        await cluster.client().put("barrier/0/2-workers/opened", "1000")
        with pytest.raises(TimeoutError):
            await wait_at_barrier(cluster.client(), "barrier", "a", 2, step=0, timeout_seconds=1)

    cluster.run(main())


@pytest.mark.parametrize(("workers_count", "step"), [(2, 0), (3, 1)])
def test_a_worker_at_another_step_or_with_another_count_does_not_open_the_barrier(hraft_cluster, workers_count, step):
    """A worker that has restarted from the top arrives at an earlier step."""
    cluster = hraft_cluster()

    async def main():
        first = wait_at_barrier(cluster.client(), "barrier", "a", 2, step=1, timeout_seconds=2)
        second = wait_at_barrier(cluster.client(), "barrier", "b", workers_count, step=step, timeout_seconds=2)
        return await asyncio.gather(first, second, return_exceptions=True)

    assert [TimeoutError, TimeoutError] == list(map(type, cluster.run(main())))
