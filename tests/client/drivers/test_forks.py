"""A program can fork at any moment, whatever the threads of its client are doing."""

import json
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.preloaded import start_node
from tests.support.requirements import needs_library

pytestmark = pytest.mark.edge

KINDS = pytest.mark.parametrize(
    ("model", "has_tls"), [("dataclass", False), pytest.param("pydantic", True, marks=needs_library("pydantic", "test"))]
)


def output_of(*arguments, environment=None):
    command = [sys.executable, "-W", "ignore:This process:DeprecationWarning", *arguments]
    ended = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=100)
    assert 0 == ended.returncode, ended.stderr
    return ended.stdout


@KINDS
def test_threads_do_nothing_that_a_child_could_inherit_half_done(cluster, model, has_tls):
    environment = start_node(cluster, has_tls)
    if has_tls:
        environment["HRAFT_CACERT"] = str(shutil.copy(environment["HRAFT_CACERT"], cluster.folder))
    program = Path(__file__).with_name("forking_program.py")
    assert [] == json.loads(output_of(program, model, cluster.folder / "cache", environment=environment))


PRELUDE = """
import os, signal, threading, time
from hraft.client.blocking_handles import forks as handles
from hraft.client.drivers import forks
from hraft.client.drivers.blocking import BlockingDriver
from hraft.client.drivers.tls import TlsFiles

def in_child(function):
    if child := os.fork():
        assert 0 == os.waitpid(child, 0)[1]
    else:
        signal.alarm(20)
        function()
        os._exit(0)

def start(function):
    BlockingDriver(TlsFiles(None, None, None)).start(function)

steps, entered, forking = [], threading.Event(), threading.Event()
"""
PROGRAMS = {
    "a fork waits for work that logs and needs another thread": """
def look_up():
    with forks.delaying_forks():
        steps.append("looked up")

async def work():
    with forks.delaying_forks(3600):
        entered.set()
        forking.wait()
        __import__("logging").getLogger("new")  # The hook of logging takes the lock of this.
        other = threading.Thread(target=look_up)
        other.start()
        other.join()
        steps.append("done")

start(work)
entered.wait()
forks.sleep = lambda seconds: (forking.set(), time.sleep(seconds))
signal.alarm(20)
in_child(lambda: steps.index("done"))
""",
    "no work begins during a fork": """
def work():
    forking.wait()
    with forks.delaying_forks():
        steps.append("work")

thread = threading.Thread(target=work)
thread.start()
forks._before_fork()
forks.sleep = lambda seconds: entered.set()
forking.set()
assert entered.wait(20)
steps.append("fork")
forks._after_fork_in_parent()
thread.join()
assert ["fork", "work"] == steps
""",
    "work that hangs delays a fork only for its time": """
async def work():
    with forks.delaying_forks(0.01):
        entered.set()
        forking.wait()

start(work)
entered.wait()
signal.alarm(20)
in_child(lambda: None)
""",
    "attempts that follow each other without a gap delay a fork only once": """
async def work():
    with forks.delaying_forks(1):
        entered.set()
        forking.wait()

def sleep(seconds):
    steps.append(seconds)
    forks._work["another attempt"] = 0, len(steps) / 10, 1

forks.monotonic, forks.sleep = lambda: len(steps) / 10, sleep
start(work)
entered.wait()
in_child(lambda: None)
assert len(steps) == 10, len(steps)
""",
    "work may fork": """
signal.alarm(20)
with forks.delaying_forks(3600):
    in_child(lambda: in_child(lambda: None))
""",
    "a fork while another thread begins anew after the last one": """
class Slow(handles.ForkAware):
    def _after_fork(self):
        if threading.current_thread().name == "first":
            entered.set()
            forking.wait()

slow = Slow()
slow._follow_forks()
handles._process_id = 0
threading.Thread(target=handles.check_process, name="first", daemon=True).start()
entered.wait()
os.register_at_fork(after_in_parent=lambda: signal.alarm(20))
in_child(handles.check_process)
""",
}


@pytest.mark.parametrize("name", PROGRAMS)
def test_no_process_hangs_or_sees_half_the_work(name):
    assert "ended\n" == output_of("-c", f"{PRELUDE}{PROGRAMS[name]}print('ended')")
