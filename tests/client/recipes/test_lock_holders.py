"""A process that holds a lock while its clock is set, its machine is suspended, or its client is closed."""

import os
import re
import select
import signal
import subprocess
import sys
from contextlib import suppress

import pytest

from tests.support.paths import ROOT
from tests.support.processes import PATIENCE_SECONDS, wait_until
from tests.support.requirements import needs_linux

pytestmark = [pytest.mark.integration, needs_linux]

TTL_SECONDS = 5
#: Moves the wall clock once the file `step` exists. libfaketime is of no use here, because it can make `time.sleep` fail.
STEP = """
import os, time
real_time = time.time
time.time = lambda: real_time() + {seconds} * os.path.exists("step")
"""
#: In some builds of Python, the timeout of a thread's wait follows the wall clock, too.
LATE_THREADS = """
import threading
class Lock:
    def __init__(self, real=threading.Lock):
        self.real = real()
        self.release, self.locked, self._at_fork_reinit = self.real.release, self.real.locked, self.real._at_fork_reinit
    def acquire(self, blocking=True, timeout=-1):
        is_late = timeout > 0 and os.path.exists("step")
        return self.real.acquire(blocking, timeout + 3600 * is_late)
    __enter__ = acquire
    def __exit__(self, *_):
        self.release()
threading.Lock = Lock
"""
#: A suspend moves the wall clock and CLOCK_BOOTTIME, but neither `time.monotonic` nor the timeout of a poll. The file `polls`
#: gets the timeout of each poll.
SUSPEND = """
real_gettime = time.clock_gettime
time.clock_gettime = lambda clock: real_gettime(clock) + 86400 * os.path.exists("step")
import selectors
def poll(selector, seconds, real_poll=selectors.DefaultSelector.select):
    with open("polls", "a") as file:
        print(float(seconds), file=file)
    return real_poll(selector, seconds)
selectors.DefaultSelector.select = poll
"""
COMMAND = "import runpy; runpy.run_module('hraft', run_name='__main__')"
JOB = ("sh", "-c", "echo up; read answer")
BLOCKING = f"""
import hraft
with hraft.BlockingClient() as client, client.lock("job", ttl_seconds={TTL_SECONDS}):
    print("up", flush=True)
    input()
"""
ASYNCIO = f"""
import asyncio, hraft
async def main():
    async with hraft.AsyncioClient() as client, client.lock("job", ttl_seconds={TTL_SECONDS}):
        print("up", flush=True)
        await asyncio.Event().wait()
asyncio.run(main())
"""
REMEDY = re.search(r"`(reactor\.seconds = .*?)`", (ROOT / "docs" / "use/client.md").read_text("utf-8"))[1]
TWISTED = f"""
import hraft
from twisted.internet import defer, reactor, task
{REMEDY}
async def main(_):
    async with hraft.TwistedClient() as client, client.lock("job", ttl_seconds={TTL_SECONDS}):
        print("up", flush=True)
        await task.deferLater(reactor, 600)
task.react(main)
"""
HOLDERS = {
    "blocking": (BLOCKING,),
    "asyncio": (ASYNCIO,),
    "twisted with the remedy of the manual": (TWISTED,),
    "elect": (COMMAND, "elect", "job", "me", f"--ttl={TTL_SECONDS}"),
    "once": (COMMAND, "once", "job", "--period=release-1", f"--ttl={TTL_SECONDS}", *JOB),
    "lock": (COMMAND, "lock", "job", f"--ttl={TTL_SECONDS}", *JOB),
}


@pytest.fixture
def node(cluster):
    return cluster.node("--inmem").start().wait_until_started()


@pytest.fixture
def start_holder(node, tmp_path):
    """Return a function that starts a Python program, and waits for the program's first line."""
    started = []

    def start(source, *words):
        environment = {**node.cluster.environment, "HRAFT_ENDPOINTS": node.http_address}
        pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
        command = [sys.executable, "-c", source, *words]
        process = subprocess.Popen(command, cwd=tmp_path, env=environment, start_new_session=True, text=True, **pipes)
        started.append(process)
        assert select.select([process.stdout], [], [], PATIENCE_SECONDS)[0]
        assert process.stdout.readline(), process.stderr.read()
        return process

    yield start
    for process in started:
        with process, suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)


@pytest.mark.parametrize(("holder", "step_seconds"), [("lock", 3600), *((holder, -3600) for holder in HOLDERS)])
def test_a_holder_keeps_its_lock_when_its_clock_is_set(node, start_holder, tmp_path, holder, step_seconds):
    source, *words = HOLDERS[holder]
    process = start_holder(STEP.format(seconds=step_seconds) + (LATE_THREADS if source == COMMAND else "") + source, *words)
    (tmp_path / "step").touch()
    assert node.ask("PUT", f"/v1/kv/timer?ttl={TTL_SECONDS + 2}", b"").status < 300
    wait_until(lambda: node.ask("GET", "/v1/kv/timer").status == 404, "a lease without renewals has expired")
    assert 1 == node.ask("GET", "/v1/kv?prefix=job/&count_only").json()["count"]
    assert process.poll() is None


def test_a_job_stops_after_a_suspend_without_waiting_for_its_next_renewal(start_holder, tmp_path):
    process = start_holder(STEP.format(seconds=86400) + SUSPEND + COMMAND, "lock", "job", "--ttl=36000", *JOB)
    polls = tmp_path / "polls"
    polls.write_text("")
    wait_until(lambda: len(polls.read_text().split()) > 3, "the idle loop wakes up")
    (tmp_path / "step").touch()
    assert 6 == process.wait(PATIENCE_SECONDS)
    # The job shares the pipe, so the pipe is at its end only if the job has ended, too.
    os.set_blocking(process.stdout.fileno(), False)
    assert b"" == process.stdout.buffer.raw.read()
    assert max(map(float, polls.read_text().split())) < 2


RELEASE_AFTER_BLOCK = """
import hraft, signal, sys
signal.signal(signal.SIGTERM, lambda *_: (client.close(), sys.exit()))
try:
    with hraft.BlockingClient() as client:
        lock = client.lock("job", ttl_seconds=600)
        lock.acquire()
        print("up", flush=True)
        sys.stdin.read()
finally:
    lock.release()
"""


def test_a_shutdown_on_a_signal_causes_no_warning(start_holder):
    process = start_holder(RELEASE_AFTER_BLOCK)
    process.terminate()
    _, errors = process.communicate(timeout=PATIENCE_SECONDS)
    assert "" == errors


#: Sends the process another signal when it begins to release its lock.
SECOND_SIGNAL = """
import signal
from hraft.client.recipes.acquisition import Acquisition
def release(*arguments, real_release=Acquisition.release):
    signal.raise_signal(signal.SIGHUP)
    return real_release(*arguments)
Acquisition.release = release
"""


@pytest.mark.parametrize("words", [("lock", "job"), ("elect", "job", "me"), ("lock", "job", *JOB)], ids=["lock", "elect", "job"])
def test_a_second_signal_leaves_no_lock_behind(node, start_holder, words):
    process = start_holder(SECOND_SIGNAL + COMMAND, words[0], "--ttl=600", *words[1:])
    process.terminate()
    assert (143, "") == (process.wait(PATIENCE_SECONDS), process.stderr.read())
    assert 0 == node.ask("GET", "/v1/kv?prefix=job/&count_only").json()["count"]


def test_a_signal_ends_the_wait_for_a_password(start_holder, tmp_path):
    prompt = """
import signal, time
from hraft.cli import session
signal.signal(signal.SIGINT, signal.default_int_handler)  # A test run in the background ignores this signal.
def prompt(*_):
    print("Password:", flush=True)
    while True:  # Python would miss a signal that arrives just before one long sleep.
        time.sleep(0.05)
session.credentials_of = prompt
"""
    process = start_holder(prompt + COMMAND, "lock", "job", *JOB)
    process.send_signal(signal.SIGINT)
    assert 130 == process.wait(PATIENCE_SECONDS)


def test_a_signal_ends_the_marking_of_a_period_while_the_cluster_is_silent(node, start_holder):
    announcement = """
from hraft.client.recipes.once import Job
def mark(job, real_mark=Job._mark):
    print("marking", flush=True)
    return real_mark(job)
Job._mark = mark
"""
    process = start_holder(announcement + COMMAND, "--timeout=600", "once", "job", "--period=release-1", "--ttl=6000", *JOB)
    node.send_signal(signal.SIGSTOP)
    print(file=process.stdin, flush=True)
    assert "marking\n" == process.stdout.readline()
    process.terminate()
    assert 143 == process.wait(PATIENCE_SECONDS)
