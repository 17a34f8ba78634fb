"""`hraft lock NAME -- COMMAND`: no child process outlives the lock, and the terminal works as usual."""

import os
import pty
import re
import select
import signal
import subprocess
import sys
import time
from collections.abc import Iterator

import pytest

from tests.support.processes import PATIENCE_SECONDS, Node, ProcessCluster, wait_until

pytestmark = pytest.mark.long

#: Starts one process in its own group, one in another session, and one that ignores all signals that can be ignored.
SCRIPT = """
sleep 600 &
setsid sleep 600 &
(trap '' TERM HUP INT QUIT; exec sleep 600) &
echo $HRAFT_FENCE
wait
"""


class Holder:
    """A `hraft lock` in its own session. Its processes are identified by an environment variable."""

    def __init__(self, node: Node, *command: str, under: tuple[str, ...] = (), ttl_seconds: int = 15) -> None:
        self.mark = f"HRAFT_TEST_MARK={os.getpid()}-{time.monotonic_ns()}"
        name, _, value = self.mark.partition("=")
        self.process = subprocess.Popen(
            [*under, sys.executable, "-m", "hraft", "lock", "job", "--ttl", str(ttl_seconds), "--", *command],
            env={**node.cluster.environment, "HRAFT_ENDPOINTS": f"http://{node.http_address}", name: value},
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            start_new_session=True,
        )

    def line(self) -> bytes:
        """Return the next line of the command's output."""
        assert self.process.stdout is not None
        return self.process.stdout.readline()

    def processes(self) -> list[int]:
        """Return all remaining processes, in any session."""
        found = []
        for name in filter(str.isdecimal, os.listdir("/proc")):
            try:
                with open(f"/proc/{name}/environ", "rb") as file:
                    if self.mark.encode() in file.read().split(b"\0"):
                        found.append(int(name))
            except OSError:
                continue
        return found

    def end(self) -> None:
        """Kill all remaining processes."""
        for pid in self.processes():
            os.kill(pid, signal.SIGKILL)
        self.process.communicate()


@pytest.fixture
def node(cluster: ProcessCluster) -> Node:
    """A cluster with one node, which is sufficient for a lock."""
    return cluster.node("--inmem").start().wait_until_started()


@pytest.fixture
def holders() -> Iterator[list[Holder]]:
    """The processes that the test starts. All of them are stopped afterwards."""
    started: list[Holder] = []
    yield started
    for holder in started:
        holder.end()


def test_every_signal_ends_all_processes(node: Node, holders: list[Holder]) -> None:
    """All processes end before the lock is released, so the next holder is alone. The exit code is that of the signal."""
    for number in (signal.SIGTERM, signal.SIGHUP, signal.SIGINT, signal.SIGQUIT, signal.SIGUSR1, signal.SIGRTMIN):
        holder = Holder(node, "sh", "-c", SCRIPT, ttl_seconds=600)
        holders.append(holder)
        holder.line()
        wait_until(lambda holder=holder: len(holder.processes()) >= 5, "the script has started its processes")
        holder.process.send_signal(number)
        assert holder.process.wait(PATIENCE_SECONDS) == 128 + number
        assert holder.processes() == []
    after = Holder(node, "true")
    holders.append(after)
    assert after.process.wait(PATIENCE_SECONDS) == 0, "the lock was free at once"


def test_all_processes_end_before_the_lease(node: Node, holders: list[Holder]) -> None:
    """Without the cluster, no other client can get the lock before the lease expires, so the command may use that time."""
    holder = Holder(node, "sh", "-c", SCRIPT, ttl_seconds=6)
    holders.append(holder)
    holder.line()
    node.kill()
    assert holder.process.wait(PATIENCE_SECONDS) == 6
    assert holder.processes() == []


#: Stops a command whose orphan ignores SIGTERM. The process list is empty until SIGKILL is due. Prints the remaining number.
INCOMPLETE_LIST = """
import asyncio, os
from hraft.cli.locking.child import Child
from hraft.cli import processes

loop = asyncio.new_event_loop()
processes.GRACE_SECONDS = 1.0
listed = processes._descendants
processes._descendants = lambda: listed() if started._kill_at_seconds <= loop.time() else []
reading, writing = os.pipe()
os.set_inheritable(writing, True)
script = f"(trap '' TERM; echo up >&{writing}; exec sleep 600) & wait"
started = Child(loop, ("sh", "-c", script), os.environ, 600.0, lambda: 600.0)
os.read(reading, 3)
started.terminate()
loop.run_until_complete(started.ended)
print(len(listed()))
for pid in listed():
    os.kill(pid, 9)
"""


def test_a_process_missing_from_the_list_is_waited_for() -> None:
    """The process list is not read atomically, so a process whose parent has just ended may be missing."""
    done = subprocess.run([sys.executable, "-c", INCOMPLETE_LIST], capture_output=True, timeout=PATIENCE_SECONDS, check=False)
    assert (done.stdout, done.stderr) == (b"0\n", b"")


#: The lease runs out while no timer can fire, as in a pause of the process. Prints whether the lock counts as lost.
PAUSED = """
import asyncio, os
from hraft.cli.locking.child import Child

remaining_seconds = 600.0
loop = asyncio.new_event_loop()
started = Child(loop, ("true",), os.environ, 600.0, lambda: remaining_seconds)
remaining_seconds = -1.0
loop.run_until_complete(started.ended)
print(started.is_lost)
"""


def test_a_command_that_ends_during_a_long_pause_of_hraft_has_lost_the_lock() -> None:
    done = subprocess.run([sys.executable, "-c", PAUSED], capture_output=True, timeout=PATIENCE_SECONDS, check=False)
    assert (done.stdout, done.stderr) == (b"True\n", b"")


def test_nohup(node: Node, holders: list[Holder]) -> None:
    """Signals that were ignored when `hraft` started are ignored by it and by the command."""
    holder = Holder(node, "sh", "-c", "echo up; kill -HUP $$ $PPID; echo still here; exit 3", under=("nohup",))
    holders.append(holder)
    assert (holder.line(), holder.line()) == (b"up\n", b"still here\n")
    assert holder.process.wait(PATIENCE_SECONDS) == 3


class Terminal:
    """An interactive shell on a terminal."""

    def __init__(self, node: Node, options: str = "") -> None:
        pid, self.descriptor = pty.fork()
        if pid == 0:
            lock = f"{sys.executable} -m hraft lock job {options} --"
            environment = {"HRAFT_ENDPOINTS": f"http://{node.http_address}", "PS1": "$? READY ", "TERM": "dumb", "LOCK": lock}
            os.execvpe("bash", ["bash", "--norc", "--noprofile", "-i"], {**node.cluster.environment, **environment})
        self.pid = pid
        self.shown = ""

    def type(self, text: str) -> None:
        """Also control characters."""
        os.write(self.descriptor, text.encode())

    def expect(self, pattern: str) -> str:
        """Wait until the terminal shows this text after the previously expected one."""
        deadline = time.monotonic() + PATIENCE_SECONDS
        while not (found := re.search(pattern, self.shown)):
            assert time.monotonic() < deadline, f"no {pattern!r} in {self.shown!r}"
            if select.select([self.descriptor], [], [], 0.1)[0]:
                self.shown += os.read(self.descriptor, 4096).decode()
        self.shown = self.shown[found.end() :]
        return found[0]

    def close(self) -> None:
        """Hang up, like a terminal window that is closed."""
        os.close(self.descriptor)
        os.kill(self.pid, signal.SIGKILL)
        os.waitpid(self.pid, 0)


@pytest.mark.parametrize("options", ["", "--max-time 1h"])
def test_on_a_terminal(node: Node, options: str) -> None:
    """Reading from the terminal, Ctrl-C and Ctrl-Z work as without a lock."""
    terminal = Terminal(node, options)
    try:
        terminal.expect("0 READY ")
        terminal.type("$LOCK sh -c 'echo u''p; read word; echo got $word; exit 3'\n")
        terminal.expect("up")
        terminal.type("hello\n")
        terminal.expect("got hello")
        terminal.expect("3 READY ")
        # Not `sleep`: dash can lose a Ctrl-C while it starts a program.
        terminal.type("$LOCK sh -c 'echo u''p; read word'\n")
        terminal.expect("up")
        terminal.type("\x03")
        terminal.expect("130 READY ")
        reads_on = "until read word && test $word; do :; done; echo got $word"
        terminal.type(f"$LOCK sh -c 'trap \"echo caug''ht\" INT; echo u''p; {reads_on}'\n")
        terminal.expect("up")
        terminal.type("\x03")
        terminal.expect("caught")
        terminal.type("more\n")
        terminal.expect("got more")
        terminal.expect(r"\b0 READY ")
        terminal.type("$LOCK sh -c 'echo u''p; read word; exit 4'\n")
        terminal.expect("up")
        terminal.type("\x1a")
        terminal.expect("Stopped")
        terminal.expect("READY ")
        terminal.type("fg\n")
        terminal.expect("exit 4'")
        terminal.type("\n")
        terminal.expect("4 READY ")
    finally:
        terminal.close()


def test_ctrl_c_with_a_command_that_leaves_the_process_group(node):
    """`timeout` gets no signal from the terminal, so hraft must pass it on. A shell takes over the terminal, and must survive."""
    terminal = Terminal(node)
    try:
        terminal.expect("0 READY ")
        terminal.type("$LOCK timeout 1h sh -c 'echo job=$$.; exec sleep 600'\n")
        job_pid = int(terminal.expect(r"job=\d+\.")[4:-1])
        terminal.type("\x03")
        terminal.expect("130 READY ")
        with pytest.raises(ProcessLookupError):
            os.kill(job_pid, 0)
        terminal.type("PS1='IN''NER ' $LOCK bash --norc -i\n")
        terminal.expect("INNER ")
        terminal.type("sh -c 'echo u''p; read word'\n")
        terminal.expect("up")
        terminal.type("\x03")
        terminal.expect("INNER ")
        terminal.type("exit 5\n")
        terminal.expect("5 READY ")
    finally:
        terminal.close()
