"""Gives clients, watches and mirrors new working parts in a child process. That makes no connection.

Locks, elections and jobs need nothing: each acquisition begins at the client, and one of the parent does not count.
"""

from __future__ import annotations

import os
import threading
from weakref import ref

from hraft.client.drivers.descriptors import leave_sockets_to_parent


class Inherited:
    """An object that a child process can use."""

    def _follow_forks(self) -> None:
        """Call this when the object is complete."""
        # The callback runs no Python code, in which an exception of a signal handler would be lost.
        _objects[ref(self, _objects.pop)] = None

    def _after_fork(self) -> None:
        """Replace the parts that belong to the parent, and keep all that the program has set."""
        raise NotImplementedError


#: In the order of their creation, so each client comes before its watches and mirrors.
_objects: dict[ref[Inherited], None] = {}
#: The process that they belong to.
_process_id = os.getpid()
#: A lock for each process, because a child may inherit that of its parent while it is held.
_forking: dict[int, threading.Lock] = {}


def living_objects() -> list[Inherited]:
    """Return the objects of this process. In a child that has not used the client since a fork without hooks, there are none."""
    if _process_id != os.getpid():
        return []
    return [each for reference in _objects.copy() if (each := reference()) is not None]


def check_process() -> None:
    """Notice a fork. Each call does that, because uWSGI forks without running the hooks of Python."""
    global _process_id
    if _process_id != os.getpid():
        with _forking.setdefault(os.getpid(), threading.Lock()):
            if _process_id != os.getpid():
                leave_sockets_to_parent()
                for reference in _objects.copy():
                    if (each := reference()) is not None:
                        each._after_fork()
                _process_id = os.getpid()
                _forking.clear()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=check_process)
