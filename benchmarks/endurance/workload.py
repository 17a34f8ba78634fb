"""The work of one client: it repeats each call until it succeeds, and a watch follows all its writes."""

import asyncio
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable
from contextlib import aclosing

from benchmarks.endurance.checks import Locks, Watchdog, Writes
from benchmarks.endurance.driver import Driver, Failed

_RETRY_SECONDS = 0.25


class Workload:
    """A client, with what was acknowledged to it. All workloads share `locks` and `watchdog`."""

    def __init__(self, driver: Driver, locks: Locks, watchdog: Watchdog) -> None:
        self.driver = driver
        self.locks = locks
        self._watchdog = watchdog
        self.writes = Writes()
        #: The keys that `write` sets and the watch follows. They are never deleted.
        self.prefix = f"{driver.name}/"
        self.calls_count = 0
        #: The attempts to increment this client's counter, and the highest sum that was acknowledged.
        self.increments_count = self.highest_sum = 0
        self.errors: Counter[str] = Counter()
        #: The kinds of errors that have ended the watch.
        self.watch_errors: set[str] = set()
        self._values_count = 0

    async def until_done[T](self, what: str, attempt: Callable[[], Awaitable[T]]) -> T:
        """Repeat a call until it does not raise Failed. The watchdog ends the run if that never happens."""
        with self._watchdog.waiting(f"{what} of the client {self.driver.name}", time.monotonic()) as wait:
            while True:
                self.calls_count += 1
                try:
                    return await attempt()
                except Failed as error:
                    wait.last_error = str(error)
                    self.errors[error.kind] += 1
                await asyncio.sleep(_RETRY_SECONDS)

    def new_value(self, size_bytes: int) -> bytes:
        """Return a text that this client has not written before."""
        self._values_count += 1
        return (b"%d" % self._values_count).ljust(size_bytes, b".")

    async def write(self, name: str, size_bytes: int) -> int:
        """Set the key with this name to a new value, and return the revision."""
        key, value = self.prefix + name, self.new_value(size_bytes)
        revision = await self.until_done("a put", lambda: self.driver.put(key, value))
        self.writes.acknowledged(key, value, revision)
        return revision

    async def follow(self) -> None:
        """Watch all writes until this is cancelled. After an error, resume where the watch has ended."""
        while True:
            try:
                async with aclosing(self.driver.watch(self.prefix, self.writes.watched_revision)) as records:
                    async for record in records:
                        self.writes.event(record)
            except Failed as error:
                self.watch_errors.add(error.kind)
            await asyncio.sleep(_RETRY_SECONDS)

    async def check_events(self) -> None:
        """Wait until the watch has reported all writes, and check them.

        This also keeps the watch of an idle client within the history, so that it can always be resumed.
        """
        revision = await self.write("last", 1)
        with self._watchdog.waiting(f"the watch of the client {self.driver.name}", time.monotonic()) as wait:
            while self.writes.watched_revision < revision:
                wait.last_error = ", ".join(sorted(self.watch_errors))
                await asyncio.sleep(0.01)
        self.writes.check_events()


async def together(calls: Iterable[Awaitable[object]]) -> None:
    """Wait for concurrent calls. After an error, cancel the others, and raise that error itself instead of a group."""
    tasks = [asyncio.ensure_future(call) for call in calls]
    try:
        await asyncio.gather(*tasks)
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
