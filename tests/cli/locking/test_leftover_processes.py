"""What `hraft lock` and `hraft once` do with the processes that their command leaves behind, as after `timeout`."""

import fcntl
import os
import select
import signal
import subprocess
import sys

import pytest

from tests.support.processes import PATIENCE_SECONDS, wait_until
from tests.support.requirements import needs_linux, needs_program

pytestmark = [pytest.mark.integration, needs_linux, needs_program("timeout", "coreutils"), needs_program("flock", "util-linux")]

LOCK, ONCE = ("lock", "job"), ("once", "job", "--period", "release-1")
#: Holds a file lock for as long as it lives. It reports SIGTERM, and continues until its stdin is closed.
JOB = """
import fcntl, os, signal
fcntl.flock(os.open("busy", os.O_CREAT), fcntl.LOCK_EX)
signal.signal(signal.SIGTERM, lambda *_: os.write(1, b"SIGTERM\\n"))
os.write(1, b"%d\\n" % os.getpid())
os.read(0, 1)
"""


@pytest.fixture
def node(cluster):
    return cluster.node("--inmem").start().wait_until_started()


@pytest.fixture
def hraft(node, tmp_path):
    """Return a function that starts `hraft`. The script `job.sh` prints the pids of itself and its parent, and runs JOB."""
    (tmp_path / "job.py").write_text(JOB)
    (tmp_path / "job.sh").write_text(f'trap "$1" TERM\necho $$ $PPID\n"{sys.executable}" job.py\nexit 0\n')
    started = []

    def start(*words):
        command = [sys.executable, "-m", "hraft", "-e", f"http://{node.http_address}", *words]
        pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
        started.append(subprocess.Popen(command, cwd=tmp_path, env=node.cluster.environment, bufsize=0, **pipes))
        return started[-1]

    yield start
    for process in started:
        with process:  # This closes stdin, which ends the job.
            process.kill()


def line(pipe):
    assert select.select([pipe], [], [], PATIENCE_SECONDS)[0]
    return pipe.readline().decode()


def pids(holder):
    """Wait until the job runs, and return the pids of its script, of the script's parent, and of the job."""
    return map(int, (line(holder.stdout) + line(holder.stdout)).split())


@pytest.mark.parametrize(
    ("words", "code"),
    [
        ((*LOCK, "timeout", "1h", "sh", "job.sh", "-"), 124),
        ((*LOCK, "timeout", "--kill-after", "1m", "1h", "sh", "job.sh", "-"), 124),
        ((*ONCE, "sh", "-c", "timeout --foreground 1h sh job.sh -; exit $?"), 124),
        ((*LOCK, "sh", "-c", "timeout --foreground --kill-after 0.1 1h sh job.sh ''; exit $?"), 137),
    ],
    ids=["whole command", "kill-after", "foreground", "killed script"],
)
def test_a_job_that_survives_timeout_ends_before_the_next_holder_starts(node, hraft, words, code):
    holder = hraft(*words)
    _, timeout_pid, job_pid = pids(holder)
    successor = hraft(*(ONCE if words[0] == "once" else LOCK), "flock", "--nonblock", "busy", "echo", "alone")
    wait_until(lambda: b'"count":2' in node.ask("GET", "/v1/kv?count_only").body, "the next holder waits")
    os.kill(timeout_pid, signal.SIGALRM)  # The timer of `timeout` sends this signal when the time is up.
    assert b"alone\n" == successor.communicate(timeout=PATIENCE_SECONDS)[0]
    assert code == holder.wait(PATIENCE_SECONDS)
    assert b"SIGTERM" in holder.stdout.read()
    assert f"stopping its remaining processes: {job_pid} (" in holder.stderr.read().decode()


@pytest.mark.parametrize("code", [0, 1, 125, 143])
def test_a_background_process_survives_other_exit_codes_and_is_named(hraft, tmp_path, code):
    holder = hraft(*LOCK, "sh", "-c", f"sh job.sh -; exit {code}")
    script_pid, _, job_pid = pids(holder)
    os.kill(script_pid, signal.SIGKILL)
    assert code == holder.wait(PATIENCE_SECONDS)
    with (tmp_path / "busy").open() as file, pytest.raises(BlockingIOError):
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    printed, warnings = holder.communicate(timeout=PATIENCE_SECONDS)
    assert b"SIGTERM" not in printed
    assert f"without the lock: {job_pid} (" in warnings.decode()


@pytest.mark.parametrize("code", [1, 124, 137])
def test_a_command_that_leaves_only_a_zombie_gets_no_warning(hraft, code):
    program = f"import os\nif pid := os.fork(): os.waitid(os.P_PID, pid, os.WEXITED | os.WNOWAIT)\nos._exit({code})"
    holder = hraft(*LOCK, sys.executable, "-c", program)
    assert (b"", b"") == holder.communicate(timeout=PATIENCE_SECONDS)
    assert code == holder.returncode


def test_no_second_sigterm_interrupts_a_short_cleanup(hraft):
    holder = hraft(*LOCK, "timeout", "1h", "sh", "job.sh", "-")
    _, timeout_pid, _ = pids(holder)
    os.kill(timeout_pid, signal.SIGALRM)
    assert "SIGTERM\n" == line(holder.stdout)
    assert "counts as killed" in line(holder.stderr)
    assert b"" == holder.communicate(timeout=PATIENCE_SECONDS)[0]


@pytest.mark.parametrize("code", [1, 124])
def test_a_child_that_hraft_has_inherited_from_its_shell_is_left_alone(node, code):
    script = 'exec 3<&0; cat <&3 & exec "$@"'
    words = [sys.executable, "-m", "hraft", "-e", f"http://{node.http_address}", *LOCK, "sh", "-c", f"exit {code}"]
    pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
    with subprocess.Popen(["sh", "-c", script, "sh", *words], env=node.cluster.environment, **pipes) as holder:
        assert code == holder.wait(PATIENCE_SECONDS)
        assert (b"alive", b"") == holder.communicate(b"alive", PATIENCE_SECONDS)
