"""Hands an application's calls from other threads to the reactor thread, because a node is not thread-safe."""

import logging
from collections.abc import Callable, Generator
from concurrent.futures import Future
from functools import partialmethod
from threading import get_ident
from typing import Any

from twisted.internet.defer import Deferred, maybeDeferred
from twisted.python import threadable


class ReactorThread:
    """The thread in which a reactor runs."""

    def __init__(self, reactor: Any) -> None:
        self._reactor = reactor
        self._id: int | None = None
        self._has_warned = False

    def register(self) -> None:
        """Record that the reactor runs in the current thread. Twisted records only the reactor that was started last."""
        self._id = get_ident()

    def is_elsewhere(self) -> bool:
        """Return whether the reactor is running, and in another thread than the caller."""
        return getattr(self._reactor, "running", False) and (self._id or threadable.ioThread) not in (None, get_ident())

    def call(self, function: Callable[..., Deferred[Any]], *arguments: Any) -> Deferred[Any]:
        """Call a function in the reactor thread, and return a Deferred that the calling thread can use."""
        self._reactor.callFromThread(self._warn_once, get_ident())
        return _SharedDeferred(self._reactor, lambda: function(*arguments))

    def _warn_once(self, caller_id: int) -> None:
        self.register()
        if caller_id != self._id and not self._has_warned:
            self._has_warned = True
            logging.getLogger("hraft").warning(
                "submit or read was called outside the reactor thread, where the state machine can change while you use it; "
                "call them with blockingCallFromThread, or from asyncio with `in_reactor`: "
                "docs/use/embedding.md#calls-from-asyncio-and-threads"
            )


class _SharedDeferred(Deferred[Any]):
    """The result of calling `work` in the reactor thread. Callbacks run in that thread too, and asyncio can await the result."""

    def __init__(self, reactor: Any, work: Callable[[], object]) -> None:
        super().__init__()
        self._reactor = reactor
        reactor.callFromThread(lambda: maybeDeferred(work).chainDeferred(self))

    def _in_reactor(self, method: Callable[..., object], /, *arguments: Any, **keywords: Any) -> Deferred[Any]:
        """Add a callback now, but let the reactor run it. Until then, the pause keeps other Deferreds from taking the result."""
        self.pause()
        method(self, *arguments, **keywords)
        self._reactor.callFromThread(self.unpause)
        return self

    addCallbacks: Any = partialmethod(_in_reactor, Deferred.addCallbacks)
    addCallback: Any = partialmethod(_in_reactor, Deferred.addCallback)
    addErrback: Any = partialmethod(_in_reactor, Deferred.addErrback)
    addBoth: Any = partialmethod(_in_reactor, Deferred.addBoth)

    def cancel(self) -> None:
        self._reactor.callFromThread(super().cancel)

    def asFuture(self, loop: Any) -> Any:
        import asyncio

        future: Future[Any] = Future()
        future.set_running_or_notify_cancel()  # Cancelling the asyncio task ends only the wait, and not the call.
        self.addCallbacks(future.set_result, lambda failure: future.set_exception(failure.value))
        return asyncio.wrap_future(future, loop=loop)

    def __await__(self) -> Generator[Any, None, Any]:
        try:
            # Twisted resumes the coroutine after the reactor has added all callbacks. asyncio rejects a Deferred instead.
            yield _SharedDeferred(self._reactor, lambda: None)
        except RuntimeError:
            pass  # Wait outside this clause, so that the error does not become the context of a later one.
        else:
            return (yield from super().__await__())
        return (yield from self.asFuture(None))
