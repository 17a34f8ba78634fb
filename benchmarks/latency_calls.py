"""The client process of `compare --latencies`: `python -m benchmarks.latency_calls JOB`, where JOB is a `Job` in JSON.

It prints the median duration of each row in ms, in JSON. TLS and the login are set as for `benchmarks.client_calls`.
"""

import asyncio
import json
import os
import random
import statistics
import subprocess
import sys
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass
from functools import partial
from importlib import import_module
from typing import Any

from benchmarks.client_calls import LISTED_PREFIX, TTL_SECONDS, VALUE, Aetcd, Hraft

#: The first keys of the longer list in `benchmarks.client_calls`.
SHORT_LIST_PREFIX, SHORT_LIST_COUNT = LISTED_PREFIX + b"00", 10_000
_MIN_CALLS_COUNT = 3
_TASKS_COUNT = 64
_ARRIVALS_PER_SECOND = 40
_TRANSACTIONS_COUNT, _PUTS_COUNT = 16, 125
#: Single calls pause for a random time up to this, so that they do not keep step with the timers of the nodes.
_PAUSE_SECONDS = 0.02


@dataclass(frozen=True)
class Job:
    """Measure each of `rows` for at least `seconds`. `command` is a command line that writes a key."""

    has_etcd_client: bool
    rows: list[str]
    leader_port: int
    follower_port: int
    command: list[str]
    round: int
    seconds: float


class _HraftClient(Hraft):
    def mirror(self, prefix: bytes, changed: Callable[[], None]) -> Any:
        return self.client.mirror(prefix, on_change=lambda _: changed())

    def lock_with_reused_lease(self, name: bytes) -> Any:
        """Return the usual lock, because each hraft lock has a new lease."""
        return self.lock(name)


class EtcdClient(Aetcd):
    """Its locks use etcd's lock service, which has a queue, as hraft's locks do."""

    _lease_id = 0

    @asynccontextmanager
    async def mirror(self, prefix: bytes, changed: Callable[[], None]) -> AsyncIterator[None]:
        events = await self.client.watch_prefix(prefix)

        async def follow() -> None:
            async for _ in events:
                changed()

        following = asyncio.create_task(follow())
        yield
        await events.cancel()
        following.cancel()

    @asynccontextmanager
    async def lock(self, name: bytes) -> AsyncIterator[None]:
        lease = await self.client.lease(TTL_SECONDS)
        await self._acquire(name, lease.id)
        yield
        await lease.revoke()

    @asynccontextmanager
    async def lock_with_reused_lease(self, name: bytes) -> AsyncIterator[None]:
        if not self._lease_id:
            self._lease_id = (await self.client.lease(TTL_SECONDS)).id
        await self._acquire(name, self._lease_id)
        yield
        assert await self.client.delete(b"%b/%x" % (name, self._lease_id))

    async def _acquire(self, name: bytes, lease_id: int) -> None:
        # aetcd lacks the lock service. The first two fields of KeyValue are encoded like those of LockRequest.
        request = import_module("aetcd.rpc.kv_pb2").KeyValue(key=name, create_revision=lease_id)
        call = self.client.channel.unary_unary("/v3lockpb.Lock/Lock")
        await call(request.SerializeToString(), metadata=self.client.metadata)


async def _connect(job: Job, port: int) -> _HraftClient | EtcdClient:
    client = EtcdClient() if job.has_etcd_client else _HraftClient()
    await client.connect(port)
    return client


async def _timed(call: Callable[[], Awaitable[object]]) -> float:
    began = time.perf_counter()
    await call()
    return time.perf_counter() - began


@dataclass(frozen=True)
class _Rows:
    """Each public method measures one row, and returns the durations of its calls in seconds."""

    job: Job
    leader: _HraftClient | EtcdClient
    #: This client never writes, because an hraft client that writes moves to the leader.
    follower: _HraftClient | EtcdClient
    key: bytes

    async def put(self) -> list[float]:
        return await self._one_at_a_time(partial(self.leader.put, self.key))

    async def get(self) -> list[float]:
        return await self._one_at_a_time(partial(self.leader.get, self.key))

    async def follower_get(self) -> list[float]:
        return await self._one_at_a_time(partial(self.follower.get, self.key))

    async def random_gets(self) -> list[float]:
        arrivals = random.Random(self.job.round)  # The same for all systems.
        tasks = []
        # These durations vary by a whole round trip, so their median needs at least a second of calls.
        for _ in range(round(max(1, self.job.seconds) * _ARRIVALS_PER_SECOND)):
            await asyncio.sleep(arrivals.expovariate(_ARRIVALS_PER_SECOND))
            tasks.append(asyncio.create_task(_timed(partial(self.leader.get, self.key))))
        return await asyncio.gather(*tasks)

    async def concurrent_puts(self) -> list[float]:
        return await self._concurrently(partial(self.leader.put, self.key))

    async def concurrent_gets(self) -> list[float]:
        return await self._concurrently(partial(self.leader.get, self.key))

    async def increment(self) -> list[float]:
        return await self._one_at_a_time(partial(self.leader.increment, self.key + b"-sum"))

    async def mirror(self) -> list[float]:
        prefix = self.key + b"-mirror/"
        changed = asyncio.Event()

        async def sample() -> float:
            changed.clear()
            seconds, _ = await asyncio.gather(_timed(changed.wait), self.leader.put(prefix + os.urandom(8).hex().encode()))
            return seconds

        async with self.follower.mirror(prefix, changed.set):
            return await self._repeat(sample)

    async def list_keys(self) -> list[float]:
        async def call() -> None:
            assert await self.leader.list(SHORT_LIST_PREFIX) == SHORT_LIST_COUNT

        return await self._one_at_a_time(call)

    async def write_keys(self) -> list[float]:
        transactions = [
            [b"%b-written/%d/%d" % (self.key, transaction, number) for number in range(_PUTS_COUNT)]
            for transaction in range(_TRANSACTIONS_COUNT)
        ]
        return await self._one_at_a_time(lambda: asyncio.gather(*map(self.leader.put_in_transaction, transactions)))

    async def lock(self) -> list[float]:
        return await self._take_and_release(self.leader.lock)

    async def lock_with_reused_lease(self) -> list[float]:
        return await self._take_and_release(self.leader.lock_with_reused_lease)

    async def new_client(self) -> list[float]:
        async def sample() -> float:
            began = time.perf_counter()
            connected = await _connect(self.job, self.job.leader_port)
            await connected.put(self.key)
            seconds = time.perf_counter() - began
            await connected.client.close()
            return seconds

        return await self._repeat(sample)

    async def command(self) -> list[float]:
        run = partial(subprocess.run, self.job.command, stdout=subprocess.DEVNULL, check=True)
        return await self._one_at_a_time(partial(asyncio.to_thread, run))

    async def _take_and_release(self, lock: Callable[[bytes], Any]) -> list[float]:
        async def call() -> None:
            async with lock(self.key + b"-lock"):
                pass

        return await self._one_at_a_time(call)

    async def _one_at_a_time(self, call: Callable[[], Awaitable[object]]) -> list[float]:
        return await self._repeat(partial(_timed, call))

    async def _concurrently(self, call: Callable[[], Awaitable[object]]) -> list[float]:
        async def task() -> list[float]:
            await asyncio.sleep(random.uniform(0, self.job.seconds / 4))  # Tasks that start together would stay in step.
            return await self._repeat(partial(_timed, call), has_pauses=False)

        results = await asyncio.gather(*(task() for _ in range(_TASKS_COUNT)))
        return [seconds for durations in results for seconds in durations]

    async def _repeat(self, sample: Callable[[], Awaitable[float]], has_pauses: bool = True) -> list[float]:
        await sample()  # A warm-up, which may open a connection.
        durations: list[float] = []
        deadline = time.monotonic() + self.job.seconds
        while len(durations) < _MIN_CALLS_COUNT or time.monotonic() < deadline:
            if has_pauses:
                await asyncio.sleep(random.uniform(0, _PAUSE_SECONDS))
            durations.append(await sample())
        return durations


ROWS = {
    "put": _Rows.put,
    "get at the leader": _Rows.get,
    "get at a follower": _Rows.follower_get,
    f"gets that arrive at random, {_ARRIVALS_PER_SECOND} a second": _Rows.random_gets,
    f"put, {_TASKS_COUNT} at a time": _Rows.concurrent_puts,
    f"get, {_TASKS_COUNT} at a time": _Rows.concurrent_gets,
    "increment": _Rows.increment,
    "a write reaches a mirror at a follower": _Rows.mirror,
    f"list {SHORT_LIST_COUNT:,} keys": _Rows.list_keys,
    f"write {_TRANSACTIONS_COUNT * _PUTS_COUNT:,} keys in transactions": _Rows.write_keys,
    "take and release a lock; etcd grants a lease": _Rows.lock,
    "take and release a lock; etcd reuses a lease": _Rows.lock_with_reused_lease,
    "first put of a new client": _Rows.new_client,
    "put with the command": _Rows.command,
}


async def main(job: Job) -> None:
    """Run a job, and print its result."""
    leader = await _connect(job, job.leader_port)
    follower = await _connect(job, job.follower_port)
    key = b"latency-%d" % job.round
    await leader.put(key)
    assert await follower.get(key) == VALUE
    rows = _Rows(job, leader, follower, key)
    print(json.dumps({name: 1000 * statistics.median(await ROWS[name](rows)) for name in job.rows}))
    await leader.client.close()
    await follower.client.close()


if __name__ == "__main__":
    asyncio.run(main(Job(**json.loads(sys.argv[1]))))
