"""Runs one piece of `async` test code with each of the three clients, in threads beside the chaos run's main thread."""

import asyncio
import inspect
import threading
import time
from collections.abc import Callable, Coroutine
from contextlib import suppress
from typing import Any, NamedTuple

import hraft


class Runtime(NamedTuple):
    """A client class, and how its programs start a task and sleep. `spawn` is thread-safe."""

    name: str
    client_class: type
    spawn: Callable[[Coroutine], object]
    sleep: Callable[[float], Any]


async def result_of(value: Any) -> Any:
    """Return the result of a call, which only the asynchronous clients return as an awaitable."""
    if inspect.isawaitable(value):
        return await value
    return value


def in_thread(function: Callable[[], object]) -> None:
    """Run a function in a thread that ends with the process."""
    threading.Thread(target=function, daemon=True).start()


def start_event_loop() -> asyncio.AbstractEventLoop:
    """Return a new event loop that runs in its own thread."""
    loop = asyncio.new_event_loop()
    in_thread(loop.run_forever)
    return loop


def start_runtimes() -> list[Runtime]:
    """Start an event loop and the reactor, which can be done only once in a process."""
    from twisted.internet import defer, reactor, task

    def spawn_thread(coroutine: Coroutine) -> None:
        def run() -> None:
            # With the blocking client, nothing is really awaited, so the coroutine ends in its first step.
            with suppress(StopIteration):
                coroutine.send(None)

        in_thread(run)

    loop = start_event_loop()
    in_thread(lambda: reactor.run(installSignalHandlers=False))
    return [
        Runtime("blocking", hraft.BlockingClient, spawn_thread, time.sleep),
        Runtime(
            "asyncio", hraft.AsyncioClient, lambda coroutine: asyncio.run_coroutine_threadsafe(coroutine, loop), asyncio.sleep
        ),
        Runtime(
            "twisted",
            hraft.TwistedClient,
            lambda coroutine: reactor.callFromThread(defer.ensureDeferred, coroutine),
            lambda seconds: task.deferLater(reactor, seconds),
        ),
    ]
