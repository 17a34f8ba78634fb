"""The commands that hold a lock or run a COMMAND work in any state that their parent process leaves them."""

import os
import signal
import subprocess
import sys
from contextlib import suppress

import pytest

from tests.support.processes import PATIENCE_SECONDS, wait_until
from tests.support.requirements import needs_posix

pytestmark = [pytest.mark.integration, needs_posix]

LOCK, ONCE = ("lock", "job"), ("once", "job", "--period", "1")
WATCH = ("watch", "--reload", "--count", "1", "changed")
IGNORE_CHILDREN = "signal.signal(signal.SIGCHLD, signal.SIG_IGN)"
BLOCK_SIGNALS = "signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())"
STATES = {
    "closed streams": "os.closerange(0, 3)",
    "deleted directory": "os.mkdir('gone'); os.chdir('gone'); os.rmdir('../gone')",
    "strict umask": "os.environ['PYTHONDONTWRITEBYTECODE'] = '1'; os.umask(0o777)",
    "blocked signals": BLOCK_SIGNALS,
    "ignored SIGCHLD": IGNORE_CHILDREN,
}


@pytest.fixture
def node(cluster):
    return cluster.node("--inmem").start().wait_until_started()


@pytest.fixture
def hraft(node, tmp_path):
    """Return a function that runs a line of Python, and then replaces that process with hraft."""
    started = []

    def start(state, *words):
        parent = f"import os, signal, sys; {state}; os.execv(sys.argv[1], sys.argv[1:])"
        command = [sys.executable, "-c", parent, sys.executable, "-m", "hraft", "-e", node.http_address, *words]
        environment = node.cluster.environment
        started.append(subprocess.Popen(command, cwd=tmp_path, env=environment, stdout=subprocess.PIPE, start_new_session=True))
        return started[-1]

    yield start
    for process in started:
        with process, suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)


def locks(node):
    return node.ask("GET", "/v1/locks").json()["locks"]


@pytest.mark.parametrize("state", STATES)
def test_the_lock_is_released_with_the_exit_code_of_the_command(node, hraft, state):
    assert 7 == hraft(STATES[state], *LOCK, "--", "sh", "-c", "exit 7").wait(PATIENCE_SECONDS)
    assert [] == locks(node)


def test_a_job_completes_its_period_if_sigchld_was_ignored(node, hraft):
    assert 0 == hraft(IGNORE_CHILDREN, *ONCE, "true").wait(PATIENCE_SECONDS)
    assert "1" == node.get("job/once")


def test_a_watch_reports_a_failed_command_if_sigchld_was_ignored(node, hraft):
    watch = hraft(IGNORE_CHILDREN, *WATCH, "--", "sh", "-c", "echo up; exit 7")
    assert b"up\n" == watch.stdout.readline()
    node.set("changed", "1")
    assert 7 == watch.wait(PATIENCE_SECONDS)


@pytest.mark.parametrize("words", [("elect", "job", "me"), LOCK, (*ONCE, "sleep", "600"), (*LOCK, "sleep", "600")], ids=" ".join)
def test_a_signal_that_was_blocked_ends_a_holder(node, hraft, words):
    holder = hraft(BLOCK_SIGNALS, *words)
    wait_until(lambda: locks(node), "the lock is held")
    holder.terminate()
    assert 128 + signal.SIGTERM == holder.wait(PATIENCE_SECONDS)
    wait_until(lambda: not locks(node), "the lock is free")


@pytest.mark.parametrize("words", [WATCH, LOCK], ids=" ".join)
def test_the_command_starts_without_blocked_signals(hraft, words):
    """Otherwise the command would get no chance to clean up before SIGKILL."""
    program = "import signal; print(len(signal.pthread_sigmask(signal.SIG_BLOCK, ())))"
    assert b"0\n" == hraft(BLOCK_SIGNALS, *words, "--", sys.executable, "-c", program).stdout.readline()
