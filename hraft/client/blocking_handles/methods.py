"""Turns coroutine methods into blocking ones, and refuses to block an event loop."""

from __future__ import annotations

import builtins
import functools
import sys
from collections.abc import Callable, Coroutine
from typing import Any, Concatenate, Generic, ParamSpec, TypeVar

from hraft.client.blocking_handles.forks import check_process
from hraft.client.drivers.blocking import clean_up, run
from hraft.client.drivers.interface import in_asyncio_task
from hraft.client.routing.scope import ABANDONED, Scope
from hraft.old_names import OldName

P = ParamSpec("P")
T = TypeVar("T")
W = TypeVar("W")


class Wrapper(Generic[W]):
    """The blocking counterpart of an object with coroutine methods."""

    _wrapped: W
    wrapped = OldName("_wrapped")


def blocking(method: Callable[Concatenate[Any, P], Coroutine[Any, Any, T]]) -> Callable[Concatenate[Any, P], T]:
    """Turn a coroutine method of the wrapped object into a blocking one with the same arguments, result and docstring."""

    @functools.wraps(method)
    def call(self: Any, /, *arguments: P.args, **options: P.kwargs) -> T:
        check_place()
        return run(method(self._wrapped, *arguments, **options))

    return call


def ending(method: Callable[[Any], Coroutine[Any, Any, None]]) -> Callable[[Any], None]:
    """Like `blocking`, for a method that closes or releases something."""

    @functools.wraps(method)
    def call(self: Any, /) -> None:
        check_place()
        clean_up(method(self._wrapped))

    return call


def wrapping(kind: Callable[[Callable[[], W]], T], method: Callable[Concatenate[Any, P], W]) -> Callable[Concatenate[Any, P], T]:
    """Wrap the result of a method of the wrapped object, with the same arguments and docstring."""

    @functools.wraps(method)
    def call(self: Any, /, *arguments: P.args, **options: P.kwargs) -> T:
        check_process()
        return kind(lambda: method(self._wrapped, *arguments, **options))

    return call


def run_in(scope: Scope, acquire: Callable[[Scope], Coroutine[Any, Any, T]]) -> T:
    """Return the result of an acquisition. If the program gets an exception instead, even in the last step, it holds nothing."""
    try:
        return run(acquire(scope))
    except BaseException:
        scope.end(ABANDONED)
        raise


def check_place() -> None:
    """Raise RuntimeError where blocking would stop an event loop."""
    check_process()
    if problem := blocked_loop():
        raise RuntimeError(f"BlockingClient would block {problem}")


def blocked_loop() -> str:
    """Describe the event loop of this thread and the way out, or return "". In a notebook, blocking is harmless."""
    if in_asyncio_task() and not hasattr(builtins, "__IPYTHON__"):
        return "the event loop of asyncio: use AsyncioClient, or asyncio.to_thread"
    reactor: Any = sys.modules.get("twisted.internet.reactor")
    if reactor is not None and reactor.running:
        from twisted.python.threadable import isInIOThread

        if isInIOThread():
            return "the reactor: use TwistedClient, or deferToThread"
    return ""
