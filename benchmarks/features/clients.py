"""The scenarios of the Python clients. Each is written once for all clients, whose differences are in `Client`."""

import asyncio
import dataclasses
import inspect
import itertools
import json
import subprocess
import sys
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial, wraps
from typing import Any

import pydantic

from benchmarks.client_calls import CLIENTS, TTL_SECONDS, Countdown, start_task
from benchmarks.features.scenario import Call, Job, Scenario
from benchmarks.latency_calls import EtcdClient

#: So many gets take longer than one large list, so they meet each of its phases.
GETS_COUNT = 50
_numbers = itertools.count(1)


async def completed(result: object) -> Any:
    """Return the result of a blocking or an asynchronous call."""
    if inspect.isawaitable(result):
        return await result
    return result


class Client:
    """`calls` has the methods that all clients share, and `native` is the library's own object."""

    def __init__(self, interface: str) -> None:
        self.is_aetcd = interface == "aetcd"
        self.is_blocking = interface == "BlockingClient"
        self.calls = EtcdClient() if self.is_aetcd else CLIENTS[interface]()

    @property
    def native(self) -> Any:
        return self.calls.client

    @asynccontextmanager
    async def block(self, manager: Any) -> AsyncIterator[Any]:
        """Enter a context manager of this client."""
        if self.is_blocking:
            with manager as entered:
                yield entered
        else:
            async with manager as entered:
                yield entered

    @asynccontextmanager
    async def watch(self, key: bytes) -> AsyncIterator[Call]:
        """Yield a function that waits for the next change."""
        if self.is_aetcd:
            events = await self.native.watch(key)
            yield partial(anext, aiter(events))
            await events.cancel()
            return
        async with self.block(self.native.watch(key)) as changes:
            yield partial(next, iter(changes)) if self.is_blocking else partial(anext, aiter(changes))

    @asynccontextmanager
    async def mirror(self, prefix: bytes, changed: Callable[[], None], **options: Any) -> AsyncIterator[None]:
        """Keep a mirror open. With aetcd, that is a list and a watch."""
        if isinstance(self.calls, EtcdClient):
            await self.calls.list(prefix)
            manager = self.calls.mirror(prefix, changed)
        else:
            manager = self.native.mirror(prefix, on_change=lambda _: changed(), **options)
        async with self.block(manager):
            yield


@asynccontextmanager
async def _connected(job: Job) -> AsyncIterator[Client]:
    client = Client(job.interface)
    await client.calls.connect(job.port)
    try:
        yield client
    finally:
        await completed(client.native.close())


def _with_client(work: Callable[[Client, Job], Awaitable[None]]) -> Scenario:
    """Return the scenario for work that needs nothing but a client."""

    @wraps(work)
    async def scenario(job: Job) -> AsyncGenerator[Call]:
        async with _connected(job) as client:
            yield partial(work, client, job)

    return scenario


@_with_client
async def put(client: Client, job: Job) -> None:
    await completed(client.native.put(job.key.encode(), b"v" * job.size))


async def get(job: Job) -> AsyncGenerator[Call]:
    async with _connected(job) as client:
        await completed(client.native.put(job.key.encode(), b"v" * job.size))
        yield partial(client.calls.get, job.key.encode())


@_with_client
async def list_keys(client: Client, job: Job) -> None:
    assert job.size == await client.calls.list(job.prefix.encode())


@_with_client
async def transaction(client: Client, job: Job) -> None:
    await client.calls.put_in_transaction([key.encode() for key in job.keys])


@_with_client
async def increment(client: Client, job: Job) -> None:
    await client.calls.increment(job.key.encode())


@_with_client
async def put_with_ttl(client: Client, job: Job) -> None:
    if client.is_aetcd:
        await client.native.put(job.key.encode(), b"v", lease=await client.native.lease(TTL_SECONDS))
    else:
        await completed(client.native.put(job.key, b"v", ttl_seconds=TTL_SECONDS))


@_with_client
async def lease(client: Client, job: Job) -> None:
    granted = await completed(client.native.lease(TTL_SECONDS))
    for key in job.keys:
        await completed(client.native.put(key.encode(), b"v", lease=granted.id))
    await completed(granted.revoke())


@_with_client
async def lock(client: Client, job: Job) -> None:
    async with AsyncExitStack() as stack:
        for key in job.keys:
            await stack.enter_async_context(client.calls.lock(key.encode()))


async def _run_once(client: Client, job: Job, period: int) -> bool:
    """Run an empty job for a period, and return whether this client was the one that ran it."""
    if not client.is_aetcd:
        async with client.block(client.native.once(job.key, str(period))) as run:
            return bool(run)
    checkpoint, value = f"{job.prefix}done".encode(), b"%d" % period
    async with client.calls.lock(job.key.encode()):
        done = await client.native.get(checkpoint)
        if done is not None and done.value == value:
            return False
        await client.native.put(checkpoint, value)
        return True


@_with_client
async def run_job(client: Client, job: Job) -> None:
    assert await _run_once(client, job, next(_numbers))


@asynccontextmanager
async def _rivals(job: Job) -> AsyncIterator[Callable[[Callable[[Client], Awaitable[None]]], Awaitable[None]]]:
    """Connect `job.size` clients, and yield a function that lets all of them do some work at once."""
    countdown = Countdown(job.interface)
    async with AsyncExitStack() as stack:
        rivals = [await stack.enter_async_context(_connected(job)) for _ in range(job.size)]

        async def together(work: Callable[[Client], Awaitable[None]]) -> None:
            async def counted(client: Client) -> None:
                await work(client)
                countdown.step()

            finished = countdown.begin(len(rivals))
            tasks = [start_task(job.interface, counted(client)) for client in rivals]
            await finished()
            del tasks  # Until here, this reference kept asyncio from collecting them.

        yield together


async def contended_lock(job: Job) -> AsyncGenerator[Call]:
    async def take(client: Client) -> None:
        async with client.calls.lock(job.key.encode()):
            pass

    async with _rivals(job) as together:
        yield partial(together, take)


async def contended_job(job: Job) -> AsyncGenerator[Call]:
    async def call() -> None:
        period = next(_numbers)
        runs: list[bool] = []

        async def attempt(client: Client) -> None:
            runs.append(await _run_once(client, job, period))

        await together(attempt)
        assert 1 == sum(runs)

    async with _rivals(job) as together:
        yield call


async def gets_beside_lists(job: Job) -> AsyncGenerator[Call]:
    """Time small calls while another process lists the job's keys again and again."""
    words = [sys.executable, "-m", "benchmarks.features.lister", json.dumps(dataclasses.asdict(job))]
    async with _connected(job) as client:

        async def call() -> None:
            for _ in range(GETS_COUNT):
                await client.calls.get(job.key.encode())

        with subprocess.Popen(words, stdout=subprocess.PIPE) as lister:
            try:
                assert lister.stdout
                assert lister.stdout.readline(), "the lister has failed"
                yield call
            finally:
                lister.kill()


@_with_client
async def elect(client: Client, job: Job) -> None:
    if client.is_aetcd:  # aetcd has no elections. In etcd, a campaign does the same work as a lock.
        async with client.calls.lock(job.key.encode()):
            pass
    else:
        async with client.block(client.native.elect(job.key, "candidate")):
            pass


@_with_client
async def status(client: Client, job: Job) -> None:
    await completed(client.native.status())


async def watch(job: Job) -> AsyncGenerator[Call]:
    async with _connected(job) as client, AsyncExitStack() as stack:
        watches = [await stack.enter_async_context(client.watch(job.key.encode())) for _ in range(job.size)]

        async def call() -> None:
            await client.calls.put(job.key.encode())
            for next_change in watches:
                await completed(next_change())

        yield call


async def watch_with_timeout(job: Job) -> AsyncGenerator[Call]:
    async with _connected(job) as client, AsyncExitStack() as stack:
        if client.is_aetcd:
            next_event = await stack.enter_async_context(client.watch(job.key.encode()))

            def next_change() -> Any:
                return asyncio.wait_for(completed(next_event()), TTL_SECONDS)
        else:
            changes = await stack.enter_async_context(client.block(client.native.watch(job.key)))

            def next_change() -> Any:
                return changes.next_change(TTL_SECONDS)

        async def call() -> None:
            await client.calls.put(job.key.encode())
            assert await completed(next_change())

        yield call


async def fenced_writes(job: Job) -> AsyncGenerator[Call]:
    """Put a key with a ttl, and delete it. On etcd, each write is a transaction that checks the lock's key."""
    key = job.key.encode()
    async with _connected(job) as client:
        if client.is_aetcd:
            operations, lock_key = client.native.transactions, key + b"-lock"
            is_held = [operations.create(lock_key) == (await client.native.put(lock_key, b"")).header.revision]

            async def on_etcd() -> None:
                granted = await client.native.lease(TTL_SECONDS)
                for write in (operations.put(key, b"v", lease=granted), operations.delete(key)):
                    assert (await client.native.transaction(is_held, [write], []))[0]

            yield on_etcd
            return
        async with client.block(client.native.lock(key + b"-lock")) as hold:

            async def call() -> None:
                await completed(hold.put(key, b"v", ttl_seconds=TTL_SECONDS))
                assert await completed(hold.delete(key))

            yield call


async def list_holders(job: Job) -> AsyncGenerator[Call]:
    """On etcd, which has no semaphore, list a key for each holder."""
    async with _connected(job) as client, AsyncExitStack() as stack:
        for key in job.keys:
            if client.is_aetcd:
                await client.calls.put(key.encode())
            else:
                await stack.enter_async_context(
                    client.block(client.native.lock(job.key, limit=job.size, ttl_seconds=TTL_SECONDS))
                )

        async def call() -> None:
            if client.is_aetcd:
                assert job.size == await client.calls.list(job.prefix.encode())
            else:
                assert job.size == len(await completed(client.native.lock(job.key).holders()))

        yield call


class PydanticSettings(pydantic.BaseModel):
    entries: dict[str, str]


@dataclasses.dataclass
class DataclassSettings:
    entries: dict[str, str]


def _mirrored_prefix(job: Job) -> bytes:
    """Return the parent of the job's prefix, so that the keys are the field `entries` of a model."""
    return job.prefix.removesuffix("entries/").encode()


async def open_mirror(job: Job, **options: Any) -> AsyncGenerator[Call]:
    async with _connected(job) as client:

        async def call() -> None:
            async with client.mirror(_mirrored_prefix(job), lambda: None, **options):
                pass

        yield call


def open_cached_mirror(job: Job) -> AsyncGenerator[Call]:
    return open_mirror(job, cache=job.file)


async def change_mirror(job: Job, **options: Any) -> AsyncGenerator[Call]:
    countdown = Countdown(job.interface)
    countdown.begin(0)  # Ignore what the mirror reports at its start.
    async with _connected(job) as client, client.mirror(_mirrored_prefix(job), countdown.step, **options):

        async def call() -> None:
            changed = countdown.begin(1)
            await completed(client.native.put(job.key.encode(), b"%d" % next(_numbers)))
            await changed()

        yield call
