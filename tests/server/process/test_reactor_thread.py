"""Calls of an embedded node from other threads. Each program has its own process, because it runs its own reactors."""

import subprocess
import sys
from textwrap import dedent

import pytest

pytestmark = pytest.mark.slow

PRELUDE = """
import asyncio, queue, threading
from concurrent.futures import ThreadPoolExecutor
from twisted.internet.asyncioreactor import AsyncioSelectorReactor
from twisted.internet.defer import Deferred
from twisted.internet.selectreactor import SelectReactor
from twisted.internet.task import deferLater
from twisted.internet.threads import blockingCallFromThread
from hraft import BadCommand, HraftService, parse_options

def thread_name(_=None):
    return threading.current_thread().name

class Count:
    def __init__(self, total=0):
        self.total, self.threads = total, set()
    def check(self, command):
        self.threads.add(thread_name())
    def apply(self, index, command):
        self.total += 1
        return self.total
    def snapshot(self):
        return [b"%d" % self.total]
    canonical_lines = snapshot
    def restored(self, lines):
        return Count(*map(int, lines))

def start(reactor, *options):
    options = ["--inmem", "--haddr", "127.0.0.1:0", "--raddr", "127.0.0.1:0", *options]
    service = HraftService(reactor, parse_options(options), Count())
    service.startService()
    threading.Thread(target=reactor.run, args=(False,), daemon=True, name="reactor").start()
    blockingCallFromThread(reactor, lambda: None)
    return service

reactor = SelectReactor()
hraft = start(reactor)
results = queue.Queue()
"""


def output_of(program: str, warnings_count: int = 1) -> str:
    done = subprocess.run([sys.executable, "-c", PRELUDE + dedent(program)], capture_output=True, text=True, timeout=60)
    assert [True] * warnings_count == ["docs/use/embedding.md#" in line for line in done.stderr.splitlines()], done.stderr
    return done.stdout.strip()


def test_an_asyncio_task_gets_results_and_errors() -> None:
    program = """
        async def main():
            print((await hraft.submit(b"1")).result)
            print((await hraft.submit(b"1").asFuture(asyncio.get_running_loop())).result)
            print(await hraft.read().addCallback(lambda count: count.total))
            try:
                await hraft.submit("no bytes")
            except BadCommand as error:
                assert not isinstance(error.__context__, RuntimeError)
                print("rejected")
        asyncio.run(main())
    """
    assert ["1", "2", "2", "rejected"] == output_of(program).split()


def test_calls_of_many_threads_run_in_the_reactor_thread() -> None:
    program = """
        with ThreadPoolExecutor(8) as pool:
            for _ in range(400):
                pool.submit(lambda: hraft.submit(b"1").addBoth(results.put))
        assert list(range(1, 401)) == sorted(results.get().result for _ in range(400))
        print(*hraft.node.state_machine.threads)
    """
    assert "reactor" == output_of(program)


def test_a_late_callback_reads_the_state_in_the_reactor_thread() -> None:
    program = """
        reading = hraft.read().addCallback(results.put)
        results.get()
        blockingCallFromThread(reactor, lambda: None)
        reading.addCallback(thread_name).addBoth(results.put)
        print(results.get())
    """
    assert "reactor" == output_of(program)


def test_a_command_is_applied_if_its_result_is_ignored_or_cancelled() -> None:
    program = """
        async def main():
            reactor.callFromThread(results.get)
            hraft.submit(b"1")
            hraft.submit(b"1").asFuture(asyncio.get_running_loop()).cancel()
        blockingCallFromThread(reactor, hraft.read)
        asyncio.run(main())
        results.put("continue")
        print(blockingCallFromThread(reactor, hraft.submit, b"1").result)
    """
    assert "3" == output_of(program)


def test_a_twisted_coroutine_can_start_in_an_asyncio_task() -> None:
    program = """
        async def submit():
            results.put((await hraft.submit(b"1")).result)
        async def main():
            Deferred.fromCoroutine(submit()).addErrback(results.put)
        asyncio.run(main())
        print(results.get())
    """
    assert "1" == output_of(program)


def test_right_calls_cause_no_warning_with_a_second_reactor_on_asyncio() -> None:
    program = """
        loop = asyncio.SelectorEventLoop()
        other = start(AsyncioSelectorReactor(loop))
        async def submit():
            return await other.submit(b"1").asFuture(loop)
        print(blockingCallFromThread(reactor, hraft.submit, b"1").result)
        print(asyncio.run_coroutine_threadsafe(submit(), loop).result().result)
    """
    assert ["1", "1"] == output_of(program, warnings_count=0).split()


def test_a_node_joins_without_the_global_reactor() -> None:
    program = """
        blockingCallFromThread(reactor, hraft.submit, b"1")
        second = SelectReactor()
        other = start(second, "--join", hraft.settings.http_address)
        while not other.is_started:
            blockingCallFromThread(second, deferLater, second, 0.02)
        print(blockingCallFromThread(second, other.submit, b"1").result)
    """
    assert "2" == output_of(program, warnings_count=0)


def test_a_right_call_before_the_first_tick_causes_no_warning() -> None:
    """Twisted's own record of the reactor thread names the second reactor here."""
    program = """
        start(SelectReactor())
        unstarted = HraftService(reactor, hraft.settings, Count())
        print(blockingCallFromThread(reactor, lambda: unstarted.read().addErrback(lambda failure: failure.type.__name__)))
    """
    assert "ReadFailed" == output_of(program, warnings_count=0)


def test_another_deferred_gets_the_result_after_the_callbacks() -> None:
    program = """
        gate, outer = threading.Event(), Deferred()
        reactor.callFromThread(gate.wait)
        outer.addCallback(lambda _: hraft.submit(b"1").addCallback(lambda applied: applied.result)).addBoth(results.put)
        outer.callback(None)
        gate.set()
        print(results.get())
    """
    assert "1" == output_of(program)
