"""A command with processes that hraft may not signal, as under sudo: they are stopped if possible, and reported otherwise."""

import json
import os
import select
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from tests.support.processes import PATIENCE_SECONDS, Node, ProcessCluster, wait_until
from tests.support.requirements import needs_linux

pytestmark = [pytest.mark.long, needs_linux]

#: Runs hraft, which gets the kernel's error for another user's process if it signals a process with the argument "other-user".
HRAFT = """
import os, runpy, signal
from hraft.cli import processes
from hraft.cli.locking import child, command_runner

def kill(pid, number, kill=os.kill):
    try:
        with open(f"/proc/{pid}/cmdline", "rb") as file:
            is_protected = file.read().endswith(b"\\0other-user\\0")
    except OSError:
        is_protected = False
    if is_protected:
        raise PermissionError(1, "Operation not permitted")
    kill(pid, number)

os.kill = kill
processes.GRACE_SECONDS = 1.0
# The clock of --max-time stands still until SIGUSR1.
signals = []
signal.signal(signal.SIGUSR1, lambda *_: signals.append(1))
child.monotonic_seconds = command_runner.monotonic_seconds = signals.__len__
runpy.run_module("hraft", run_name="__main__")
"""
#: Passes SIGTERM on to the job, as sudo does. Version 1.9.9 drops a signal from its own process group.
#: The job prints its pid, the pid of its parent, and that of the outer script.
SUDO = """
import os, signal, subprocess, sys

script = f"trap '{sys.argv[1]}' TERM; echo $$ $PPID {os.getppid()}; while :; do sleep 0.05; done 2> /dev/null"
signal.signal(signal.SIGTERM, signal.SIG_DFL)
awaited = [signal.SIGTERM, signal.SIGCHLD]
signal.pthread_sigmask(signal.SIG_BLOCK, awaited)
job = subprocess.Popen(["sh", "-c", script, "other-user"], preexec_fn=lambda: signal.pthread_sigmask(signal.SIG_SETMASK, []))

def is_in_own_group(pid):
    try:
        return os.getpgid(pid) == os.getpgrp()
    except ProcessLookupError:
        return False

while job.poll() is None:
    found = signal.sigwaitinfo(awaited)
    if found.si_signo == signal.SIGTERM and not (sys.argv[2] == "1.9.9" and is_in_own_group(found.si_pid)):
        print("passed on", flush=True)
        job.terminate()
"""
#: The job's reactions to SIGTERM.
EXITS, CONTINUES = "exit", ":"
#: The outer scripts. A signal for hraft reaches the job only if its script ends, or has replaced itself with sudo.
STUBBORN, ENDING, REPLACED = 'trap "" TERM; "$@"; sleep 600', '"$@"; sleep 600', 'exec "$@"'
LOCK, ONCE = ("lock", "job"), ("once", "job", "--period", "1")


class Run:
    """An hraft command that runs a script. The script runs a job with the stand-in for sudo."""

    def __init__(self, node: Node, words: tuple[str, ...], reaction: str, version: str, source: str) -> None:
        self.environment = {**node.cluster.environment, "HRAFT_ENDPOINTS": f"http://{node.http_address}"}
        self.lock_name = "job/once" if words == ONCE else "job"
        script = ("sh", "-c", source, "sh", sys.executable, "-c", SUDO, reaction, version)
        self.process = subprocess.Popen(
            [sys.executable, "-c", HRAFT, *words, "--", *script],
            env=self.environment,
            bufsize=0,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            start_new_session=True,
        )
        self.job_pid, self.sudo_pid, self.script_pid = map(int, self.process.stdout.readline().split())

    def break_lock(self) -> None:
        command = [sys.executable, "-m", "hraft", "lock", "--break", self.lock_name, "--yes"]
        subprocess.run(command, env=self.environment, check=True, capture_output=True, timeout=PATIENCE_SECONDS)

    def report(self) -> str:
        """Return the next line of stderr that names the job."""
        while True:
            assert select.select([self.process.stderr], [], [], PATIENCE_SECONDS)[0], "hraft has not reported the job"
            line = self.process.stderr.readline().decode()
            assert line, "hraft has not reported the job"
            if f"{self.job_pid} (sh)" in line:
                return line


def is_running(pid: int) -> bool:
    return Path(f"/proc/{pid}").exists()


@pytest.fixture
def node(cluster: ProcessCluster) -> Node:
    return cluster.node("--inmem").start().wait_until_started()


@pytest.fixture
def start(node: Node) -> Iterator[Callable[..., Run]]:
    runs: list[Run] = []

    def start(words: tuple[str, ...], reaction: str, version: str = "1.9.13", source: str = STUBBORN) -> Run:
        runs.append(Run(node, words, reaction, version, source))
        return runs[-1]

    yield start
    for run in runs:
        with suppress(ProcessLookupError):
            os.killpg(run.process.pid, signal.SIGKILL)
        run.process.communicate()


@pytest.mark.parametrize("words", [LOCK, ONCE], ids=["lock", "once"])
def test_the_job_is_stopped_when_the_lock_is_taken_away(start, words) -> None:
    run = start(words, EXITS)
    run.break_lock()
    assert 6 == run.process.wait(PATIENCE_SECONDS)
    assert not is_running(run.job_pid)


@pytest.mark.parametrize("words", [LOCK, ONCE], ids=["lock", "once"])
def test_a_job_that_continues_is_reported_once_and_all_other_processes_are_killed(start, words) -> None:
    run = start(words, CONTINUES)
    run.break_lock()
    assert "lost the lock" in run.report()
    wait_until(lambda: not is_running(run.script_pid) and not is_running(run.sudo_pid), "the other processes have ended")
    assert run.process.poll() is None
    os.kill(run.job_pid, signal.SIGKILL)
    assert 6 == run.process.wait(PATIENCE_SECONDS)
    assert b"still running" not in run.process.stderr.read()


def test_a_job_that_outlives_the_lease_is_reported(start, node: Node) -> None:
    run = start(("--json", *LOCK, "--ttl", "3"), CONTINUES)
    node.kill()
    assert "lost the lock" in json.loads(run.report())["warning"]


def test_after_a_signal_the_job_is_reported_and_again_when_the_lock_is_lost(start) -> None:
    run = start(LOCK, CONTINUES, source=ENDING)
    run.process.terminate()
    assert "lost the lock" not in run.report()
    run.break_lock()
    assert "lost the lock" in run.report()


def test_watch_reports_the_job_that_it_leaves_behind(start) -> None:
    run = start(("watch", "key", "--reload"), CONTINUES)
    run.process.terminate()
    assert "still running" in run.report()


@pytest.mark.parametrize("version", ["1.9.9", "1.9.13"])
@pytest.mark.parametrize("cause", ["lost lock", "signal", "signal to watch"])
def test_the_job_gets_exactly_one_sigterm(start, version, cause):
    """Many programs take a second SIGTERM as the order to stop without cleaning up."""
    words = ("watch", "key", "--reload") if cause == "signal to watch" else LOCK
    run = start(words, CONTINUES, version, ENDING if cause == "signal" else STUBBORN)
    if cause == "lost lock":
        run.break_lock()
    else:
        run.process.terminate()
    run.report()
    os.kill(run.job_pid, signal.SIGKILL)
    assert b"passed on\n" == run.process.stdout.read()


@pytest.mark.parametrize("version", ["1.9.9", "1.9.13"])
def test_a_signal_reaches_the_job_if_sudo_is_the_first_process(start, version):
    run = start(LOCK, EXITS, version, REPLACED)
    run.process.terminate()
    assert 128 + signal.SIGTERM == run.process.wait(PATIENCE_SECONDS)
    assert b"passed on\n" == run.process.stdout.read()
    assert not is_running(run.job_pid)


@pytest.mark.parametrize("reaction", [EXITS, CONTINUES])
def test_at_the_time_limit_the_lock_is_kept_until_the_job_has_ended(start, node, reaction) -> None:
    run = start((*LOCK, "--max-time", "50ms"), reaction, "1.9.9")
    run.process.send_signal(signal.SIGUSR1)
    if reaction == CONTINUES:
        assert "keeping the lock" in run.report()
        assert 1 == node.ask("GET", "/v1/locks").json()["count"]
        os.kill(run.job_pid, signal.SIGKILL)
    assert 124 == run.process.wait(PATIENCE_SECONDS)
    assert not is_running(run.job_pid)
