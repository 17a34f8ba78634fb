"""Makes clients, watches and mirrors usable after a fork, by replacing their internal state in the child process.

Replacing the state opens no connection. Locks, elections and jobs need no such step: each acquisition starts afresh from the
client, and the child ignores acquisitions of its parent.

The child gets a new session and new connections, so it may close all inherited file descriptors, as a daemon does. A mirror
begins with the parent's content. It starts to follow changes a second after the fork, or when it is first read. A mirror that was
opened in a `with` block starts to follow changes only when it is read.
"""

import os
import threading
from weakref import ref

from hraft.client.drivers.descriptors import leave_sockets_to_parent


class ForkAware:
    """The base class of objects that a forked child process can keep using."""

    def _follow_forks(self) -> None:
        """Register this object, so that `_after_fork` is called after each fork. Call this once it is fully initialized."""
        # The weakref callback is the built-in `dict.pop` on purpose. A signal handler could run inside a callback written in
        # Python, and Python would then swallow the handler's exception.
        _objects[ref(self, _objects.pop)] = None

    def _after_fork(self) -> None:
        """In the child process, replace the state that belongs to the parent. Keep everything that the application has set."""
        raise NotImplementedError


#: The objects to update after a fork. They are in creation order, so each client is updated before its watches and mirrors.
_objects: dict[ref[ForkAware], None] = {}
#: The process that `_objects` belong to. If it differs from `os.getpid()`, there was a fork that has not been handled yet.
_process_id = os.getpid()
#: The lock for handling a fork, by process id. Each process needs its own, because a child may inherit its parent's lock in the
#: locked state.
_forking: dict[int, threading.Lock] = {}


def living_objects() -> list[ForkAware]:
    """Return the registered clients, watches and mirrors that still exist.

    The list is empty in a child that was forked without Python's fork hooks and has not used a client since, because the objects
    there still belong to the parent.
    """
    if _process_id != os.getpid():
        return []
    return [each for reference in dict(_objects) if (each := reference()) is not None]


def check_process() -> None:
    """If the process has forked, update all registered objects for use in the child.

    Besides being a fork hook, this runs at the start of blocking calls, because uWSGI forks without running Python's fork hooks.
    """
    global _process_id
    if _process_id != os.getpid():
        with _forking.setdefault(os.getpid(), threading.Lock()):
            if _process_id != os.getpid():
                leave_sockets_to_parent()
                for reference in dict(_objects):
                    if (each := reference()) is not None:
                        each._after_fork()
                _process_id = os.getpid()
                _forking.clear()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=check_process)
