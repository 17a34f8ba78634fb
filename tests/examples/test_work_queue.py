"""examples/work_queue.py in the simulator. Each task's commit adds 1 to a counter of its own, which is the oracle."""

import asyncio
from contextlib import closing, suppress

import pytest

from examples.work_queue import serve, submit
from hraft import Increment, OutcomeUnknown, Put, Unavailable
from tests.examples.simulated_workers import SEED_GROUPS, TTL_SECONDS, Workers

NAMES = ["a", "b", "c"]
TASKS_COUNT = 14


def check_seed(seed):
    submitted = []

    async def produce(process):
        for number in range(TASKS_COUNT):
            await asyncio.sleep(process.chance.choice((0, 0, 4)))
            with suppress(OutcomeUnknown, Unavailable):
                await submit(process.client, "queue", str(number))
                submitted.append(b"commits/%d" % number)

    async def main(process):
        async def work(task_id, payload):
            await asyncio.sleep(process.chance.choice((0.1, 2, 7)))
            return [Increment(b"commits/" + payload)]

        await serve(process.client, "queue", work, ttl_seconds=TTL_SECONDS)

    with closing(Workers(seed)) as workers:
        producer = workers.start("producer", produce)
        for name in NAMES:
            workers.start(name, main)
        workers.disturb(NAMES)
        workers.until(producer.task.done, f"seed {seed}: all tasks are submitted")
        workers.cluster.read()
        store = workers.cluster.state_machine()
        workers.until(
            lambda: not store.count(b"queue/claims/", b"queue/claims0") + store.count(b"queue/tasks/", b"queue/tasks0"),
            f"seed {seed}: the queue is empty",
        )
        commits = {key: record.value for key, record in store.range_as_of_now(b"commits/", b"commits0", TASKS_COUNT)}
    assert set(submitted) <= set(commits), f"seed {seed}"
    assert {b"1"} == set(commits.values()), f"seed {seed}"


@pytest.mark.integration
@pytest.mark.parametrize("seeds", SEED_GROUPS, ids=str)
def test_each_task_is_committed_exactly_once(seeds):
    for seed in seeds:
        check_seed(seed)


def test_a_frozen_worker_cannot_commit():
    async def main(process):
        async def work(task_id, payload):
            await asyncio.sleep(2)
            return [Put("winner", process.name), Increment("commits")]

        await serve(process.client, "queue", work, ttl_seconds=TTL_SECONDS)

    with closing(Workers(0)) as workers:
        workers.start("producer", lambda process: submit(process.client, "queue", ""))
        frozen = workers.start("frozen", main)
        workers.advance(1)
        frozen.loop.freeze()
        workers.start("other", main)
        workers.advance(3 * TTL_SECONDS)
        frozen.loop.thaw()
        workers.advance(3 * TTL_SECONDS)
        store = workers.cluster.read()
        assert b"other" == store.get(b"winner").value
        assert b"1" == store.get(b"commits").value


def test_tasks_are_claimed_in_order_and_the_workers_leave_an_empty_queue(hraft_cluster):
    cluster = hraft_cluster()
    begun = []

    async def work(task_id, payload):
        begun.append(int(payload))
        await asyncio.sleep(1 + len(begun) / 3)
        return []

    async def main():
        for number in range(12):
            await submit(cluster.client(), "queue", str(number))
        await asyncio.gather(*(serve(cluster.client(), "queue", work, idle_seconds=0.5) for _ in NAMES))

    cluster.run(main())
    assert list(range(12)) == begun


def test_an_idle_worker_sends_no_requests():
    async def work(task_id, payload):
        begun_at.append(workers.now)
        return []

    begun_at, requests = [], []
    with closing(Workers(0)) as workers:
        idle = workers.start("idle", lambda process: serve(process.client, "queue", work))
        workers.advance(5)
        idle.driver.tell = requests.append
        workers.advance(50)
        assert [] == [request for request in requests if "/v1/kv" in request or "/v1/watch" in request]
        submitted_at = workers.now
        workers.start("producer", lambda process: submit(process.client, "queue", ""))
        workers.until(lambda: begun_at, "the task has begun")
        assert begun_at[0] - submitted_at < 1


def test_a_task_whose_work_fails_stays_in_the_queue(hraft_cluster):
    cluster = hraft_cluster()

    async def fail(task_id, payload):
        raise Unavailable("the work has used a client too")

    async def main():
        client = cluster.client()
        await submit(client, "queue", "")
        with pytest.raises(Unavailable):
            await serve(client, "queue", fail)
        assert 1 == await client.count("queue/tasks/")
        assert 0 == await client.count("queue/claims/")

    cluster.run(main())


def test_a_task_that_is_replaced_during_its_work_is_not_committed_with_the_old_result(hraft_cluster):
    """After a restore, a new task can get the id of one that is being worked on."""
    cluster = hraft_cluster()
    client = cluster.client()

    async def work(task_id, payload):
        if payload == b"old":
            await client.put(f"queue/tasks/{task_id}", "new")
        return [Put(b"results/" + payload, "")]

    async def main():
        await submit(client, "queue", "old")
        await serve(client, "queue", work, idle_seconds=1)
        return [pair.key async for pair in client.items("results/")]

    assert [b"results/new"] == cluster.run(main())
