"""Runs callbacks under the reactor for asyncio, where a program awaits both futures and Deferreds, as in Scrapy."""

from __future__ import annotations

import sys
from collections.abc import Coroutine, Generator
from functools import partial
from typing import Any

from twisted.internet.defer import Deferred

from hraft.client.drivers.interface import BackgroundTask

#: An event loop has only weak references to its tasks.
_tasks: set[object] = set()


def start_in_asyncio(reactor: Any, work: BackgroundTask) -> bool:
    """Start a task of asyncio, in which `asyncio.timeout` works, too. Return False if the reactor runs on no event loop."""
    module = sys.modules.get("twisted.internet.asyncioreactor")
    # `__self__` leads through a proxy of the reactor.
    if module is None or not isinstance(getattr(reactor.callLater, "__self__", None), module.AsyncioSelectorReactor):
        return False
    import asyncio

    try:
        loop = asyncio.get_running_loop()
    except RuntimeError:
        return False
    task = asyncio.ensure_future(_AwaitingDeferreds(work(), loop))
    _tasks.add(task)
    task.add_done_callback(_tasks.discard)
    return True


class _AwaitingDeferreds:
    """Passes on what a coroutine waits for to its task, with a future in the place of each Deferred."""

    def __init__(self, coroutine: Coroutine[Any, Any, None], loop: Any) -> None:
        self._coroutine = coroutine
        self._loop = loop

    def __await__(self) -> Generator[Any, None, None]:
        resume = partial(self._coroutine.send, None)
        while True:
            try:
                awaited = resume()
            except StopIteration:
                return
            resume = partial(self._coroutine.send, None)
            try:
                if isinstance(awaited, Deferred):
                    yield from _when_fired(awaited).asFuture(self._loop)
                else:
                    yield awaited
            except BaseException as error:
                resume = partial(self._coroutine.throw, error)


def _when_fired(awaited: Deferred[Any]) -> Deferred[None]:
    """Fire after another Deferred, which keeps its result: a coroutine takes that from there when it is resumed."""

    def cancel(_: object) -> None:
        awaited.cancel()
        awaited.addErrback(lambda _: None)  # The coroutine gets the cancellation of its task instead.

    def pass_on(result: object) -> object:
        if not fired.called:
            fired.callback(None)
        return result

    fired: Deferred[None] = Deferred(cancel)
    awaited.addBoth(pass_on)
    return fired
