"""What test_asyncio.py shares with its slow tests in tests/slow/edges/client/drivers."""

from __future__ import annotations

import asyncio
from concurrent.futures import ThreadPoolExecutor


def run(coroutine):
    """Run it in a thread, because this one has an event loop already if the tests use Twisted's asyncio reactor."""
    with ThreadPoolExecutor(1) as thread:
        return thread.submit(asyncio.run, coroutine).result()
