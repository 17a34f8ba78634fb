"""The same scenarios through each driver: asyncio, Twisted and blocking, against a real node."""

import asyncio
import os
import pickle
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Coroutine
from concurrent.futures import ThreadPoolExecutor
from datetime import date
from functools import partial
from pathlib import Path
from typing import Any, TypeAlias

import pytest
from pytest_twisted import ensureDeferred

import hraft
from hraft import (
    AsyncioClient,
    BlockingClient,
    Compare,
    ConditionFailed,
    Credentials,
    Get,
    LockLost,
    LockTimeout,
    Put,
    TwistedClient,
    Txn,
    Unavailable,
)
from hraft.client.client import Client
from hraft.client.drivers.asyncio import AsyncioDriver
from hraft.client.drivers.blocking import BlockingDriver, run
from hraft.client.drivers.interface import HttpRequest, ResponseLost
from hraft.client.drivers.tls import TlsFiles
from hraft.client.drivers.twisted import TwistedDriver
from hraft.client.errors import Closed
from tests.support import real_node
from tests.support.ports import free_ports
from tests.support.requirements import needs, needs_linux

pytestmark = pytest.mark.edge

Scenario: TypeAlias = Callable[[Client], Coroutine[Any, Any, None]]


node, endpoint = real_node.node, real_node.endpoint


def run_asyncio(endpoint: str, scenario: Scenario) -> None:
    """Run a scenario with AsyncioClient. In a thread, because pytest-twisted may run a reactor on this one's event loop."""

    async def main() -> None:
        async with AsyncioClient(endpoint) as client:
            await scenario(client)

    with ThreadPoolExecutor(1) as thread:
        thread.submit(asyncio.run, main()).result()


def run_blocking(endpoint: str, scenario: Scenario) -> None:
    """Run a scenario with BlockingClient. In a thread, because this one has a reactor."""

    def main() -> None:
        with BlockingClient(endpoint) as client:
            run(scenario(client._wrapped))

    with ThreadPoolExecutor(1) as thread:
        thread.submit(main).result()


async def keys(client: Client) -> None:
    """Any bytes are a key and a value; conditions and transactions; iteration over several pages."""
    await client.delete_prefix("", all_keys=True)
    for key in (bytes(range(1, 256)), b"\x00", b".", b"..", b"a/./b//", "ключ".encode(), b"%2F?#&=+ "):
        assert 1 == (await client.put(key, key)).version
        pair = await client.get(key)
        assert pair is not None
        assert (key, key) == (pair.key, pair.value)
        await client.delete(key)
    assert await client.get("a") is None
    await client.put("a", b"")
    with pytest.raises(ConditionFailed) as refused:
        await client.put("a", "2", if_absent=True)
    assert refused.value.current is not None
    done = await client.txn([Compare("a").version == 1], [Put("b", "x" * 300_000), Get("b")])
    assert done.succeeded
    assert 300_000 == len(done.results[1].pairs[0].value)  # type: ignore[union-attr]
    nested = await client.txn(then=[Txn([Compare("b").version == 0], otherwise=[Put("b", "")])])
    assert [False] == [result.succeeded for result in nested.results]  # type: ignore[union-attr]
    assert done.results[1].pairs[0] == await client.get("b", revision=done.revision)  # type: ignore[union-attr]
    assert [b"a", b"b"] == [pair.key async for pair in client.items(page_size=1)]


async def watching(client: Client) -> None:
    """A watch delivers the changes in order, and ends when it is closed."""
    async with client.watch(prefix="w/") as watch:
        for number in range(3):
            await client.put("w/a", str(number))
        assert [b"0", b"1", b"2"] == [(await watch.__anext__()).events[0].record.value for _ in range(3)]  # type: ignore[union-attr]
    with pytest.raises(StopAsyncIteration):
        await watch.__anext__()
    if not client._caller.driver.is_blocking:
        without_block = client.watch("w/a")
        written = await client.put("w/a", "3")
        assert written.revision == (await without_block.__anext__()).revision
        without_block.close()
        crowded, ended = client.watch(prefix="w/crowd"), [client._caller.driver.latch() for _ in range(30)]

        errors: list[Exception] = []

        async def put(number: int) -> None:
            try:
                await client.put(f"w/crowd{number}", "")
            except Exception as error:
                errors.append(error)
            ended[number].set()

        for number in range(30):
            client._caller.driver.start(partial(put, number))
        for latch in ended:
            await latch.wait(60)
        assert [] == errors
        assert written.revision + 1 == (await crowded.__anext__()).revision
        crowded.close()


async def mirroring(client: Client) -> None:
    """A mirror is complete when its block begins, and follows the changes."""
    await client.put("mirror/a", "1")
    changed = client._caller.driver.latch()
    async with client.mirror("mirror/", on_change=lambda _: changed.set()) as mirror:
        assert {"a": "1"} == {name: pair.text for name, pair in mirror.items()}
        await client.put("mirror/a", "2")
        await changed.wait(60)
        assert "2" == mirror["a"].text
        assert mirror.age_seconds < 60
        for number in range(20):
            await client.put("mirror/a", str(number))
            await mirror.sync()
            assert str(number) == mirror["a"].text


async def locking(client: Client) -> None:
    """Locks exclude each other, are renewed, and their loss is noticed."""
    lock = client.lock("jobs", ttl_seconds=1, raise_if_lost=False)
    async with lock as fence:
        with pytest.raises(LockTimeout):
            await client.lock("jobs").acquire(0.2)
        while (await client.lease_times(lock.lease.id)).remaining_seconds > 0.8:
            pass  # Until some time has passed ...
        while (await client.lease_times(lock.lease.id)).remaining_seconds < 0.8:
            pass  # ... and the lease was renewed in the background.
        await lock.put("a", "1")
        await client.delete(fence.key)
        assert await lock.lease.ended()
        with pytest.raises(LockLost):
            await lock.put("a", "2")


async def election(client: Client) -> None:
    """The leader proclaims values, and observers see them."""
    candidate = client.elect("office")
    async with candidate.observe() as leaders:
        assert await leaders.__anext__() is None
        await candidate.campaign("me")
        first = await leaders.__anext__()
        assert first is not None
        assert b"me" == first.value
        await candidate.resign()


async def backup(client: Client) -> None:
    """A snapshot arrives completely."""
    pieces: list[bytes] = []
    await client.snapshot(pieces.append)
    assert b"".join(pieces).endswith(b"\n")


async def losses(client: Client) -> None:
    """A block whose lock or leadership was taken away does not end normally."""
    with pytest.raises(LockLost):
        async with client.lock("losses/lock") as lock:
            await client.delete(lock.key)
    with pytest.raises(LockLost):
        async with client.elect("losses/leader", "me") as leadership:
            await client.delete(leadership.fence.key)
    with pytest.raises(KeyError):
        async with client.lock("losses/lock") as lock:
            await client.delete(lock.key)
            raise KeyError("the program's own error")
    async with client.lock("losses/lock", raise_if_lost=False) as lock:
        await client.delete(lock.key)


async def jobs(client: Client) -> None:
    """A block that never tests its run completes nothing."""
    await client.delete_prefix("jobs/")
    with pytest.raises(TypeError, match="if run:"):
        async with client.once("jobs/bills", date(2027, 3, 1)):
            pass
    for is_first in (True, False):
        async with client.once("jobs/bills", date(2027, 3, 1)) as job_run:
            assert is_first == bool(job_run)
            if job_run:
                await job_run.put("jobs/result", job_run.period)
    assert "2027-03-01" == (await client.get("jobs/result")).text


async def long_lists(client: Client) -> None:
    """`get_many` returns more keys than a node puts into one page."""
    assert not await client.get_many("long/")
    for first in range(0, 1100, 100):
        await client.txn(then=[Put(f"long/{number:04}", "") for number in range(first, first + 100)])
    assert [b"long/%04d" % number for number in range(1100)] == [pair.key for pair in await client.get_many("long/")]
    await client.delete_prefix("long/")


SCENARIOS = [
    *(keys, watching, mirroring, locking, election, losses, jobs, long_lists),
    pytest.param(backup, marks=pytest.mark.as_admin),
]


@pytest.mark.parametrize("run_scenario", [run_asyncio, run_blocking])
@pytest.mark.parametrize("scenario", SCENARIOS)
def test_asyncio_and_blocking(endpoint: str, run_scenario: Callable[[str, Scenario], None], scenario: Scenario) -> None:
    """Both behave alike."""
    run_scenario(endpoint, scenario)


@pytest.mark.parametrize("scenario", SCENARIOS)
@ensureDeferred
async def test_twisted(endpoint: str, scenario: Scenario) -> None:
    """The Twisted client behaves like the others."""
    async with TwistedClient(endpoint) as client:
        await scenario(client)


@pytest.mark.parametrize("run_scenario", [run_asyncio, run_blocking])
def test_no_node(run_scenario: Callable[[str, Scenario], None]) -> None:
    """If nothing listens there, a call fails after about three seconds with the reason."""

    async def fails(client: Client) -> None:
        with pytest.raises(Unavailable, match=r"no node can be reached: http://localhost:\d+: connection refused"):
            await client.get("a")

    run_scenario(f"localhost:{free_ports(1)[0]}", fails)


def test_the_blocking_client(endpoint: str) -> None:
    """Its methods return plain values, its recipes work with `with` and `for`, and other threads can close them."""

    def script() -> None:
        with BlockingClient(endpoint) as client:
            client.delete_prefix("b/")
            with client.watch(prefix="b/") as watch:
                client.put("b/1", "1")
                assert b"1" == next(watch).events[0].record.value  # type: ignore[union-attr]
                closing = threading.Timer(0.05, watch.close)
                closing.start()
                assert [] == list(watch)
            with client.lease(30) as lease:
                client.put("b/2", "2", lease=lease.id)
                assert lease.is_held
            assert ["1"] == [pair.text for pair in client.items("b/")]
            with client.lock("b") as fence:
                assert client.txn([fence.holds], [Put("b/3", "3")]).succeeded
            chief = client.elect("c")
            chief.campaign("me")
            assert b"me" == next(chief.observe()).value  # type: ignore[union-attr]
            chief.resign()
        with pytest.raises(Closed):
            client.get("a")

    with ThreadPoolExecutor(1) as thread:
        thread.submit(script).result()


def test_a_blocking_response_that_close_cuts_off_is_lost_and_not_empty(endpoint):
    async def scenario():
        driver = BlockingDriver(TlsFiles(None, None, None))
        stream = await driver.send(HttpRequest("GET", f"{endpoint}/v1/status", {}, None, 30))
        await driver.close()
        await stream.read(30)

    with pytest.raises(ResponseLost):
        scenario().send(None)


def test_many_writes_at_once(endpoint: str) -> None:
    """More writes than a session keeps results for wait for each other, from coroutines and from threads."""

    async def write(client: Client) -> None:
        assert {1} == {put.version for put in await asyncio.gather(*(client.put(f"m/{number}", "x") for number in range(300)))}
        assert 300 == (await client.delete_prefix("m/")).deleted_count

    run_asyncio(endpoint, write)
    client = BlockingClient(endpoint)
    with ThreadPoolExecutor(20) as pool:
        assert {1} == {put.version for put in pool.map(lambda number: client.put(f"m/{number}", "x"), range(300))}
        pool.submit(client.close).result()


@ensureDeferred
async def test_the_wrong_client() -> None:
    """Each client names the right one where it cannot work."""

    async def call_blocking() -> None:
        BlockingClient("localhost:1").get("a")

    with ThreadPoolExecutor(1) as thread, pytest.raises(RuntimeError, match="use AsyncioClient"):
        thread.submit(asyncio.run, call_blocking()).result()
    with pytest.raises(RuntimeError, match=r"use TwistedClient.*-p no:twisted"):
        await call_blocking()
    with pytest.raises(RuntimeError, match="use TwistedClient"):
        await AsyncioClient("localhost:1").get("a")
    with ThreadPoolExecutor(1) as thread, pytest.raises(RuntimeError, match="use AsyncioClient"):
        thread.submit(asyncio.run, TwistedClient("localhost:1").get("a")).result()
    program = "import asyncio, hraft\nasyncio.run(hraft.TwistedClient('localhost:1').get('a'))"
    ended = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False)
    assert "use AsyncioClient" in ended.stderr


def test_closing_a_client_in_another_framework() -> None:
    """Under trio, `async with` shows the advice, and not an error of `close`."""

    async def script() -> None:
        async with AsyncioClient("localhost:1") as client:
            await client.get("a")

    with ThreadPoolExecutor(1) as thread, pytest.raises(RuntimeError, match=r"outside of asyncio.*with trio"):
        thread.submit(lambda: run(script())).result()


def test_one_client_in_many_event_loops(endpoint: str) -> None:
    """Django and Flask run each request in an event loop of its own, and several at once. All share one session for writes."""
    client = AsyncioClient(endpoint)
    with ThreadPoolExecutor(1) as thread:
        revision = thread.submit(lambda: asyncio.run(client.get_many("loops/"))).result().revision
    watch = client.watch("loops/watched", since=revision)

    async def request(number: int) -> int:
        async with client.lock("loops/lock"):
            counted = await client.get("loops/count")
            await client.put("loops/count", str(1 + int(counted.text if counted else 0)))
        return (await client.put(f"loops/{number}", "")).version

    async def change() -> str:
        await client.put("loops/watched", "")
        return (await watch.__anext__()).events[0].key.decode()

    with ThreadPoolExecutor(5) as pool:
        assert [1] * 20 == list(pool.map(lambda number: asyncio.run(request(number)), range(20)))
    with ThreadPoolExecutor(1) as thread:
        count = thread.submit(lambda: asyncio.run(client.get("loops/count"))).result()
        assert "20" == count.text  # type: ignore[union-attr]
        assert ["loops/watched"] * 2 == [thread.submit(lambda: asyncio.run(change())).result() for _ in range(2)]
        assert {} == client._caller.driver._sessions  # type: ignore[attr-defined]
        thread.submit(lambda: asyncio.run(client.close())).result()


PRELOADED_ASYNCIO = """
import asyncio, os, sys, warnings, hraft
client = hraft.AsyncioClient(sys.argv[1])
asyncio.run(client.put("afork/before", ""))
lock = client.lock("locked/afork", ttl_seconds=60)
asyncio.run(lock.acquire())
# A resolver's thread may still exist: aiodns keeps one, and in Python 3.12, `join` returns before a thread has really ended.
warnings.filterwarnings("ignore", "This process .* is multi-threaded", DeprecationWarning)
child = os.fork()
for number in range(5):
    key = f"afork/{bool(child)}{number}"
    assert key.encode() == asyncio.run(client.put(key, "")).key
if child:
    assert 0 == os.waitpid(child, 0)[1]
    assert 11 == asyncio.run(client.count("afork/"))
    asyncio.run(lock.put("afork/held", ""))
assert bool(child) == lock.is_held
asyncio.run(lock.release())
"""


def test_an_asyncio_client_after_a_fork(endpoint: str) -> None:
    """The cluster must not take the writes of the child for repetitions of the parent's."""
    ended = subprocess.run([sys.executable, "-c", PRELOADED_ASYNCIO, endpoint], capture_output=True, text=True, check=False)
    assert (0, "") == (ended.returncode, ended.stderr)


ASYNCIO_TASK = """
import asyncio, sys
from twisted.internet import asyncioreactor
asyncio.set_event_loop(asyncio.new_event_loop())  # Twisted 25.5 does not create the loop itself.
asyncioreactor.install()
from twisted.internet import reactor
import hraft

async def main():
    try:
        async with hraft.TwistedClient(sys.argv[1]) as client:
            async with client.lock("task"):
                done = await asyncio.gather(*(client.put(f"task/{number}", "") for number in range(100)))
                print(len(done))
                try:
                    await asyncio.wait_for(client.lock("task").acquire(), 0.1)
                except asyncio.TimeoutError:
                    print("cancelled")
    finally:
        reactor.stop()

reactor.callWhenRunning(lambda: asyncio.ensure_future(main()))
reactor.run()
"""


def test_the_twisted_client_in_a_task_of_asyncio(endpoint: str) -> None:
    """Scrapy runs each `async def` in such a task, which cannot wait for a Deferred."""
    ended = subprocess.run([sys.executable, "-c", ASYNCIO_TASK, endpoint], capture_output=True, text=True, check=False)
    assert (0, "100\ncancelled\n", "") == (ended.returncode, ended.stdout, ended.stderr)


TRIAL = """
from twisted.trial.unittest import TestCase
from twisted.internet.defer import Deferred
from hraft import TwistedClient

class Tests(TestCase):
    def test_clean(self):
        return Deferred.fromCoroutine(self.script())

    async def script(self):
        async with TwistedClient({endpoint!r}) as client:
            await client.put("t", "1")
            watch = client.watch("t")
            await watch.__aenter__()
            unfinished = Deferred.fromCoroutine(watch.__anext__())
            unfinished.addErrback(lambda failure: failure.trap(StopAsyncIteration))
            lease = (await client.lease(10)).start_keepalive()
            lock = client.lock("t")
            await lock.acquire()
"""


def test_a_clean_reactor(endpoint: str, tmp_path: Path) -> None:
    """After `close`, nothing is left in the reactor. Otherwise, trial would report an error."""
    (tmp_path / "test_clean.py").write_text(TRIAL.format(endpoint=endpoint))
    command = [sys.executable, "-m", "twisted.trial", str(tmp_path / "test_clean.py")]
    environment = {**os.environ, "PYTHONPATH": str(Path(hraft.__file__).parent.parent)}
    ended = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)
    assert "PASSED (successes=1)" in ended.stdout, ended.stdout + ended.stderr


FORK = """
import os, sys, hraft
client = hraft.BlockingClient(sys.argv[1])
client.put("fork/before", "")
lock = client.lock("fork")
lock.acquire()
child = os.fork()
name = "parent" if child else "child"
for number in range(5):
    assert f"fork/{name}{number}".encode() == client.put(f"fork/{name}{number}", name).key
if child:
    assert 0 == os.waitpid(child, 0)[1]
    lock.put("fork/held", "")
else:
    lock.release()  # It is the lock of the parent.
    client.close()
"""


def test_fork(endpoint: str) -> None:
    """A child process has its own session and connections. Otherwise its writes would look like retries of the parent's."""
    # Python warns about forks in a process with threads, such as the one that renews the lock.
    command = [sys.executable, "-W", "ignore::DeprecationWarning", "-c", FORK, endpoint]
    ended = subprocess.run(command, capture_output=True, text=True, check=False)
    assert (0, "") == (ended.returncode, ended.stderr)

    async def look(client: Client) -> None:
        assert 12 == await client.count("fork/") - len((await client.get_many("fork/lock-")).pairs)
        await client.delete_prefix("fork/")

    run_blocking(endpoint, look)


PRELOADED = """
import os, sys, hraft
from queue import SimpleQueue
from hraft import BlockingClient
client = BlockingClient(sys.argv[1])
lock, election, watch = client.lock("preload"), client.elect("preload"), client.watch("preload/key")
begun, closed = client.watch("preload/key"), client.watch("preload/key")
client.put("preload/key", "0")
with begun:
    client.put("preload/key", "1")
    assert "1" == next(begun).events[0].record.text
closed.close()
begun = client.watch("preload/key", since=begun.revision)
changes = SimpleQueue()
mirror = client.mirror("preload/k", on_change=changes.put)
assert "1" == mirror["ey"].text
leaders = client.elect("preload").observe()
assert next(leaders) is None
if child := os.fork():
    assert 0 == os.waitpid(child, 0)[1]
else:
    assert "1" == mirror["ey"].text
    with watch:
        client.put("preload/key", "2")
        assert "2" == next(watch).events[0].record.text
    assert "2" == next(begun).events[0].record.text
    mirror.sync()
    changes.get(timeout=60)
    assert "2" == mirror["ey"].text
    assert [] == list(closed)
    election.campaign("child")
    assert b"child" == next(leaders).value
    election.resign()
election.campaign("me")
assert b"me" == election.leader().value
election.resign()
with lock:
    lock.put("preload/held", "")
"""


def test_objects_that_were_created_before_a_fork(endpoint: str) -> None:
    """A lock, an election and a watch at module level work in the workers of Celery, and of gunicorn with --preload."""
    command = [sys.executable, "-W", "ignore:This process:DeprecationWarning", "-c", PRELOADED, endpoint]  # As in `test_fork`.
    ended = subprocess.run(command, capture_output=True, text=True, check=False)
    assert (0, "") == (ended.returncode, ended.stderr), ended.stderr


LATE_THREAD = """
import os, time
from hraft.client.drivers.threads import start_thread

class Last:
    def __del__(self, sleep=time.sleep):
        sleep(0.02)  # Now the new thread gets the processor.

last = Last()
os.sched_setaffinity(0, {min(os.sched_getaffinity(0))})
os.sched_setscheduler(0, os.SCHED_BATCH, os.sched_param(0))
start_thread(lambda: None, "late")
"""


@needs_linux
def test_an_exit_directly_after_the_start_of_a_thread():
    """A thread that begins to run after the exit must not read freed memory. The allocator would make that a crash."""
    environment = {**os.environ, "PYTHONMALLOC": "debug", "MALLOC_PERTURB_": "165"}
    assert [0] * 3 == [subprocess.run([sys.executable, "-c", LATE_THREAD], env=environment).returncode for _ in range(3)]


LATE_FORK = """
import faulthandler, os, threading, time
from hraft.client.drivers import forks
from hraft.client.drivers.threads import start_thread

def fork_during_the_exit():
    with forks.delaying_exit():
        has_begun.set()
        while not forks._exiting_threads:
            time.sleep(0.001)
        if os.fork() == 0:
            faulthandler.dump_traceback_later(20, exit=True)
            start_thread(lambda: None, "in the child")
            os.write(1, b"started")
            os._exit(0)

has_begun = threading.Event()
threading.Thread(target=fork_during_the_exit, daemon=True).start()
has_begun.wait()
"""


@needs_linux
def test_a_child_that_is_forked_during_the_exit_can_start_threads():
    ended = subprocess.run([sys.executable, "-c", LATE_FORK], capture_output=True, text=True)
    assert ended.stdout == "started" or "can't fork at interpreter shutdown" in ended.stderr


def test_a_client_as_an_argument_of_another_process() -> None:
    """`multiprocessing` pickles the arguments of a process that does not begin as a fork."""
    client = BlockingClient("localhost:1", deadline_seconds=7)
    old, new = client._wrapped._caller, pickle.loads(pickle.dumps(client))._wrapped._caller
    assert (old.timeouts, old.endpoints.urls) == (new.timeouts, new.endpoints.urls)


def test_a_lock_as_an_argument_of_another_process_names_the_way_out() -> None:
    lock = BlockingClient("localhost:1").lock("a")
    with pytest.raises(TypeError, match="pass the client instead"):
        pickle.dumps(lock)


def test_other_processes_do_not_need_the_secrets_in_the_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    """Programs remove them before they start other processes."""
    monkeypatch.setenv("HRAFT_ENDPOINTS", "localhost:7")
    monkeypatch.setenv("HRAFT_TOKEN", "tulip-99")
    client = BlockingClient()
    monkeypatch.delenv("HRAFT_ENDPOINTS")
    monkeypatch.delenv("HRAFT_TOKEN")
    pickled = pickle.loads(pickle.dumps(client))
    client._wrapped._after_fork()
    for caller in (pickled._wrapped._caller, client._wrapped._caller):
        assert caller.endpoints.urls == ("http://localhost:7",)
        assert caller.credentials == Credentials.of_token("tulip-99")


@needs("linux", hasattr(time, "CLOCK_BOOTTIME"), "only Linux has CLOCK_BOOTTIME")
def test_leases_expire_while_the_machine_is_suspended() -> None:
    """The clock of a lease must include the time of a suspension. time.monotonic does not."""
    for client in (AsyncioClient("localhost:1"), BlockingClient("localhost:1")._wrapped, TwistedClient("localhost:1")):
        clock = client._caller.driver.seconds
        assert (time.clock_gettime, time.CLOCK_BOOTTIME) == (clock.func, *clock.args)


def test_a_cancellation_that_arrives_with_the_result() -> None:
    """The task must be cancelled in each order of the two."""

    async def cancel_after(steps_count: int) -> None:
        latch = AsyncioClient("localhost:1")._caller.driver.latch()
        waiting = asyncio.ensure_future(latch.wait(60))
        for _ in range(5):
            await asyncio.sleep(0)
        latch.set()
        for _ in range(steps_count):
            await asyncio.sleep(0)
        if waiting.cancel():  # It is not done yet.
            with pytest.raises(asyncio.CancelledError):
                await waiting

    with ThreadPoolExecutor(1) as thread:
        for steps_count in range(5):
            thread.submit(asyncio.run, cancel_after(steps_count)).result()


@pytest.mark.parametrize("kind", [AsyncioDriver, BlockingDriver, TwistedDriver])
def test_periods_follow_a_wall_clock_that_a_test_has_replaced(kind, monkeypatch):
    monkeypatch.setattr(time, "time", lambda: 86_400.0)
    assert 86_400.0 == kind.wall_seconds()


#: Renames a private name in the source of a library while the library is imported, and then follows a key.
RENAMING_PROGRAM = """
import asyncio, re, sys
from importlib.machinery import SourceFileLoader

endpoint, library, name = sys.argv[1:]
get_code = SourceFileLoader.get_code

def renaming(self, module):
    if module.startswith(library) and name in (source := self.get_source(module)):
        return compile(re.sub(rf"\\b{name}\\b", "renamed", source), self.path, "exec")
    return get_code(self, module)

SourceFileLoader.get_code = renaming
import hraft

async def follow(client):
    async with client, client.watch("renamed") as watch:
        await client.put("renamed", "1")
        client._scope.driver.close_idle_connections(endpoint)
        print((await anext(watch)).events[0].record.text)

if library == "aiohttp":
    asyncio.run(follow(hraft.AsyncioClient(endpoint)))
else:
    from twisted.internet.task import react
    react(lambda reactor: follow(hraft.TwistedClient(endpoint)))
"""


@pytest.mark.parametrize("name", ["aiohttp proxy_headers_hash", "twisted.web _connections", "twisted.web ParseError"])
def test_a_client_works_after_a_library_has_renamed_a_private_name(endpoint, name):
    ended = subprocess.run([sys.executable, "-c", RENAMING_PROGRAM, endpoint, *name.split()], capture_output=True, text=True)
    assert ("1\n", "") == (ended.stdout, ended.stderr)
