"""`hraft lock` and `hraft once` stop a job with all its processes at `--max-time`, before the next holder starts."""

import os
import select
import signal
import subprocess
import sys
from contextlib import suppress

import pytest

from tests.support.processes import PATIENCE_SECONDS, wait_until
from tests.support.requirements import needs_linux, needs_program

pytestmark = [pytest.mark.integration, needs_linux, needs_program("flock", "util-linux")]

LOCK, ONCE = ("lock", "job"), ("once", "job", "--period", "release-1")
#: Runs hraft with a clock for the time limit that stands just before the limit until the file `late` exists.
HRAFT = """
import os, runpy
from hraft.cli import processes
from hraft.cli.locking import child, command_runner

start = [0.0]
child.monotonic_seconds = lambda: (start.pop() if start else 0.04) + 0.02 * os.path.exists("late")
command_runner.monotonic_seconds = child.monotonic_seconds
processes.GRACE_SECONDS = {grace_seconds}
runpy.run_module("hraft", run_name="__main__")
"""
STUBBORN = "trap '' TERM; echo up; sleep 600"
JOBS = {
    "pipeline": "{ echo up; exec sleep 600; } | cat",
    "ignores SIGTERM": STUBBORN,
    "exits with 0 and leaves a worker": f"trap 'exit 0' TERM; ({STUBBORN}) & wait",
    "daemon": f'(setsid sh -c "{STUBBORN}" &); sleep 600',
    "prompt": "echo up; read answer",
}


@pytest.fixture
def node(cluster):
    return cluster.node("--inmem").start().wait_until_started()


@pytest.fixture
def hraft(node, tmp_path):
    """Return a function that starts a script with a time limit. All processes of the script share a lock on the file `busy`."""
    started = []

    def start(words, script, grace_seconds=0.5):
        command = [sys.executable, "-c", HRAFT.format(grace_seconds=grace_seconds), "-e", node.http_address, *words]
        command += ["--max-time", "50ms", "sh", "-c", f"exec 9> busy; flock --nonblock 9 || exit 9; {script}"]
        pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
        started.append(subprocess.Popen(command, cwd=tmp_path, env=node.cluster.environment, start_new_session=True, **pipes))
        return started[-1]

    yield start
    for process in started:
        with process, suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)


def line(pipe):
    assert select.select([pipe], [], [], PATIENCE_SECONDS)[0]
    return pipe.readline().decode()


@pytest.mark.parametrize(("words", "job"), [*((LOCK, job) for job in JOBS), (ONCE, "exits with 0 and leaves a worker")])
def test_the_next_holder_runs_alone_and_its_wait_does_not_count(node, hraft, tmp_path, words, job):
    holder = hraft(words, JOBS[job])
    assert "up\n" == line(holder.stdout)
    successor = hraft(words, "echo alone; read answer; exit 3")
    wait_until(lambda: node.ask("GET", "/v1/kv?count_only").json()["count"] == 2, "the next holder waits")
    (tmp_path / "late").touch()
    assert "alone\n" == line(successor.stdout)
    assert 124 == holder.wait(PATIENCE_SECONDS)
    assert "--max-time" in holder.stderr.read().decode()
    successor.communicate(b"\n", PATIENCE_SECONDS)
    assert 3 == successor.returncode


def test_a_job_that_ends_in_time_completes_its_period_silently(node, hraft):
    assert (b"", b"") == hraft(ONCE, "true").communicate(timeout=PATIENCE_SECONDS)
    assert "release-1" == node.get("job/once")


@pytest.mark.parametrize("words", [LOCK, ONCE])
@pytest.mark.parametrize(("script", "code"), [("echo up; read answer", 124), (STUBBORN, 6)])
def test_in_an_outage_the_exit_code_says_whether_the_lock_has_outlasted_the_job(node, hraft, tmp_path, words, script, code):
    holder = hraft(("--timeout", "5", *words, "--ttl", "8"), script, grace_seconds=600)
    assert "up\n" == line(holder.stdout)
    node.kill()
    (tmp_path / "late").touch()
    assert code == holder.wait(PATIENCE_SECONDS)
    assert 0 == subprocess.call(["flock", "--nonblock", tmp_path / "busy", "true"])


def test_the_real_clock_reaches_the_limit(node):
    command = [sys.executable, "-m", "hraft", "-e", node.http_address, *LOCK, "--max-time", "50ms", "sleep", "600"]
    assert 124 == subprocess.call(command, env=node.cluster.environment, timeout=PATIENCE_SECONDS)


#: The timer fires before the loop has learnt of the command's exit, as after a pause of hraft.
PAUSED = """
import asyncio, os
from hraft.cli import processes
from hraft.cli.locking.child import Child

child = Child(asyncio.new_event_loop(), ("sleep", "{}"), os.environ, 600.0, lambda: 600.0)
{}
child.stop_at(0.0)
print(child.is_overdue)
processes.signal_all(9, None)
"""


@pytest.mark.parametrize(
    ("seconds", "step"), [(0, "child._guard.dismiss(); child._reaper.join()"), (600, "child._kill_at_seconds = 0.0")]
)
def test_a_job_that_has_ended_unnoticed_or_is_being_stopped_is_not_overdue(seconds, step):
    assert b"False\n" == subprocess.check_output([sys.executable, "-c", PAUSED.format(seconds, step)], timeout=PATIENCE_SECONDS)
