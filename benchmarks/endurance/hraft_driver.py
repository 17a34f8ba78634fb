"""hraft's three clients, each in the kind of program that it is made for."""

import asyncio
import inspect
import threading
from abc import abstractmethod
from collections.abc import AsyncGenerator, Callable
from concurrent.futures import Future, InvalidStateError, ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from typing import Any

from twisted.internet.defer import Deferred

from benchmarks.endurance.driver import LOCK_WAIT_SECONDS, TTL_SECONDS, Driver, Failed, Held, LeaseGone, Record
from hraft import AsyncioClient, BlockingClient, ConditionFailed, KeyValue, LeaseNotFound, LockTimeout, TwistedClient
from hraft.client.errors import ClientError

#: For a crowd, and for the calls that it has abandoned.
_THREADS_COUNT = 200


class HraftDriver(Driver):
    """What the three clients have in common."""

    lock_recipe = "queue"
    client: Any

    @abstractmethod
    async def _run(self, function: Callable[[], Any]) -> Any:
        """Call a function where the client runs, and wait for its result."""

    async def call(self, method: Callable[..., Any], *arguments: Any, **options: Any) -> Any:
        """Call a method of the client, or of an object that it has returned."""
        try:
            return await self._run(partial(method, *arguments, **options))
        except LeaseNotFound as error:
            raise LeaseGone from error
        except ClientError as error:
            raise Failed(type(error).__name__, error) from error

    async def _next(self, watch: Any) -> Any:
        return await self.call(anext, watch)

    async def put(self, key: str, value: bytes, lease: int | None = None) -> int:
        return int((await self.call(self.client.put, key, value, lease=lease)).revision)

    async def create(self, key: str, lease: int) -> int | None:
        try:
            return int((await self.call(self.client.put, key, b"", lease=lease, if_absent=True)).revision)
        except Failed as error:
            if isinstance(error.__cause__, ConditionFailed):
                return None
            raise

    async def get(self, key: str) -> Record | None:
        pair = await self.call(self.client.get, key)
        return None if pair is None else _record(pair)

    async def watch(self, prefix: str, since: int) -> AsyncGenerator[Record]:
        watch = await self.call(self.client.watch, prefix=prefix, since=since)
        try:
            while True:
                for event in (await self._next(watch)).events:
                    yield _record(event.record)
        finally:
            await self.call(watch.close)

    async def grant(self) -> int:
        return int((await self.call(self.client.lease, TTL_SECONDS)).id)

    async def renew(self, lease: int) -> None:
        await self.call(self.client.renew, lease)

    async def revoke(self, lease: int) -> None:
        await self.call(self.client.revoke, lease)

    async def lock(self, name: str) -> Held | None:
        return await self.semaphore(name, 1)

    async def semaphore(self, name: str, limit: int) -> Held | None:
        # The run's faults can cost a holder its lock. The run itself checks that holders don't overlap within their leases.
        lock = await self.call(self.client.lock, name, ttl_seconds=TTL_SECONDS, limit=limit, raise_if_lost=False)
        try:
            fence = await self.call(lock.acquire, LOCK_WAIT_SECONDS)
        except Failed as error:
            if isinstance(error.__cause__, LockTimeout):
                return None
            raise
        return Held(fence.revision, partial(self.call, lock.release))

    async def increment(self, key: str) -> int:
        return int(await self.call(self.client.increment, key))

    async def put_with_ttl(self, key: str) -> float:
        await self.call(self.client.put, key, b"", ttl_seconds=TTL_SECONDS)
        return float(await self.call(self.client.ttl, key) or 0)

    async def once(self, job: str, period: int) -> Held | None:
        run = await self.call(self.client.once, job, str(period), ttl_seconds=TTL_SECONDS, timeout_seconds=LOCK_WAIT_SECONDS)
        enter, leave = (run.__enter__, run.__exit__) if hasattr(run, "__enter__") else (run.__aenter__, run.__aexit__)
        try:
            is_mine = await self.call(enter)
        except Failed as error:
            if isinstance(error.__cause__, LockTimeout):
                return None
            raise
        return Held(period, partial(self.call, leave, None, None, None)) if is_mine else None

    async def close(self) -> None:
        await self.call(self.client.close)


def _record(pair: KeyValue) -> Record:
    return Record(pair.key.decode(), pair.value, pair.mod_revision, pair.version)


class AsyncioDriver(HraftDriver):
    """AsyncioClient, in the event loop of the run."""

    name = "asyncio"

    def __init__(self, urls: list[str]) -> None:
        self.client = AsyncioClient(urls)

    async def _run(self, function: Callable[[], Any]) -> Any:
        result = function()
        return await result if asyncio.iscoroutine(result) else result


class BlockingDriver(HraftDriver):
    """BlockingClient, shared by threads. A thread cannot be cancelled, so it continues its call."""

    name = "blocking"

    def __init__(self, urls: list[str]) -> None:
        self.client = BlockingClient(urls)
        self._threads = ThreadPoolExecutor(_THREADS_COUNT)

    async def _run(self, function: Callable[[], Any]) -> Any:
        return await asyncio.wrap_future(self._threads.submit(function))

    async def _next(self, watch: Any) -> Any:
        return await self.call(next, watch, None)  # A future cannot carry StopIteration.

    async def close(self) -> None:
        await super().close()
        self._threads.shutdown(wait=False)


class TwistedDriver(HraftDriver):
    """TwistedClient, with the reactor in a thread. A process can run the reactor only once."""

    name = "twisted"

    def __init__(self, urls: list[str]) -> None:
        from twisted.internet import reactor

        self._reactor: Any = reactor
        self.client = TwistedClient(urls)
        threading.Thread(target=self._reactor.run, kwargs={"installSignalHandlers": False}, daemon=True).start()

    async def _run(self, function: Callable[[], Any]) -> Any:
        result: Future[Any] = Future()
        started: list[Deferred[Any]] = []

        def finish(deliver: Callable[[Any], None], outcome: Any) -> None:
            with suppress(InvalidStateError):  # It was cancelled.
                deliver(outcome)

        async def call() -> Any:
            value = function()
            return await value if inspect.isawaitable(value) else value

        def start() -> None:
            started.append(Deferred.fromCoroutine(call()))
            started[0].addCallbacks(partial(finish, result.set_result), lambda error: finish(result.set_exception, error.value))

        self._reactor.callFromThread(start)
        try:
            return await asyncio.wrap_future(result)
        except asyncio.CancelledError:
            self._reactor.callFromThread(lambda: started[0].cancel())
            raise

    async def close(self) -> None:
        await super().close()
        self._reactor.callFromThread(self._reactor.stop)
