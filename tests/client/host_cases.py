"""Programs that fork, get signals or end at a bad moment: `python -m host_cases threads|gevent CASE [ARGUMENT]`.

Each one uses only public names, and prints "right" and nothing else.
"""

import sys

if sys.argv[1] == "gevent":
    from gevent import monkey

    monkey.patch_all()

import atexit
import faulthandler
import os
import random
import signal
import subprocess
import threading
import time
import warnings
from contextlib import suppress
from dataclasses import dataclass

#: These run after all hooks of hraft, because they are registered before its import.
last_hooks = []
atexit.register(lambda: [hook() for hook in last_hooks])

from hraft import BlockingClient, Closed, LockLost, OutcomeUnknown  # noqa: E402

if sys.argv[2] in ("handler_gives_back_and_exits", "limits_at_the_grant", "signals_beside_writers"):
    # Python warns if the exception of a handler arrives between the creation of a coroutine and its first step.
    warnings.filterwarnings("ignore", "coroutine .* was never awaited")
faulthandler.dump_traceback_later(50, exit=True)
PARENT = os.getpid()
KEY = f"{PARENT}-{time.time()}"
client = BlockingClient()
#: Lives until the interpreter clears this module.
kept = []


def say(text="right", write=os.write):
    write(1, text.encode() + b"\n")


def until(condition):
    while not condition():
        time.sleep(0.005)


def start(function, *arguments):
    if "gevent" in sys.modules:
        return sys.modules["gevent"].spawn(function, *arguments)
    thread = threading.Thread(target=function, args=arguments, daemon=True)
    thread.start()
    return thread


def watching_mirror(**options):
    """Return a mirror whose thread has its watch."""
    mirror = client.mirror(f"{KEY}-", **options)
    len(mirror)
    client.put(f"{KEY}-first", "1")
    until(lambda: "first" in mirror)
    return mirror


# --- forks ------------------------------------------------------------------------------------------


def subprocesses():
    def spin():  # It is ready to run at any moment.
        while os.getpid() == PARENT:
            time.sleep(0)
        say("a greenlet runs between the fork and the exec")

    watching_mirror()
    start(spin)
    for _ in range(3):
        subprocess.run(["true"], check=True)
    say()


def fork_during_calls():
    """Both processes go on with the same greenlets, each of which is in a call."""

    def call(key):
        while not stopped.is_set():
            try:
                assert key.encode() == client.get(key).value
                total = client.increment(f"{key}/{os.getpid()}")
                assert os.getpid() != PARENT or total == counts[key] + 1
                counts[key] += 1
            except Closed, OutcomeUnknown:
                assert os.getpid() != PARENT

    def go_on():
        before = dict(counts)
        until(lambda: all(counts[key] > before[key] + 2 for key in counts))
        client.put(f"{KEY}-{os.getpid()}", str(before))
        until(lambda: (pair := mirror.get(str(os.getpid()))) and pair.value == str(before).encode())

    counts, stopped = {f"{KEY}+{number}": 0 for number in range(4)}, threading.Event()
    mirror, lock = watching_mirror(), client.lock(KEY, ttl_seconds=60)
    lock.on_lost(lambda: say("lost"))
    for key in counts:
        client.put(key, key)
    threads = [start(call, key) for key in counts]
    with lock:
        for _ in range(3):
            go_on()
            if not (child := os.fork()):
                go_on()
                assert not lock.is_held
                stopped.set()
                lock.release()
                client.close()
                os._exit(0)
            assert 0 == os.waitpid(child, 0)[1]
        lock.put(KEY, "still mine")
    stopped.set()
    for thread in threads:
        thread.join()
    say()


def patch_after_fork():
    """The order of `gunicorn --preload --worker-class gevent`. A socket of gevent works only in the thread that has opened it."""
    changes = []
    client.mirror(f"{KEY}/", on_change=changes.append).sync()
    # Python warns about a fork in a process with threads, which is the subject of this case.
    warnings.filterwarnings("ignore", "This process .* is multi-threaded", DeprecationWarning)
    if not (child := os.fork()):
        from gevent import monkey

        warnings.simplefilter("ignore")
        monkey.patch_all()
        BlockingClient().put(f"{KEY}/a", "1")
        until(lambda: changes)  # The thread of the mirror has made a call, whose connection is idle now.
        for _ in range(20):
            client.increment(KEY)
        os._exit(0)
    assert 0 == os.waitpid(child, 0)[1]
    say()


# --- closing ----------------------------------------------------------------------------------------


def stalled_renewal(node_id):
    """The stall outlasts the lease. The first attempt that times out also closes the watch of the mirror."""
    import logging  # The client only logs in programs that have imported it.

    # This warning is true, and races with the end of the lease.
    logging.getLogger("hraft").addFilter(lambda record: not record.msg.startswith("no node serves requests"))
    watching_mirror()
    lost, lease = threading.Event(), client.lease(2)
    lease.on_lost(lost.set)
    os.kill(int(node_id), signal.SIGSTOP)
    lease.start_keepalive()
    lost.wait()
    say()


def end_of_mirror():
    with watching_mirror():
        time.sleep(0.05)
    say()


def soon(handler):
    """Call it in a signal handler when all wait, unless the machine is busy. Under gevent, that is in the hub."""
    signal.signal(signal.SIGALRM, lambda *_: handler())
    signal.setitimer(signal.ITIMER_REAL, 0.1)


def handler_closes(what):
    client.put(KEY, "for a session")
    with client.watch(KEY) as watch, suppress(Closed):
        soon({"watch": watch, "client": client}[what].close)
        assert [] == list(watch)
    say()


def handler_ends_campaign(how):
    other = BlockingClient()
    other.elect(KEY, ttl_seconds=600).campaign("first")
    election = client.elect(KEY, ttl_seconds=600)
    handler, error = {"resign": (election.resign, LockLost), "close": (client.close, Closed)}[how]
    signal.signal(signal.SIGALRM, lambda *_: handler())
    start(lambda: (until(lambda: other.count(f"{KEY}/") == 2), signal.setitimer(signal.ITIMER_REAL, 0.1)))
    with suppress(error):
        election.campaign("second")
        say("elected")
    until(lambda: other.count(f"{KEY}/") == 1)
    say()


def handler_gives_back_and_exits(what):
    if what == "election":
        (election := client.elect(KEY, ttl_seconds=600)).campaign("first")
        give_back = election.resign
    elif what == "lock":
        (lock := client.lock(KEY, ttl_seconds=600)).acquire()
        give_back = lock.release
    else:
        lease = client.lease(600).start_keepalive()
        client.put(f"{KEY}/key", "", lease=lease.id)
        give_back = lease.revoke
    last_hooks.append(lambda: say("still held" if BlockingClient().count(f"{KEY}/") else "right"))
    soon(lambda: (give_back(), client.close(), sys.exit()))
    time.sleep(60)


class TimeLimit(Exception):
    pass


def limits_at_the_grant(limits_count):
    """Each time limit comes earlier if the last one has met the block, and otherwise later. So they gather at the grant."""

    def interrupt(*_):
        raise TimeLimit

    def hand_over(name, held, seconds):
        until(lambda: other.count(f"{name}/") == 2)
        signal.setitimer(signal.ITIMER_REAL, seconds)
        held.release()

    other, seconds = BlockingClient(), 0.003
    signal.signal(signal.SIGALRM, interrupt)
    for number in range(int(limits_count)):
        name, factor = f"{KEY}/{number}", 1.1
        (held := other.lock(name)).acquire()
        thread = start(hand_over, name, held, seconds)
        with suppress(TimeLimit), client.lock(name, ttl_seconds=8):
            factor = 0.9
            until(lambda: not signal.getitimer(signal.ITIMER_REAL)[0])
            time.sleep(0.1)
        seconds *= factor
        thread.join()
    deadline = time.monotonic() + 25
    while left_count := other.count(f"{KEY}/"):
        assert time.monotonic() < deadline, f"{left_count} locks without an owner are still renewed"
        time.sleep(0.1)
    say()


def signals_beside_writers(signals_count):
    """Each exception of a handler reaches the main thread as it is, and each write of the others is done once."""

    def interrupt(*_):
        raised.append(True)
        raise TimeLimit

    def write(key):
        total = 0
        while not stopped.is_set():
            total += 1
            assert total == client.increment(key)

    chance, stopped, raised = random.Random(1), threading.Event(), []
    signal.signal(signal.SIGALRM, interrupt)
    client.put(KEY, "for the imports")
    threads = [start(write, f"{KEY}/{number}") for number in range(4)]
    for _ in range(int(signals_count)):
        raised.clear()
        with suppress(TimeLimit):
            signal.setitimer(signal.ITIMER_REAL, chance.uniform(0.0001, 0.005))
            while not raised:
                client.put(KEY, "main")
            say("a signal was lost")
    stopped.set()
    for thread in threads:
        thread.join()
    client.put(KEY, "last")
    say()


# --- the exit ---------------------------------------------------------------------------------------


def unfinished_generator(what):
    def rows():
        arguments = {"once": (KEY, "1"), "lease": ()}.get(what, (KEY,))
        with getattr(client, what)(*arguments) as _:
            yield

    kept.append(rows())
    next(kept[0])
    say()


def destructor_closes():
    class Owner:
        def __del__(self, say=say):
            self.client.close()
            say()

    kept.append(owner := Owner())
    owner.client = BlockingClient(os.environ["HRAFT_ENDPOINTS"].replace("127.0.0.1", "localhost"))
    owner.client.put(KEY, "for a session")
    owner.watch = owner.client.watch(KEY).__enter__()  # It takes the idle connection, so `close` needs a look-up.


def exit_during(what):
    """The program ends while a thread of the client runs its code. Compiled code would crash if that were cut off."""

    def work(*_):
        if not began.is_set():
            began.set()
            ending.wait()
            time.sleep(0.2)
            say()

    @dataclass
    class Settings:
        size: int = 0

        def __post_init__(self):
            if self.size:
                work()

    began, ending = threading.Event(), threading.Event()
    last_hooks.append(ending.set)
    if what == "on_lost":
        lease = client.lease(1).start_keepalive()
        lease.on_lost(work)
        start(client.revoke, lease.id).join()
    else:
        mirror = client.mirror(f"{KEY}/", **({"on_change": work} if "on_change" in what else {"model": Settings}))
        mirror.sync()
        client.put(f"{KEY}/size", "1")
    began.wait()
    if what.startswith("closed"):
        mirror.close()


def endless_callback():
    began = threading.Event()
    watching_mirror(on_change=lambda _: (began.set(), time.sleep(600)))
    began.wait()
    say()


def exit_hook(when):
    @dataclass
    class Settings:
        size: int = 0

    def hook():
        lock.put(f"{KEY}-size", "1")
        until(lambda: mirror.value.size == 1)
        client.put(f"{KEY}-size", "2")
        mirror.sync()
        assert 2 == mirror.value.size
        lock.release()
        assert lock.holder() is None
        client.close()
        say()

    mirror, lock = client.mirror(f"{KEY}-", model=Settings), client.lock(KEY, ttl_seconds=60)
    mirror.sync()
    lock.acquire()
    {"first": atexit.register, "last": last_hooks.append}[when](hook)


globals()[sys.argv[2]](*sys.argv[3:])
