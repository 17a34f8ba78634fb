"""Runs the callbacks of the program, `on_lost` and `on_change`. The client never cancels one, and `close` waits for none."""

from __future__ import annotations

import sys
from collections.abc import Awaitable, Callable
from contextlib import suppress
from importlib import import_module

from hraft.client.drivers.forks import delaying_exit
from hraft.client.errors import Closed
from hraft.client.routing.scope import Scope


def call_back(scope: Scope, callback: Callable[[], object], name: str) -> object:
    """Call a callback now, and return its result. Log its exception under this name."""
    try:
        with delaying_exit():
            return callback()
    except Exception as error:
        log_failure(scope, name, error)
        return None


async def finish_callback(scope: Scope, result: Awaitable[object], name: str) -> None:
    """Await the result of a callback, and log its exception. Call this in a task from `Driver.start_callback`."""
    asyncio = sys.modules.get("asyncio")
    try:
        # A task that the callback has started may cancel all others, and must not be cancelled through this one.
        await (asyncio.shield(result) if asyncio is not None and asyncio.isfuture(result) else result)
    except Exception as error:
        log_failure(scope, name, error)


def log_failure(scope: Scope, name: str, error: Exception) -> None:
    """Log the exception that is being handled, unless it only says that the program has closed its client."""
    if not isinstance(error, Closed):
        import_module("logging")  # Otherwise a program without it would not learn of the error.
        with suppress(Exception):  # A handler of the log may fail, too.
            scope.log.write("exception", "%s has failed", name)
