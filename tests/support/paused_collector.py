"""Keeps the garbage collector out of a measurement."""

import gc
from contextlib import contextmanager


@contextmanager
def paused_collector():
    """A collection would close the coroutines that earlier tests have left, and their cleanup would count as measured work."""
    was_enabled = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        if was_enabled:
            gc.enable()
