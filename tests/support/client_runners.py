"""Runs one coroutine function with each of the three real clients."""

import asyncio
from concurrent.futures import ThreadPoolExecutor

from hraft import AsyncioClient, BlockingClient, TwistedClient
from hraft.client.drivers.blocking import run


def in_asyncio(work):
    with ThreadPoolExecutor(1) as thread:  # This one may have the event loop of Twisted's asyncio reactor.
        return thread.submit(asyncio.run, work).result()


RUNNERS = {
    "asyncio": lambda rule, *given, **options: in_asyncio(rule(AsyncioClient(*given, **options))),
    "blocking": lambda rule, *given, **options: run(rule(BlockingClient(*given, **options)._wrapped)),
    "twisted": lambda rule, *given, **options: rule(TwistedClient(*given, **options)),
}
