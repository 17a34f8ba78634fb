"""The recipe of docs/use/locks.md for blocking work. tests/system/test_exclusive_work.py runs it in two processes."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest

from hraft import AsyncioClient, LockTimeout
from tests.support.client_examples import example
from tests.support.client_runners import in_asyncio
from tests.support.processes import PATIENCE_SECONDS, wait_until

pytestmark = pytest.mark.edge

NAME = "web/locks/work"


@pytest.fixture
def recipe(hraft_node, may_block):
    """The names that the recipe defines."""
    names = {}
    exec(example("use/locks.md", "def run_locked").replace("timeout_seconds=10", f"timeout_seconds={PATIENCE_SECONDS}"), names)
    with names["blocking"], names["threads"]:
        yield SimpleNamespace(**names)


def wait_for_a_waiter(client):
    wait_until(lambda: client.count(f"{NAME}/") == 2, "a call waits for the lock")


def test_a_cancelled_call_keeps_its_lock_until_the_work_has_ended(recipe):
    has_begun = threading.Event()
    may_end = threading.Event()

    def work():
        has_begun.set()
        may_end.wait(PATIENCE_SECONDS)

    async def cancel():
        task = asyncio.create_task(recipe.run_locked(NAME, work))
        assert await asyncio.to_thread(has_begun.wait, PATIENCE_SECONDS)
        task.cancel()
        await asyncio.wait([task])

    in_asyncio(cancel())
    holder = recipe.blocking.lock(NAME).holder()
    may_end.set()
    recipe.threads.shutdown()
    assert holder is not None
    assert recipe.blocking.lock(NAME).holder() is None


def test_a_cancelled_call_that_already_waits_still_does_its_work(recipe):
    has_worked = threading.Event()

    async def cancel():
        task = asyncio.create_task(recipe.run_locked(NAME, has_worked.set))
        await asyncio.to_thread(wait_for_a_waiter, recipe.blocking)
        task.cancel()
        await asyncio.wait([task])

    with recipe.blocking.lock(NAME):
        in_asyncio(cancel())
        assert not has_worked.is_set()
    assert has_worked.wait(PATIENCE_SECONDS)


def test_a_waiting_call_leaves_the_shared_threads_of_asyncio_free(recipe):
    async def main(lock):
        asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(1))
        task = asyncio.create_task(recipe.run_locked(NAME, lambda: "result"))
        await asyncio.sleep(0)  # The task takes its thread first.
        await asyncio.to_thread(wait_for_a_waiter, recipe.blocking)
        await asyncio.to_thread(lock.release)
        return await task

    lock = recipe.blocking.lock(NAME)
    lock.acquire()
    assert "result" == in_asyncio(main(lock))


def test_a_leader_continues_if_its_step_does_not_get_its_lock(hraft_node, may_block):
    """A former leader's thread can hold the step's lock for longer than `run_locked` waits."""
    names = {}
    exec(example("use/elections.md", "def lead"), names)
    errors = [LockTimeout(NAME), EOFError("the second step ends the test")]

    async def step(election):
        raise errors.pop(0)

    async def main():
        async with AsyncioClient() as client:
            await names["lead"](client, "worker", step)

    with pytest.raises(EOFError):
        in_asyncio(main())
