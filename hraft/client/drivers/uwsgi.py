"""Detects the situations in which background threads do not work under uWSGI.

There are two. First, uWSGI imports the application, and then forks its workers without running Python's fork hooks. If another
thread is waiting for the GIL at that moment, the worker hangs. Second, without the option `enable-threads`, a worker holds the
GIL while it waits for a request, so no other thread can run.

A mirror polls where it can have no thread: a read reloads all keys if they were last loaded more than a second ago. As a rule of
thumb, polling is suitable for up to 10,000 keys. During an outage, a polling mirror tries to reload every ten seconds, and each
attempt delays one read by a second. Without `enable-threads`, creating a mirror with `on_change` at module level raises
RuntimeError.

Mirrors poll in the master, and each worker starts its own thread. A mirror with `on_change` loads its keys when the master
imports the application. In each new worker, `on_change` then receives the changes since that import.

A worker that starts during an outage, or while the store has an invalid value, depends on the mirror's cache file. Without that
file, the worker has only the keys that the master read during the import. If the master read none, reads in the worker raise
InvalidSettings or Unavailable.

With pyuwsgi, a mirror that is created before `pyuwsgi.run()` starts its thread in the process that becomes the master.
"""

import os
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any
from weakref import finalize

#: Whether the current client call must do all its work in the calling thread, without starting another thread.
are_threads_forbidden = ContextVar("hraft forbids threads", default=False)
_after_fork_calls: list[Callable[[], None]] = []


@contextmanager
def forbidding_threads(are_forbidden: bool = True) -> Iterator[None]:
    """Make the client behave, within the block, as if the process could not start another thread.

    With `are_forbidden=False`, allow threads within the block, even if an outer block forbids them.
    """
    token = are_threads_forbidden.set(are_forbidden)
    try:
        yield
    finally:
        are_threads_forbidden.reset(token)


def _server() -> Any:
    """Return uWSGI's built-in `uwsgi` module, or None outside uWSGI. A stub module with that name is ignored."""
    module = sys.modules.get("uwsgi")
    return module if isinstance(getattr(module, "has_threads", None), int) else None


def will_fork() -> bool:
    """Return whether uWSGI will fork its workers from this process.

    If uWSGI runs without a master process, this process itself becomes worker 1 after the forks.
    """
    server = _server()
    return server is not None and server.worker_id() == 0 and server.masterpid() in (0, os.getpid())


def lacks_threads() -> bool:
    """Return whether uWSGI keeps background threads from running between requests.

    Threads do keep running in a mule (a uWSGI process that serves no requests), and under the gevent and asyncio event loops,
    which are written in Python.
    """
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

    # uWSGI has only one `post_fork_hook`, and the application or `import uwsgidecorators` may overwrite it later. Overwriting it
    # frees `hook`, so this finalizer runs and installs a new wrapper around the replacement.
    finalize(hook, _install_hook).atexit = False
    server.post_fork_hook = hook
