"""Notices the end of a `with` statement even if an exception of a signal handler keeps its `__exit__` from doing anything.

No `try` can cover the last step of `__enter__`, or the first one of `__exit__`. But the statement looks `__exit__` up before it
calls `__enter__`, and keeps the result until it ends. So that result lives exactly as long as the block.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from threading import local
from typing import Any, TypeVar, cast
from weakref import ref

F = TypeVar("F", bound=Callable[..., None])

_latest = local()


class _Exit:
    def __init__(self, method: Callable[..., None]) -> None:
        self._method = method

    def __get__(self, manager: object, kind: type | None = None) -> Callable[..., None]:
        if manager is None:
            return self._method
        bound = partial(self._method, manager)
        _latest.exit = ref(bound)
        return bound


def owning_block(method: F) -> F:
    """Decorate an `__exit__`, so that `__enter__` can call `block_of`."""
    return cast(F, _Exit(method))


def block_of(manager: object) -> object:
    """Return an object that lives as long as the block that is being entered. Never keep it in a variable: tracebacks keep those.

    Only a `with` statement has such an object. After an ExitStack or the program has called `__enter__`, the block goes on
    without any reference, so the result is the class, which lives for ever.
    """
    found: Any = vars(_latest).pop("exit", None)
    if found and found() and found().args[0] is manager:
        return found()
    return type(manager)
