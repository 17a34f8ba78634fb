"""The drivers, behind one interface. A story is a coroutine; with the blocking driver, it is never suspended."""

import asyncio
import inspect
import threading
import time
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager

import hraft


async def done(result):
    """Return the result of a call of any driver."""
    if inspect.isawaitable(result):
        return await result
    return result


def run_blocking(coroutine):
    """Return the result of a coroutine that is never suspended."""
    try:
        coroutine.send(None)
    except StopIteration as end:
        return end.value
    raise AssertionError("a blocking story was suspended")


class Blocking:
    is_blocking = True
    client_name = "BlockingClient"
    stack = ExitStack

    def preload(self) -> None:
        """Import what all cases need, without installing a reactor."""
        getattr(hraft, self.client_name)

    def client(self):
        return getattr(hraft, self.client_name)()

    def run(self, story) -> None:
        run_blocking(story())

    async def pause(self, seconds: float) -> None:
        time.sleep(seconds)

    def spawn(self, function):
        """Run a coroutine function as a task of the program. Return a coroutine function that stops and awaits the task."""

        async def stop():
            is_stopped.set()
            thread.join()

        async def until_stopped():
            is_stopped.wait()

        is_stopped = threading.Event()
        thread = threading.Thread(target=lambda: run_blocking(function(until_stopped)), daemon=True)
        thread.start()
        return stop

    async def enter(self, manager):
        return manager.__enter__()

    async def leave(self, manager) -> None:
        manager.__exit__(None, None, None)

    async def push(self, stack, manager):
        return stack.enter_context(manager)

    @asynccontextmanager
    async def block(self, manager):
        with manager as result:
            yield result

    def iterator(self, iterable):
        return iter(iterable)

    async def step(self, iterator):
        return next(iterator, "the end")

    async def first(self, iterable):
        for item in iterable:
            return item


class Asyncio(Blocking):
    is_blocking = False
    client_name = "AsyncioClient"
    stack = AsyncExitStack

    def run(self, story) -> None:
        asyncio.run(story())

    async def pause(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    def spawn(self, function):
        async def stop():
            task.cancel()
            try:
                await task
            except asyncio.CancelledError:
                assert task.cancelled(), "the callback was cancelled"

        task = asyncio.ensure_future(function(asyncio.Event().wait))
        return stop

    async def enter(self, manager):
        return await manager.__aenter__()

    async def leave(self, manager) -> None:
        await manager.__aexit__(None, None, None)

    async def push(self, stack, manager):
        return await stack.enter_async_context(manager)

    def block(self, manager):
        return manager

    def iterator(self, iterable):
        return aiter(iterable)

    async def step(self, iterator):
        return await anext(iterator, "the end")

    async def first(self, iterable):
        async for item in iterable:
            return item


class Twisted(Asyncio):
    client_name = "TwistedClient"

    def run(self, story) -> None:
        from twisted.internet import defer, task

        async def when_running(reactor):
            await self.pause(0)
            try:
                await story()
            except Exception as error:
                errors.append(error)

        errors = []
        try:
            task.react(lambda reactor: defer.Deferred.fromCoroutine(when_running(reactor)))
        except SystemExit as end:
            if end.code:
                raise
        if errors:
            raise errors[0]

    async def pause(self, seconds: float) -> None:
        from twisted.internet import reactor, task

        await task.deferLater(reactor, seconds)

    def spawn(self, function):
        from twisted.internet.defer import CancelledError, Deferred

        async def stop():
            task.cancel()
            await task

        task = Deferred.fromCoroutine(function(Deferred))
        task.addErrback(lambda failure: failure.trap(CancelledError))
        return stop


class TwistedOnAsyncio(Twisted):
    def preload(self) -> None:
        super().preload()
        __import__("twisted.internet.asyncioreactor")

    def run(self, story) -> None:
        from twisted.internet import asyncioreactor

        loop = asyncio.new_event_loop()
        asyncio.set_event_loop(loop)
        asyncioreactor.install(loop)
        super().run(story)


HOSTS = {"blocking": Blocking(), "asyncio": Asyncio(), "twisted": Twisted(), "twisted on asyncio": TwistedOnAsyncio()}
