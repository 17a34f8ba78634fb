"""`locked` holds the lock of a `BlockingClient` in trio.

This helper passes `abandon_on_cancel=True` so that you can cancel a task that's waiting for the lock, and it shields the release
from cancellation:
"""

from contextlib import asynccontextmanager

import trio


@asynccontextmanager
async def locked(client, name):
    lock = client.lock(name)
    has_ended = False
    threads = trio.CapacityLimiter(2)  # waiting tasks must not use up trio's shared threads

    def acquire():
        fence = lock.acquire()
        if has_ended:  # the task was cancelled before this thread began to wait
            lock.release()
        return fence

    try:
        yield await trio.to_thread.run_sync(acquire, abandon_on_cancel=True, limiter=threads)
    finally:
        has_ended = True
        with trio.CancelScope(shield=True):
            await trio.to_thread.run_sync(lock.release, limiter=threads)  # also ends the wait
