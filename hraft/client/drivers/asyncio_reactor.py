"""Runs application callbacks under Twisted's asyncio reactor.

With that reactor, which Scrapy uses for example, a callback may await both asyncio futures and Deferreds.
"""

import sys
from collections.abc import Coroutine, Generator
from functools import partial
from typing import Any

from twisted.internet.defer import Deferred

from hraft.client.drivers.interface import BackgroundTask

#: Keeps the running tasks alive, because an event loop holds only weak references to its tasks.
_tasks: set[object] = set()


def start_in_asyncio(reactor: Any, work: BackgroundTask) -> bool:
    """Start `work` as an asyncio task, so that it can use asyncio features such as `asyncio.timeout`.

    Return False, and start nothing, if `reactor` is not running on an asyncio event loop.
    """
    module = sys.modules.get("twisted.internet.asyncioreactor")
    # `reactor` may be a proxy. The `__self__` of one of its bound methods is the real reactor.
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
    """Wraps a coroutine so that it can await Deferreds inside an asyncio task.

    Each Deferred that the coroutine awaits is handed to the task as a future. Everything else is passed through unchanged.
    """

    def __init__(self, coroutine: Coroutine[Any, Any, None], loop: Any) -> None:
        self._coroutine = coroutine
        self._loop = loop

    def __await__(self) -> Generator[Any]:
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
    """Return a Deferred that fires with None once `awaited` has fired.

    `awaited` keeps its result, because the coroutine that awaits it reads the result from there when it resumes.
    """

    def cancel(_: object) -> None:
        awaited.cancel()
        # Discard the Deferred's failure. The coroutine receives the cancellation of its asyncio task instead.
        awaited.addErrback(lambda _: None)

    def pass_on(result: object) -> object:
        if not fired.called:
            fired.callback(None)
        return result

    fired: Deferred[None] = Deferred(cancel)
    awaited.addBoth(pass_on)
    return fired
