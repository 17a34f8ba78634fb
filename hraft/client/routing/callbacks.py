"""Runs the callbacks of the program, `on_lost` and `on_change`. The client never cancels one, and `close` waits for none."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from importlib import import_module

from hraft.client.drivers.forks import delaying_exit
from hraft.client.drivers.interface import BackgroundTask
from hraft.client.errors import Closed
from hraft.client.routing.scope import Scope


def call_back(scope: Scope, callback: Callable[[], object], name: str) -> BackgroundTask | None:
    """Call a callback now, and log its exception under this name.

    If its result is awaitable, return the rest of its work, which must run in a task from `Driver.start_callback`.
    """
    try:
        with delaying_exit():
            result = callback()
    except Exception as error:
        log_failure(scope, name, error)
        return None
    return partial(_finish, scope, result, name) if isinstance(result, Awaitable) else None


async def _finish(scope: Scope, result: Awaitable[object], name: str) -> None:
    try:
        await result
    except Exception as error:
        log_failure(scope, name, error)


def log_failure(scope: Scope, name: str, error: Exception) -> None:
    """Log the exception that is being handled, unless it only says that the program has closed its client."""
    if not isinstance(error, Closed):
        import_module("logging")  # Otherwise a program without it would not learn of the error.
        with suppress(Exception):  # A handler of the log may fail, too.
            scope.log.write("exception", "%s has failed", name)
