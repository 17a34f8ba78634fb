"""`hraft dev` with real nodes: a user kills one, starts it again, stops all of them and comes back later."""

import re
import signal
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import IO

import pytest

from hraft.cli.operating.dev import _usual_ports
from tests.support.ports import free_port_block
from tests.support.processes import PATIENCE_SECONDS, ProcessCluster

pytestmark = pytest.mark.integration


class Terminal:
    """A user at the terminal of `hraft dev`."""

    def __init__(self, cluster: ProcessCluster, *words: str) -> None:
        command = [sys.executable, "-m", "hraft", "dev", *words]
        self.environment = cluster.environment
        self.process = subprocess.Popen(
            command, env=cluster.environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
        )
        self.output = ""
        #: Ends a test that would hang.
        self._patience = threading.Timer(3 * PATIENCE_SECONDS, self.process.terminate)
        self._patience.start()

    def wait_for(self, words: str) -> None:
        """Read the output up to the line that contains these words."""
        for line in _stream(self.process.stdout):
            self.output += line
            if words in line:
                return
        pytest.fail(f"{words!r} is missing in:\n{self.output}")

    def enter(self, line: str) -> None:
        """Type a line."""
        stdin = _stream(self.process.stdin)
        stdin.write(f"{line}\n")
        stdin.flush()

    def hraft(self, *words: str) -> str:
        """Return the output of a command in another terminal, with the endpoints that this one names."""
        endpoints = re.findall("HRAFT_ENDPOINTS=(.+)", self.output)[0]
        command = [sys.executable, "-m", "hraft", *words]
        environment = {**self.environment, "HRAFT_ENDPOINTS": endpoints}
        return subprocess.run(command, env=environment, capture_output=True, text=True, check=True).stdout

    def node_processes(self) -> list[int]:
        """Return the ids of the nodes' processes."""
        return [int(number) for number in re.findall(r"process (\d+)", self.output)]

    def stop(self, number: int) -> int:
        """Send a signal, and return the exit status."""
        self._patience.cancel()
        self.process.send_signal(number)
        return self.process.wait(PATIENCE_SECONDS)


def _stream(stream: IO[str] | None) -> IO[str]:
    assert stream is not None
    return stream


@pytest.fixture
def terminals() -> Iterator[list[Terminal]]:
    """Stop the processes of a failed test."""
    opened: list[Terminal] = []
    yield opened
    for terminal in opened:
        if terminal.process.poll() is None:
            terminal.stop(signal.SIGTERM)


def test_three_nodes_in_one_terminal(cluster: ProcessCluster, terminals: list[Terminal]) -> None:
    """The cluster survives the loss of each node. Ctrl-C stops all nodes, and the next start continues with the same data."""
    directory = str(cluster.folder / "dev")
    first = Terminal(cluster, directory)
    terminals.append(first)
    first.wait_for("Ctrl-C")
    first.enter("0")
    first.wait_for("node0 was killed")
    first.hraft("put", "greeting", "hello")
    first.enter("0")
    first.wait_for("node0 is running again")
    assert 3 == len(first.node_processes())
    assert 0 == first.stop(signal.SIGINT)
    assert [] == [number for number in first.node_processes() if Path(f"/proc/{number}").exists()]

    terminals.append(Terminal(cluster, directory))
    terminals[-1].wait_for("Ctrl-C")
    assert "hello\n" == terminals[-1].hraft("get", "greeting")
    assert 128 + signal.SIGQUIT == terminals[-1].stop(signal.SIGQUIT)
    assert [] == [number for number in terminals[-1].node_processes() if Path(f"/proc/{number}").exists()]


def test_two_commands_choose_other_ports_even_while_their_nodes_do_not_run():
    with ExitStack() as stack:
        assert 12 == len({*_usual_ports(stack), *_usual_ports(stack)})


def test_two_projects_each_have_a_cluster(cluster, terminals):
    first_port = free_port_block(12)
    for port in (first_port, first_port + 6):
        terminals.append(Terminal(cluster, "--port", str(port)))
        terminals[-1].wait_for("Ctrl-C")
        assert f"HRAFT_ENDPOINTS=http://localhost:{port}," in terminals[-1].output
        terminals[-1].hraft("put", "port", str(port))
    assert f"{first_port}\n" == terminals[0].hraft("get", "port")

    terminals.append(Terminal(cluster, "--port", str(first_port)))
    terminals[-1].wait_for(f"cannot listen on localhost:{first_port}")
    assert terminals[-1].process.wait(PATIENCE_SECONDS) > 0


def test_a_missing_first_directory_is_explained_before_any_node_starts(cluster, terminals):
    (cluster.folder / "node1").mkdir()
    (cluster.folder / "node1" / "log-end.json").touch()
    terminals.append(Terminal(cluster, str(cluster.folder)))
    terminals[-1].wait_for("node0 is missing, but the other nodes have data")
    assert not (cluster.folder / "node0").exists()


def test_a_node_that_cannot_start(cluster: ProcessCluster, terminals: list[Terminal]) -> None:
    """The reason is printed, and the other nodes are stopped."""
    (cluster.folder / "node1").write_text("not a directory")
    terminals.append(Terminal(cluster, str(cluster.folder)))
    terminals[-1].wait_for("node1 did not start")
    assert terminals[-1].process.wait(PATIENCE_SECONDS) > 0
