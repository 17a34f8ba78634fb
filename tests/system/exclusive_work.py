"""The work that test_exclusive_work.py puts into each recipe, and the hosts that run the recipes.

Two programs run in one folder, with the roles "first" and "second". Each reports an event by creating the file ROLE.EVENT.
The work continues until the test creates the file ROLE.may-end, even if the work is interrupted, like a slow clean-up.

The work holds a file lock of the operating system, which also ends with its process. So an overlap is detected without a clock.
"""

import asyncio
import fcntl
import os
import signal
import time
from contextlib import contextmanager
from pathlib import Path

ROLE = os.environ["ROLE"]
#: The second program asks for a later period, because it would skip a job that the first has done.
PERIOD = {"first": "2027-03", "second": "2027-04"}[ROLE]
POLL_SECONDS = 0.02


def note(event):
    Path(f"{ROLE}.{event}").touch()


def may_end():
    return Path(f"{ROLE}.may-end").exists()


@contextmanager
def stretch():
    """Mark a stretch of work, which begins by overwriting a shared output file."""
    with Path("work.flock").open("a") as file:
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            note("overlapped")
        Path("output").write_text(ROLE)
        note("began")
        try:
            yield
        finally:
            if Path("output").read_text() != ROLE:
                note("lost-output")
            note("ended")


def _wait():
    time.sleep(POLL_SECONDS)
    while not may_end():
        time.sleep(POLL_SECONDS)


async def wait_async():
    await asyncio.sleep(POLL_SECONDS)
    while not may_end():
        await asyncio.sleep(POLL_SECONDS)


def work(*_):
    with stretch():
        try:
            _wait()
        except KeyboardInterrupt, SystemExit:
            note("reacted")
            _wait()
            raise


async def async_work(*_, **__):
    with stretch():
        try:
            await wait_async()
        except asyncio.CancelledError:
            note("reacted")
            await wait_async()
            raise


def run_in_asyncio(main):
    """Run `main(client)` in a task, which SIGUSR1 cancels."""
    from hraft import AsyncioClient

    async def host():
        async with AsyncioClient() as client:
            task = asyncio.create_task(main(client))
            task.add_done_callback(lambda _: note("reacted"))
            asyncio.get_running_loop().add_signal_handler(signal.SIGUSR1, task.cancel)
            await task

    asyncio.run(host())


def run_in_twisted(start):
    """Call `start` in the reactor. SIGUSR1 cancels the Deferred that it returns."""
    from twisted.internet import reactor

    def host():
        result = start()
        result.addBoth(lambda _: note("reacted"))
        signal.signal(signal.SIGUSR1, lambda *_: reactor.callFromThread(result.cancel))

    reactor.addSystemEventTrigger("before", "shutdown", note, "reacted")
    reactor.callWhenRunning(host)
    reactor.run()


def run_service(service):
    """Start and stop a Twisted service as `twistd` does."""
    from twisted.internet import reactor

    reactor.addSystemEventTrigger("before", "shutdown", service.stopService)
    reactor.callWhenRunning(service.startService)
    reactor.run()


def run_in_django(view):
    """Send one request to a view. SIGUSR1 disconnects the browser."""
    import django
    from django.conf import settings
    from django.core.handlers.asgi import ASGIHandler
    from django.urls import path

    class Urls:
        urlpatterns = (path("", view),)

    class Handler(ASGIHandler):
        async def get_response_async(self, request):
            try:
                return await super().get_response_async(request)
            finally:
                note("reacted")

    async def host():
        received = asyncio.Queue()
        received.put_nowait({"type": "http.request"})
        asyncio.get_running_loop().add_signal_handler(signal.SIGUSR1, received.put_nowait, {"type": "http.disconnect"})
        await Handler()({"type": "http", "method": "GET", "path": "/"}, received.get, asyncio.Queue().put)
        await asyncio.Event().wait()  # A server outlives its requests.

    settings.configure(ROOT_URLCONF=Urls)
    django.setup()
    asyncio.run(host())


def run_in_uvicorn(app):
    import uvicorn

    class Server(uvicorn.Server):
        async def shutdown(self, sockets=None):
            await super().shutdown(sockets)
            note("reacted")

    Server(uvicorn.Config(app, port=0)).run()


def run_in_trio(main):
    """Run `main(client)` in a cancel scope, which SIGUSR1 cancels."""
    import trio

    from hraft import BlockingClient

    async def cancel_at_signal(scope):
        with trio.open_signal_receiver(signal.SIGUSR1) as signals:
            await anext(signals)
        scope.cancel()
        note("reacted")

    async def host(client):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(cancel_at_signal, nursery.cancel_scope)
            await main(client)
            nursery.cancel_scope.cancel()

    with BlockingClient() as client:
        trio.run(host, client)


def run_in_celery(task, **limits):
    """Run a task once in a real worker with a child process. The time limits apply only to the first program."""
    from celery import Celery, signals

    app = Celery(broker="memory://")
    signals.worker_shutting_down.connect(lambda **_: note("reacted"), weak=False)
    if ROLE != "first":
        limits = {}
    task.apply_async(**limits)
    app.worker_main(["worker", "--concurrency", "1", "--without-mingle", "--without-gossip"])


class OutputPipeline:
    """A Scrapy pipeline that works from the opening of its output until the end of its closing upload."""

    def open_spider(self):
        self.stretch = stretch()
        self.stretch.__enter__()

    async def close_spider(self):
        note("reacted")
        await wait_async()
        self.stretch.__exit__(None, None, None)


if __name__ == "__main__":
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, lambda *_: note("reacted"))
    work()
