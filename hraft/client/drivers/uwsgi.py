"""Finds out where uWSGI allows no background threads.

uWSGI imports the application, and then forks its workers without the hooks of Python. If another thread waits for the GIL at that
moment, the worker hangs. Without the option `enable-threads`, a worker also keeps the GIL while it waits for a request.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any
from weakref import finalize

#: Whether the present call must do all its work in its own thread.
are_threads_forbidden = ContextVar("hraft forbids threads", default=False)
_after_fork_calls: list[Callable[[], None]] = []


@contextmanager
def forbidding_threads(are_forbidden: bool = True) -> Iterator[None]:
    """Within the block, the client works as in a process that cannot start another thread."""
    token = are_threads_forbidden.set(are_forbidden)
    try:
        yield
    finally:
        are_threads_forbidden.reset(token)


def _server() -> Any:
    """Return the module that uWSGI builds into its interpreter, or None. A stub with that name does not count."""
    module = sys.modules.get("uwsgi")
    return module if isinstance(getattr(module, "has_threads", None), int) else None


def will_fork() -> bool:
    """Return whether uWSGI forks its workers from this process. Without a master, the process then becomes worker 1."""
    server = _server()
    return server is not None and server.worker_id() == 0 and server.masterpid() in (0, os.getpid())


def lacks_threads() -> bool:
    """Return whether threads stop between requests. They go on in a mule, and with an event loop that is written in Python."""
    server = _server()
    if server is None or server.has_threads or server.mule_id():
        return False
    return "gevent" not in server.opt and "asyncio" not in server.opt


def call_after_fork(function: Callable[[], None]) -> None:
    """Call a function once in each worker, before the `post_fork_hook` of the application."""
    if not _after_fork_calls:
        _install_hook()
    if function not in _after_fork_calls:
        _after_fork_calls.append(function)


def _install_hook() -> None:
    if not will_fork():
        return
    server = _server()
    previous = getattr(server, "post_fork_hook", None)

    def hook() -> None:
        for function in _after_fork_calls:
            function()
        if previous is not None:
            previous()

    # uWSGI has only one hook, which the application or `import uwsgidecorators` can replace later.
    # That frees this function, and its finalizer then wraps the new hook.
    finalize(hook, _install_hook).atexit = False
    server.post_fork_hook = hook
