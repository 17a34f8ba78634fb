"""The `hraft` command with real nodes: the examples of docs/use/command-line.md, and commands that run under a lock."""

import json
import os
import re
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.paths import ROOT
from tests.support.processes import Node, ProcessCluster, wait_until
from tests.support.requirements import needs_program

pytestmark = pytest.mark.long

PAGE = ROOT / "docs" / "use/command-line.md"


class Shell:
    """Runs hraft commands as a shell does, and stops the remaining ones at the end."""

    def __init__(self, cluster: ProcessCluster, nodes: list[Node]) -> None:
        endpoints = ",".join(f"http://{node.http_address}" for node in nodes)
        self.environment = {**cluster.environment, "HRAFT_ENDPOINTS": endpoints}
        self.begun: list[subprocess.Popen[bytes]] = []

    def run(self, *words: str, stdin: bytes = b"") -> subprocess.CompletedProcess[bytes]:
        """Run a command and wait for its end."""
        command = [sys.executable, "-m", "hraft", *words]
        return subprocess.run(command, input=stdin, capture_output=True, env=self.environment, timeout=120, check=False)

    def begin(self, *words: str) -> subprocess.Popen[bytes]:
        """Start a command in the background."""
        command = [sys.executable, "-m", "hraft", *words]
        pipes = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
        self.begun.append(subprocess.Popen(command, env=self.environment, start_new_session=True, **pipes))  # type: ignore[call-overload]
        return self.begun[-1]

    def end(self) -> None:
        """Stop the commands and their child processes."""
        for process in self.begun:
            try:
                os.killpg(process.pid, signal.SIGKILL)
            except ProcessLookupError:
                pass
            process.wait()


@pytest.fixture
def shell(cluster: ProcessCluster) -> Iterator[Shell]:
    """Three nodes and a shell."""
    made = Shell(cluster, cluster.start(3))
    yield made
    made.end()


def test_the_page(cluster: ProcessCluster, shell: Shell) -> None:
    """All commands of the first example, in order, with the exit codes that scripts rely on."""
    example = PAGE.read_text("utf-8").split("\n\n")[2]
    commands = [line.split("#")[0].strip() for line in example.splitlines() if "hraft " in line and "watch" not in line]
    assert len(commands) == 9, commands
    for line in commands:
        if "--prefix logs/" in line:
            shell.run("put", "logs/1", "x")
        words = line.replace("hraft ", f"{sys.executable} -m hraft ", 1)
        done = subprocess.run(["sh", "-c", words], capture_output=True, env=shell.environment, timeout=120, check=False)
        assert done.returncode == 0, (line, done.stderr)
    assert b"any bytes" == shell.run("get", "blob", "--raw").stdout
    missing = shell.run("get", "greeting")
    assert (1, b"") == (missing.returncode, missing.stdout)
    assert shell.run("put", "blob", "x", "--if-absent").returncode == 1
    assert ["blob"] == [json.loads(line)["key"] for line in shell.run("--json", "ls", "b").stdout.splitlines()]
    assert 3 == len(shell.run("members").stdout.splitlines()) == len(shell.run("status").stdout.splitlines())
    told = shell.run("watch", "--prefix", "", "--since", "0", "--count", "3").stdout.decode()
    assert re.fullmatch(r"1 put greeting hello\n2 put blob any bytes\n3 delete greeting\n", told), told
    measured = json.loads(shell.run("--json", "bench", "--seconds", "0.5", "--clients", "4").stdout)
    assert measured["failed"] == 0 < measured["requests_per_second"]
    cluster.leader().kill()
    assert shell.run("put", "after", "1").returncode == 0
    assert shell.run("status").returncode == 3
    for node in cluster.running():
        node.kill()
    assert shell.run("--timeout", "2", "get", "after").returncode == 3


@pytest.mark.scenario("C7")
@needs_program("ps", "procps")
def test_a_command_under_a_lock(cluster: ProcessCluster, shell: Shell) -> None:
    """One holder at a time with increasing fencing tokens, even if the leader is killed;

    the command stops when the lock is lost.
    """
    once = shell.run("lock", "job", "--", "sh", "-c", "echo $HRAFT_FENCE; exit 7")
    assert 7 == once.returncode, once.stderr
    holder = shell.begin("lock", "job", "--ttl", "8", "--", "sh", "-c", "echo $HRAFT_FENCE; exec sleep 600")
    assert holder.stdout is not None and holder.stderr is not None
    fence = int(holder.stdout.readline())
    assert int(once.stdout) < fence
    assert shell.run("lock", "job", "--wait", "0", "--", "true").returncode == 1
    cluster.leader().kill()
    cluster.leader()
    # Twice the lifetime of the lease, which expires unless it is renewed during the leader change.
    assert shell.run("lock", "job", "--wait", "16", "--", "true").returncode == 1
    assert holder.poll() is None
    for node in list(cluster.running()):
        node.kill()
    assert 6 == holder.wait(60), holder.stderr.read()
    wait_until(lambda: not _processes_of(holder.pid), "the command has ended with its lock")
    for node in cluster.nodes:
        node.start()
    cluster.leader()
    after = shell.run("lock", "job", "--", "sh", "-c", "echo $HRAFT_FENCE")
    assert (0, True) == (after.returncode, int(after.stdout) > fence), after


def test_ctrl_c(cluster: ProcessCluster, shell: Shell) -> None:
    """`lock` without a command and `elect` release the lock immediately when they are interrupted."""
    for number, code in ((signal.SIGINT, 130), (signal.SIGTERM, 143), (signal.SIGHUP, 129)):
        for words in (("lock", "job", "--ttl", "600"), ("elect", "job", "me", "--ttl", "600")):
            holder = shell.begin(*words)
            assert holder.stdout is not None
            assert b"fencing token" in holder.stdout.readline()
            holder.send_signal(number)
            _, complaint = holder.communicate(timeout=120)
            assert (code, b"") == (holder.returncode, complaint)
    assert shell.run("lock", "job", "--wait", "5", "--", "true").returncode == 0


def test_addresses_that_are_none(shell: Shell) -> None:
    """An invalid `-e` is a usage error: one line, and exit code 2."""
    for endpoints in ("", "nonsense:", "ftp://localhost", "http://localhost:99999"):
        done = shell.run("-e", endpoints, "get", "key")
        assert (2, 1) == (done.returncode, done.stderr.count(b"\n")), done
        assert b"port" in done.stderr, done


def _processes_of(session: int) -> list[str]:
    """Return the running processes of a session."""
    listed = subprocess.run(["ps", "-o", "stat=", "-g", str(session)], capture_output=True, text=True, check=False).stdout
    return [line for line in listed.split() if not line.startswith("Z")]


def test_a_command_for_each_change(cluster: ProcessCluster, shell: Shell, tmp_path: Path) -> None:
    """It also runs after a failure of all nodes. SIGTERM ends the watch and the command."""
    path = tmp_path / "told"
    script = f'echo "$HRAFT_CHANGE_KEY=$HRAFT_CHANGE_VALUE" >> {path}; [ "$HRAFT_CHANGE_VALUE" != wait ] || exec sleep 600'
    watching = shell.begin("watch", "--prefix", "config/", "--since", "0", "--timeout", "1", "--", "sh", "-c", script)

    def change(value: str) -> None:
        cluster.write("config/a", value)
        wait_until(lambda: path.exists() and path.read_text().endswith(f"config/a={value}\n"), f"the command has run for {value}")

    change("$(id)")
    for node in cluster.nodes:
        node.kill()
    for node in cluster.nodes:
        node.start()
    change("2")
    change("wait")
    watching.terminate()
    assert 128 + signal.SIGTERM == watching.wait(60)
    with pytest.raises(ProcessLookupError):
        os.killpg(watching.pid, 0)
