"""The program that `hosts.py` runs in each host. It uses only public names, and appends what it sees to `notes`.

It works until its folder has the file `rest`, and then stays alive, so that a lock without an owner would still be renewed.
"""

import asyncio
import faulthandler
import json
import multiprocessing
import os
import random
import signal
import subprocess
import sys
import threading
import time
import traceback
from contextlib import suppress

from pydantic import BaseModel, field_validator

import hraft
from hraft import AsyncioClient, BlockingClient, LockLost, LockTimeout, OutcomeUnknown, Unavailable

USERS_COUNT, TTL_SECONDS, PATIENCE_SECONDS = 50, 3, 60
#: What a stalling node or a busy machine can cause.
EXCUSED = (LockLost, LockTimeout, OutcomeUnknown, Unavailable)


class Settings(BaseModel):
    size: int = 0

    @field_validator("size")
    @classmethod
    def slowly(cls, size):
        for _ in range(20):  # Each pause is a point at which Python can end this thread.
            time.sleep(0.001)
        return size


faulthandler.enable()  # So the crash of a worker is in the log, whatever the host says about it.
notes = os.open("notes", os.O_WRONLY | os.O_APPEND)
client = BlockingClient()
settings = client.mirror("settings/", model=Settings)
users = client.mirror("user/")


def note(*words):
    os.write(notes, f"{json.dumps(words)}\n".encode())


def expect(expected, actual):
    if expected != actual:
        note("fault", f"expected {expected!r}, and got {actual!r}")


# --- time limits ------------------------------------------------------------------------------------


class TimeLimit(Exception):
    pass


def within(seconds, function, error=TimeLimit):
    """Call a function with the kind of time limit that this host has. Threads have none."""

    def interrupt(*_):
        raise error

    if "gevent" in sys.modules:
        with sys.modules["gevent"].Timeout(seconds, error):
            function()
    elif threading.current_thread() is threading.main_thread():
        signal.signal(signal.SIGALRM, interrupt)
        try:
            signal.setitimer(signal.ITIMER_REAL, seconds)
            function()
        finally:
            signal.setitimer(signal.ITIMER_REAL, 0)
    else:
        function()


class Limits:
    """Chooses time limits that end about half of the calls, however fast the machine is."""

    seconds = 0.02

    def choose(self, chance):
        return chance.uniform(0.1, 2) * self.seconds

    def met(self):
        self.seconds *= 0.9

    def exceeded(self):
        self.seconds *= 1.1
        note("interrupted")


limits = Limits()


# --- steps ------------------------------------------------------------------------------------------


def read(chance):
    for number in chance.sample(range(USERS_COUNT), 5):
        key = f"user/{number}"
        expect(key.encode(), client.get(key).value)
        expect(key.encode(), users[str(number)].value)


def write(chance):
    key = f"own/{chance.random()}"
    with client.watch(key) as changes:
        client.put(key, key)
        expect([key.encode()], [event.record.value for event in next(changes).events])
    expect(key.encode(), client.get(key).value)


def change_settings(_):
    size = client.increment("settings/size")
    settings.sync()
    expect(size, min(size, settings.value.size))


def start_subprocess(_):
    expect(0, subprocess.run(["true"]).returncode)


def note_holder(lock, fence, began_at):
    ended_at = time.monotonic()
    if lock.is_held:
        note("held", fence.revision, began_at, ended_at)


def hold():
    lock = client.lock("shared", ttl_seconds=TTL_SECONDS, timeout_seconds=TTL_SECONDS)
    with lock as fence:
        began_at = time.monotonic()
        lock.put("holder", str(fence.revision))
        note_holder(lock, fence, began_at)


def hold_with_limit(chance):
    try:
        within(limits.choose(chance), hold)
        limits.met()
    except TimeLimit:
        limits.exceeded()


#: A lock that each process keeps, and the event of its loss.
kept = {}


def keep_lock(chance):
    if os.getpid() not in kept:
        lock, lost = client.lock(f"kept/{chance.random()}", ttl_seconds=TTL_SECONDS), threading.Event()
        lock.on_lost(lost.set)
        lock.acquire()
        kept[os.getpid()] = lock, lost
    lock, lost = kept[os.getpid()]
    if not lock.is_held and not lost.is_set() and not lost.wait(PATIENCE_SECONDS / 2):
        note("fault", "a lock was lost without on_lost")


STEPS = [read, read, write, change_settings, start_subprocess, keep_lock, keep_lock, *[hold_with_limit] * 9]
STEPS_WITHOUT_LIMITS = [read, write, change_settings, lambda _: hold()]


def work(seed, steps_count=sys.maxsize, passing=(), steps=STEPS):
    chance, process_id = random.Random(seed), os.getpid()
    for _ in range(steps_count):
        if os.path.exists("rest"):
            return
        try:
            chance.choice(steps)(chance)
            note("step", time.monotonic())
        except EXCUSED:
            note("excused")
        except passing:
            raise
        except Exception:
            note("fault", traceback.format_exc())
        if process_id != os.getpid():
            note("fault", "the work goes on in a subprocess")


# --- hosts ------------------------------------------------------------------------------------------


def wsgi(environment, respond):
    work(environment["PATH_INFO"], 10)
    respond("200 OK", [])
    return [json.dumps(environment["PATH_INFO"]).encode()]


def asgi():
    """Return an application with an asyncio client in its event loop, and the blocking one in threads."""
    other = AsyncioClient()

    async def hold_here():
        lock = other.lock("shared", ttl_seconds=TTL_SECONDS)
        async with lock as fence:
            began_at = time.monotonic()
            await lock.put("holder", str(fence.revision))
            note_holder(lock, fence, began_at)

    async def work_here(chance):
        keys = [f"user/{number}".encode() for number in chance.sample(range(USERS_COUNT), 5)]
        expect(keys, [pair.value for pair in await asyncio.gather(*map(other.get, keys))])
        try:
            await asyncio.wait_for(hold_here(), limits.choose(chance))
            limits.met()
        except TimeoutError:
            limits.exceeded()

    async def app(scope, receive, send):
        if scope["type"] == "lifespan":
            async with other:
                await receive()
                await send({"type": "lifespan.startup.complete"})
                await receive()
            await send({"type": "lifespan.shutdown.complete"})
            return
        await asyncio.to_thread(work, scope["path"], 2)
        with suppress(*EXCUSED):
            await work_here(random.Random(scope["path"]))
        await send({"type": "http.response.start", "status": 200})
        await send({"type": "http.response.body", "body": json.dumps(scope["path"]).encode()})

    return app


def celery():
    """Return an application whose worker gives itself tasks, which run into their soft time limit."""
    from billiard.pool import SIG_SOFT_TIMEOUT, soft_timeout_sighandler
    from celery import Celery, signals
    from celery.exceptions import SoftTimeLimitExceeded

    app = Celery("hosted", broker="memory://")
    app.conf.update(worker_enable_remote_control=False, broker_transport_options={"polling_interval": 0.05})

    @app.task(name="task", soft_time_limit=0.2, throws=(SoftTimeLimitExceeded, TimeLimit))
    def task(seed):
        try:
            # The task must also be able to end by itself. Celery signals the soft limit only once, and the exception is lost if
            # the limit of `hold_with_limit` expires at the same time, because `TimeLimit` then replaces it.
            work(seed, 500, passing=SoftTimeLimitExceeded)
        except SoftTimeLimitExceeded:
            signal.setitimer(signal.ITIMER_REAL, 0)

    discarded = []

    def on_unraisable(report):
        """Excuse a time limit that Python discards in a finalizer or weakref callback, unless that code belongs to hraft."""
        folder = os.path.dirname(hraft.__file__) + os.sep
        is_ours = any(frame.filename.startswith(folder) for frame in traceback.extract_tb(report.exc_traceback))
        if report.exc_type in (SoftTimeLimitExceeded, TimeLimit) and not is_ours:
            discarded.append(report.exc_type)
        elif report.exc_type is AttributeError and "'SocketIO' object" in str(report.exc_value):
            pass  # The time limit has interrupted the standard library's constructor, and the finalizer misses an attribute.
        else:
            sys.__unraisablehook__(report)

    sys.unraisablehook = on_unraisable

    @app.task(name="checking_task", soft_time_limit=0.2, throws=(SoftTimeLimitExceeded,))
    def checking_task(seed):
        """Work without a second time limit until the soft limit is signalled, and note whether its exception arrives."""
        signalled_stacks = []
        discarded.clear()

        def on_soft_limit(number, frame):
            signalled_stacks.append(traceback.extract_stack(frame))
            soft_timeout_sighandler(number, frame)

        chance = random.Random(seed)
        try:
            signal.signal(SIG_SOFT_TIMEOUT, on_soft_limit)
            while not signalled_stacks and not os.path.exists("rest"):
                work(chance.random(), 1, passing=SoftTimeLimitExceeded, steps=STEPS_WITHOUT_LIMITS)
            if signalled_stacks and not discarded:
                note("fault", f"a soft limit was signalled, but has not arrived:\n{''.join(signalled_stacks[0].format())}")
        except SoftTimeLimitExceeded:
            note("soft limit")

    def send_tasks(**_):
        for seed in range(300):
            checking_task.delay(seed)
            task.delay(seed)

    signals.worker_ready.connect(send_tasks, weak=False)
    return app


def work_until_end(seed):
    note("process")
    work(seed)
    while not os.path.exists("end"):
        time.sleep(0.02)


def processes():
    """Start a process by each method, while this one holds a lock and has connections."""
    children = []
    keep_lock(random.Random(0))
    for method in ("spawn", "forkserver", "fork"):
        children.append(multiprocessing.get_context(method).Process(target=work_until_end, args=(method,)))
        children[-1].start()
    work_until_end("parent")
    for child in children:
        child.join()
        expect(0, child.exitcode)


def rows(seed):
    with suppress(*EXCUSED), client.lock(f"rows/{seed}"):
        yield


def script(seed):
    """Exit with the status 7 in the middle of some work, sometimes with a generator that holds a lock."""
    chance = random.Random(f"end of {seed}")
    if seed % 2:
        unfinished = sys.modules["__main__"].unfinished = rows(seed)
        next(unfinished, None)
    work(seed, chance.randrange(30))
    with suppress(*EXCUSED):
        client.increment("settings/size")
        within(chance.uniform(0.001, 0.02), lambda: (hold(), write(chance)), SystemExit(7))
    sys.exit(7)
