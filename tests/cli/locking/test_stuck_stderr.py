"""`hraft lock` and `hraft once` stop their job and release their lock while stderr is a pipe that is not being read."""

import os
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest

from tests.cli.locking.job_cases import fill
from tests.support.processes import PATIENCE_SECONDS, wait_until
from tests.support.requirements import needs_linux

pytestmark = [pytest.mark.integration, needs_linux]

LOCK, ONCE = ("lock", "job"), ("once", "job", "--period", "1")
#: Runs hraft, and creates the file `writing` before a message. The file `late` moves the clock of the time limit by an hour.
HRAFT = """
import os, pathlib, runpy, click
from hraft.cli import processes
from hraft.cli.locking import child

def echo(*arguments, real_echo=click.echo, **options):
    pathlib.Path("writing").touch()
    real_echo(*arguments, **options)

click.echo = echo
child.monotonic_seconds = lambda clock=child.monotonic_seconds: clock() + 3600 * os.path.exists("late")
processes.GRACE_SECONDS = 0.5
runpy.run_module("hraft", run_name="__main__")
"""


class StuckHolder:
    """An hraft whose stderr is a full pipe. Its script must begin by printing its pid."""

    def __init__(self, node, folder, words, script):
        self.folder = folder
        reading, writing = os.pipe()
        os.set_blocking(writing, False)
        with suppress(BlockingIOError):
            while True:
                os.write(writing, b"\n" * 4096)
        os.set_blocking(writing, True)
        command = [sys.executable, "-c", HRAFT, "-e", node.http_address, *words, "--", "sh", "-c", script]
        streams = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": writing}
        self.process = subprocess.Popen(command, cwd=folder, env=node.cluster.environment, start_new_session=True, **streams)
        os.close(writing)
        self.process.stderr = os.fdopen(reading, "rb")
        self.job_pid = int(self.process.stdout.readline())

    def is_job_running(self):
        return Path(f"/proc/{self.job_pid}").exists()

    def wait_for_message(self):
        wait_until((self.folder / "writing").exists, "hraft writes to the full pipe")

    def drain(self):
        """Read the pipe until hraft has exited, and return the messages."""
        return self.process.communicate(timeout=PATIENCE_SECONDS)[1].decode().strip()


@pytest.fixture
def node(cluster):
    return cluster.node("--inmem", "--quota-mib", "1").start().wait_until_started()


@pytest.fixture
def hraft(node, tmp_path):
    started = []

    def start(words, script):
        started.append(StuckHolder(node, tmp_path, words, script))
        return started[-1]

    yield start
    for holder in started:
        with holder.process, suppress(ProcessLookupError):
            os.killpg(holder.process.pid, signal.SIGKILL)


def locks(node):
    return node.ask("GET", "/v1/locks").json()["locks"]


@pytest.mark.parametrize(("words", "trap"), [(ONCE, ""), (LOCK, "trap '' TERM;")])
def test_the_time_limit_ends_the_job_and_frees_the_lock(node, hraft, tmp_path, words, trap):
    holder = hraft((*words, "--max-time", "1h"), f"{trap} echo $$; exec sleep 600")
    (tmp_path / "late").touch()
    holder.wait_for_message()
    wait_until(lambda: not locks(node), "the lock is free")
    assert not holder.is_job_running()
    assert "--max-time" in holder.drain()
    assert 124 == holder.process.returncode


def test_a_failed_script_that_leaves_a_process_behind_frees_the_lock(node, hraft):
    holder = hraft(LOCK, "echo $$; sleep 600 >&- 2>&- & exit 3")
    holder.wait_for_message()
    wait_until(lambda: not locks(node), "the lock is free")
    assert "continue without the lock" in holder.drain()
    assert 3 == holder.process.returncode


def test_a_lost_lock_ends_the_job_after_a_warning_about_the_guard(node, hraft):
    holder = hraft((*LOCK, "--ttl", "6"), "echo $$; exec sleep 600")
    children = Path(f"/proc/{holder.process.pid}/task/{holder.process.pid}/children").read_text().split()
    [guard_pid] = set(map(int, children)) - {holder.job_pid}
    os.kill(guard_pid, signal.SIGKILL)
    holder.wait_for_message()
    [lock] = locks(node)
    node.ask("DELETE", f"/v1/kv/{lock['key']}")
    wait_until(lambda: not holder.is_job_running(), "the job is killed")
    messages = holder.drain()
    assert "the guard process has exited" in messages
    assert messages.endswith("lost the lock 'job'")
    assert 6 == holder.process.returncode


def test_a_refused_mark_is_retried(node, hraft):
    holder = hraft(ONCE, "echo $$; read line")
    fill(node)
    holder.process.stdin.write(b"\n")
    holder.process.stdin.flush()
    holder.wait_for_message()
    node.ask("DELETE", "/v1/kv?prefix=f/")
    wait_until(lambda: not locks(node), "the lock is free")
    assert "1" == node.get("job/once")
    assert "the job has run" in holder.drain()
    assert 0 == holder.process.returncode
