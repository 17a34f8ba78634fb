"""If `hraft lock` or `hraft once` gets SIGTERM or dies, its command ends before the next holder starts."""

import os
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest

from tests.support.pid_namespace import as_process_1
from tests.support.processes import PATIENCE_SECONDS
from tests.support.requirements import needs_linux, needs_program

pytestmark = [pytest.mark.integration, needs_linux, needs_program("flock", "util-linux")]

LOCK, ONCE = ("lock", "job"), ("once", "job", "--period", "1")
STUBBORN = "trap '' TERM; echo $$; exec sleep 600"
SHORT_GRACE = "from hraft.cli import processes; processes.GRACE_SECONDS = 0.1"
#: Reports each SIGTERM, and runs until its input has the line "end". Its worker ignores SIGTERM.
SHUTS_DOWN = """
trap 'echo term' TERM
(trap '' TERM; echo up; exec sleep 600) &
until [ "$line" = end ]; do read -r line; done
echo clean
"""
#: Makes hraft start a copy of its guard that finds no lists of children, as on a kernel without CONFIG_PROC_CHILDREN.
WITHOUT_CHILD_LISTS = """
from pathlib import Path
from hraft.cli.locking import command_guard
copy = Path("command_guard.py").absolute()
copy.write_text(Path(command_guard.__file__).read_text().replace("/children", "/missing"))
command_guard.__file__ = str(copy)
"""
JOBS = {
    "ignores SIGTERM": STUBBORN,
    "pipeline": "sh -c 'echo $$; exec sleep 600' | cat",
    "own process group": "timeout 1h sh -c 'echo $$; exec sleep 600'; true",
    "own session": "setsid sh -c 'echo $$; exec sleep 600'; true",
    "new orphan": "setsid --fork sh -c 'echo $$; exec sleep 600'; sleep 600",
    "orphan of the cleanup": "trap 'sleep 600 & exit' TERM; echo $$; read -r _",
    "older orphan without an environment": "env -i setsid --fork sh -c 'sleep 2; echo $$; exec sleep 600'; sleep 600",
    "loses the mark and its parent": f'env -i sh -c "{STUBBORN}"; true'.replace("$$", r"\$\$"),
}


@pytest.fixture
def hraft(cluster, tmp_path):
    """Return a function that starts a script under a lock. All processes of the script share a lock on the file `busy`."""
    node = cluster.node("--inmem").start().wait_until_started()
    started = []

    def start(script, words=LOCK, ttl_seconds=600, before="", options=()):
        source = f"import runpy, sys\n{before}\nrunpy.run_module('hraft', run_name='__main__')"
        command = [sys.executable, *options, "-c", source, "-e", node.http_address, *words, "--ttl", str(ttl_seconds)]
        command += ["sh", "-c", f"exec 9> busy; flock --nonblock 9 || exit 9; {script}"]
        pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
        started.append(subprocess.Popen(command, cwd=tmp_path, env=cluster.environment, start_new_session=True, **pipes))
        return started[-1]

    yield start
    for path in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            if (path / "cwd").readlink() == tmp_path:
                os.kill(int(path.name), signal.SIGKILL)
    for process in started:
        with process:
            pass


def guard_of(process):
    children = Path(f"/proc/{process.pid}/task/{process.pid}/children").read_text().split()
    [pid] = [int(pid) for pid in children if b"command_guard.py" in Path(f"/proc/{pid}/cmdline").read_bytes()]
    return pid


def state_of(pid):
    return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0]


def rest_of(process):
    """Return the remaining output, which ends when all processes of the script and the guard have exited."""
    return process.communicate(timeout=PATIENCE_SECONDS)


@pytest.mark.parametrize("job", JOBS)
@pytest.mark.parametrize("kill", [os.kill, os.killpg])
def test_no_process_outlives_hraft(hraft, job, kill):
    first = hraft(JOBS[job], before="from hraft.cli import processes; processes.GRACE_SECONDS = 0.6")
    first.stdout.readline()
    kill(first.pid, signal.SIGKILL)
    assert b"Traceback" not in rest_of(first)[1]


@pytest.mark.parametrize("words", [LOCK, ONCE])
def test_the_next_holder_is_alone_even_if_the_lease_is_shorter_than_the_grace_period(hraft, words):
    first = hraft(STUBBORN, words, ttl_seconds=3)
    first.stdout.readline()
    first.kill()
    second = hraft("echo alone", words)
    assert b"alone\n" == rest_of(second)[0]
    assert 0 == second.returncode


def test_an_old_orphan_is_stopped_on_a_kernel_that_lists_no_children(hraft):
    first = hraft("(sh -c 'sleep 2; echo up; exec sleep 600' &); sleep 600", ttl_seconds=3, before=WITHOUT_CHILD_LISTS)
    first.stdout.readline()
    first.kill()
    assert b"alone\n" == rest_of(hraft("echo alone"))[0]


@pytest.mark.parametrize("is_terminating", [False, True])
def test_the_command_gets_one_sigterm_and_can_clean_up(hraft, is_terminating):
    first = hraft("trap 'echo term' TERM; echo up; read -r _; for _ in 1 2 3 4 5; do sleep 0.2; done; echo clean")
    first.stdout.readline()
    if is_terminating:
        os.kill(guard_of(first), signal.SIGTERM)  # systemd signals all processes of a service.
        first.terminate()
        assert b"term\n" == first.stdout.readline()
    first.kill()
    assert (b"clean\n" if is_terminating else b"term\nclean\n") == first.stdout.read()


def begin_shutdown(process):
    """Send SIGTERM to an hraft that runs SHUTS_DOWN, and wait until the script has received it."""
    assert b"up\n" == process.stdout.readline()
    process.terminate()
    assert b"term\n" == process.stdout.readline()
    return process


def test_after_sigterm_a_script_with_a_trap_finishes_its_step(hraft):
    first = hraft("trap 'echo clean; exit 0' TERM; sh -c 'echo up; sleep 1; echo finished'; echo next", before=SHORT_GRACE)
    first.stdout.readline()
    first.terminate()
    assert b"finished\nclean\n" == first.stdout.read()
    assert 128 + signal.SIGTERM == first.wait(PATIENCE_SECONDS)


@pytest.mark.parametrize("words", [ONCE, LOCK])
def test_a_shutdown_keeps_the_lock_for_longer_than_the_ttl(hraft, words):
    first = begin_shutdown(hraft(SHUTS_DOWN, words, ttl_seconds=3, before=SHORT_GRACE))
    assert 1 == hraft("true", (*words, "--wait", "4")).wait(PATIENCE_SECONDS)
    assert b"clean\n" == first.communicate(b"end\n", PATIENCE_SECONDS)[0]


def test_a_second_sigterm_does_not_disturb_the_shutdown(hraft):
    first = begin_shutdown(hraft(SHUTS_DOWN, before=SHORT_GRACE))
    first.terminate()
    assert 1 == hraft("true", (*LOCK, "--wait", "0")).wait(PATIENCE_SECONDS)
    assert b"clean\n" == first.communicate(b"end\n", PATIENCE_SECONDS)[0]


def test_sigterm_leaves_no_worker_behind_a_first_process_that_exits_normally(hraft):
    first = hraft(f"trap 'exit 0' TERM; ({STUBBORN}) & wait", before=SHORT_GRACE)
    first.stdout.readline()
    first.terminate()
    assert b"alone\n" == rest_of(hraft("echo alone"))[0]


def test_a_lost_lock_ends_a_shutdown_without_another_sigterm(hraft, cluster):
    first = begin_shutdown(hraft(SHUTS_DOWN, ttl_seconds=6))
    command = [sys.executable, "-m", "hraft", "-e", cluster.nodes[0].http_address, *LOCK, "--break", "--yes"]
    subprocess.run(command, env=cluster.environment, timeout=PATIENCE_SECONDS, check=True)
    assert b"" == first.stdout.read()


def test_an_expiring_lock_ends_a_shutdown(hraft, cluster):
    first = begin_shutdown(hraft(SHUTS_DOWN, ttl_seconds=3))
    cluster.nodes[0].kill()
    assert b"term\n" == first.stdout.read()


def test_the_time_limit_ends_a_shutdown(hraft):
    grace = "from hraft.cli import processes; processes.GRACE_SECONDS = 1.0"
    first = begin_shutdown(hraft(SHUTS_DOWN, (*LOCK, "--max-time", "3s"), before=grace))
    assert b"term\n" == first.stdout.read()
    assert b"time limit" in first.stderr.read()


def test_if_hraft_dies_during_a_shutdown_only_the_workers_get_sigterm(hraft):
    worker = "trap 'echo worker; exit' TERM; echo up; while :; do sleep 0.1; done"
    first = begin_shutdown(hraft(f"trap 'echo term' TERM; ({worker}) & until wait; do :; done; echo clean"))
    first.kill()
    assert b"worker\nclean\n" == first.stdout.read()


def test_a_command_that_has_run_for_longer_than_the_ttl_can_clean_up_too(hraft):
    first = hraft("trap 'echo term' TERM; sleep 3; echo up; read -r _", ttl_seconds=3)
    first.stdout.readline()
    first.kill()
    assert b"term\n" == first.stdout.read()


def test_a_suspended_command_is_not_resumed_after_the_lease(hraft):
    """hraft leads its session here. In a shell's job, the kernel would send SIGHUP and SIGCONT at hraft's death."""
    first = hraft("trap 'echo resumed' TERM CONT; echo up; read -r _", ttl_seconds=2)
    first.stdout.readline()
    os.killpg(first.pid, signal.SIGSTOP)
    assert 9 == hraft("true").wait(PATIENCE_SECONDS), "the lease has expired, and the command still exists"
    first.kill()
    assert b"" == first.stdout.read()


def test_an_orphan_of_the_termination_needs_no_mark(hraft):
    """The script exits at hraft's SIGTERM, and its job is still cleaning up when hraft is killed."""
    job = "trap 'sleep 0.5; echo term; exec sleep 600' TERM; echo up; while :; do sleep 0.1; done"
    first = hraft(f'env -i sh -c "{job}"; true', before="from hraft.cli import processes; processes.GRACE_SECONDS = 2.0")
    first.stdout.readline()
    first.terminate()
    first.stdout.readline()
    first.kill()
    rest_of(first)


def test_the_proc_of_another_pid_namespace_is_not_used(cluster):
    """Its pids would name other processes. The outer namespace keeps such signals away from the machine's processes."""
    node = cluster.node("--inmem").start().wait_until_started()
    shell = ("sh", "-c", '"$@"; exit $?', "sh")
    namespaces = (*as_process_1(), "--mount-proc", *shell, *as_process_1(), *shell)
    command = [*namespaces, sys.executable, "-m", "hraft", "-e", node.http_address, *LOCK, "sh", "-c", "exit 124"]
    assert 124 == subprocess.run(command, env=cluster.environment, timeout=PATIENCE_SECONDS, check=False).returncode


def test_a_nested_command_keeps_the_outer_mark(hraft):
    first = hraft("echo $HRAFT_GUARDS", before="import os; os.environ['HRAFT_GUARDS'] = 'outer'")
    outer, _ = rest_of(first)[0].split()
    assert b"outer" == outer


def test_a_stranger_with_a_copy_of_the_mark_is_spared(hraft):
    """`at` and pm2 copy their caller's environment to a process that is not its descendant."""
    first = hraft("echo $HRAFT_GUARDS; exec sleep 600")
    environment = {**os.environ, "HRAFT_GUARDS": first.stdout.readline().decode().strip()}
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE, env=environment) as stranger:
        first.kill()
        rest_of(first)
    assert 0 == stranger.returncode


@pytest.mark.parametrize("before", [WITHOUT_CHILD_LISTS, ""], ids=["scanning", "listing"])
def test_an_orphaned_stranger_with_a_copy_of_the_mark_is_spared(hraft, tmp_path, before):
    """A job of `at` can leave a daemon behind, which has the same parent as the command's orphans."""
    # The daemon is one second old when the script prints "old", and the guard looks four times a second.
    first = hraft("echo $HRAFT_GUARDS; read -r _; sleep 1; echo old; exec sleep 600", before=before)
    environment = {**os.environ, "HRAFT_GUARDS": first.stdout.readline().decode().strip()}
    daemon_pid = int(subprocess.check_output(["sh", "-c", "sleep 600 >&- & echo $!"], env=environment, cwd=tmp_path))
    os.write(first.stdin.fileno(), b"\n")
    first.stdout.readline()
    first.kill()
    rest_of(first)
    assert "S" == state_of(daemon_pid)


def test_an_orphan_of_an_inherited_child_is_spared(hraft, tmp_path):
    """A shell that replaces itself with hraft passes its background jobs on, and hraft then adopts their orphans."""
    job = "until [ -e started ]; do sleep 0.05; done; sleep 600 & echo $! > daemon"
    before = f"import subprocess as s; s.Popen(['sh', '-c', {job!r}], stdout=s.DEVNULL, stderr=s.DEVNULL)"
    first = hraft("touch started; until [ -s daemon ]; do sleep 0.05; done; sleep 1; echo old; exec sleep 600", before=before)
    first.stdout.readline()
    first.kill()
    rest_of(first)
    assert "S" == state_of(int((tmp_path / "daemon").read_text()))


def test_the_guard_ignores_the_variables_that_hraft_ignores(hraft):
    """With -E or -I, a PYTHONHOME that is meant for the command does not apply to hraft."""
    first = hraft("echo up; exec sleep 600", before="import os; os.environ['PYTHONHOME'] = '/missing'", options=["-E"])
    first.stdout.readline()
    first.kill()
    assert (b"", b"") == rest_of(first)


def test_a_daemon_of_a_finished_command_stays_and_the_guard_does_not(hraft):
    first = hraft("setsid sleep 600 9>&- >&- 2>&- & echo $!; read -r _; true")
    daemon_pid, guard_pid = int(first.stdout.readline()), guard_of(first)
    assert (b"", b"") == rest_of(first)
    assert 0 == first.returncode
    assert not Path(f"/proc/{guard_pid}").exists(), "not even as a zombie, which a container may never reap"
    second = hraft("echo up; exec sleep 600")
    second.stdout.readline()
    second.kill()
    rest_of(second)
    assert "S" == state_of(daemon_pid)


def test_the_command_continues_with_a_warning_if_the_guard_dies(hraft):
    first = hraft("echo up; read -r _; exit 3")
    first.stdout.readline()
    os.kill(guard_of(first), signal.SIGKILL)
    assert b"the guard process has exited" in first.stderr.readline()
    assert (b"", b"") == rest_of(first)
    assert 3 == first.returncode


@pytest.mark.parametrize(
    "before",
    ["from hraft.cli.locking import command_guard; command_guard.__file__ = 'hraft.zip/guard.py'", "sys.executable = '/missing'"],
)
def test_the_command_runs_if_the_guard_cannot_start(hraft, before):
    first = hraft("exit 3", before=before)
    assert b"cannot start the guard process" in rest_of(first)[1]
    assert 3 == first.returncode
