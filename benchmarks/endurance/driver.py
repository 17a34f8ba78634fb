"""The methods that the endurance run needs from each client."""

import asyncio
from abc import ABC, abstractmethod
from collections.abc import AsyncGenerator, Awaitable, Callable
from dataclasses import dataclass
from functools import partial

#: The time to live of leases and locks.
TTL_SECONDS = 30
#: How long a client waits for a lock, and how often it tries one that has no queue.
LOCK_WAIT_SECONDS = 2.0
_LOCK_ATTEMPTS_COUNT = 3


class Failed(Exception):
    """A call has failed, and may have been executed. `kind` is a short text for the statistics."""

    def __init__(self, kind: str, detail: object = "") -> None:
        super().__init__(f"{kind}: {detail}" if detail else kind)
        self.kind = kind


class LeaseGone(Exception):
    """The lease of a call does not exist."""


@dataclass(frozen=True)
class Record:
    """A key as it was read, or as an event has reported it."""

    key: str
    value: bytes
    revision: int
    version: int


@dataclass(frozen=True)
class Held:
    """A lock that was acquired."""

    fence: int
    release: Callable[[], Awaitable[object]]


class Driver(ABC):
    """One client. Its methods can run concurrently, and raise Failed or LeaseGone."""

    name: str
    #: Drivers with the same recipe for locks exclude each other.
    lock_recipe = "key"

    @abstractmethod
    async def put(self, key: str, value: bytes, lease: int | None = None) -> int:
        """Return the revision of the write."""

    @abstractmethod
    async def create(self, key: str, lease: int) -> int | None:
        """Create an empty key, and return its revision; None if it exists."""

    @abstractmethod
    async def get(self, key: str) -> Record | None:
        """Read linearizably."""

    @abstractmethod
    def watch(self, prefix: str, since: int) -> AsyncGenerator[Record]:
        """Yield the writes after this revision, until an error occurs."""

    @abstractmethod
    async def grant(self) -> int:
        """Return a new lease of TTL_SECONDS."""

    @abstractmethod
    async def renew(self, lease: int) -> None: ...

    @abstractmethod
    async def revoke(self, lease: int) -> None: ...

    @abstractmethod
    async def close(self) -> None: ...

    async def put_and_cancel(self, key: str, value: bytes, after_seconds: float) -> None:
        """Begin a write, and cancel it."""
        await cancel_after(self.put(key, value), after_seconds)

    async def lock(self, name: str) -> Held | None:
        """Acquire a lock with a lease of TTL_SECONDS; None if other clients hold it."""
        lease = await self.grant()
        for attempt in range(_LOCK_ATTEMPTS_COUNT):
            await asyncio.sleep(0.05 * attempt)
            revision = await self.create(name, lease)
            if revision is not None:
                return Held(revision, partial(self.revoke, lease))
        await self.revoke(lease)
        return None

    async def semaphore(self, name: str, limit: int) -> Held | None:
        """Acquire a lock with several holders; None if other clients hold it, or if this client has no such locks."""
        return None

    async def increment(self, key: str) -> int | None:
        """Add 1, and return the sum; None if this client has no counters."""
        return None

    async def put_with_ttl(self, key: str) -> float | None:
        """Set a key for TTL_SECONDS, and return the time that it has then, 0 if it is gone; None if this client cannot."""
        return None

    async def once(self, job: str, period: int) -> Held | None:
        """Begin a job, whose `release` marks the period as done. None if it is done or busy, or if this client has no jobs."""
        return None


async def cancel_after(call: Awaitable[object], seconds: float) -> None:
    """Cancel a call unless it ends first, and wait for its end."""
    task = asyncio.ensure_future(call)
    try:
        await asyncio.wait([task], timeout=seconds)
    finally:
        task.cancel()
    await asyncio.wait([task])
    if not task.cancelled():
        task.result()
