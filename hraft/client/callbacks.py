"""Runs the application's `on_lost` and `on_change` callbacks.

The client never cancels a callback, and closing the client does not wait for callbacks to finish.
"""

import sys
from collections.abc import Awaitable, Callable
from contextlib import suppress
from inspect import signature

from hraft.client.drivers.forks import delaying_exit
from hraft.client.errors import Closed
from hraft.client.routing.scope import Scope


def call_back(scope: Scope, callback: Callable[[], object], name: str) -> object:
    """Call a callback and return its result. If it raises an exception, pass that to `log_failure` and return None."""
    try:
        with delaying_exit():
            return callback()
    except Exception as error:
        log_failure(scope, name, error)
        return None


async def finish_callback(scope: Scope, result: Awaitable[object], name: str) -> None:
    """Await an async callback's result, and pass an exception to `log_failure`. Run this in a `Driver.start_callback` task."""
    asyncio = sys.modules.get("asyncio")
    try:
        # If the callback has returned a task, shield it. That task may cancel all other tasks, including the one that runs this
        # function, and the cancellation must not propagate back to it.
        await (asyncio.shield(result) if asyncio is not None and asyncio.isfuture(result) else result)
    except Exception as error:
        log_failure(scope, name, error)


def log_failure(scope: Scope, name: str, error: Exception) -> None:
    """Log the exception being handled. `Closed` is ignored, because it only means that the application closed its client."""
    if not isinstance(error, Closed):
        with suppress(Exception):  # A logging handler can itself raise an exception.
            scope.log.write("exception", "%s has failed", name)


def check_on_lost(scope: Scope, callback: Callable[[], object]) -> bool:
    """Return whether `callback` can be called without arguments. If not, log a warning, because only a loss would reveal that."""
    try:
        signature(callback, follow_wrapped=False).bind()
    except TypeError as error:
        scope.log.write("warning", "on_lost needs a function without arguments, as in on_lost(stop): %s", error)
        return False
    except Exception:  # Some built-in functions have no signature, and an annotation can raise an error.
        pass
    return True
