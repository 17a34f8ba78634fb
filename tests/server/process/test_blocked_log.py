"""A node whose log is a full pipe keeps working. When it is stopped, it waits a limited time for the last lines."""

import fcntl
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.pid_namespace import as_process_1, pid_of_process_1
from tests.support.processes import PATIENCE_SECONDS, TWIST, wait_until

pytestmark = pytest.mark.long

NOTING_TWIST = Path(__file__).with_name("twist_noting_log_waits.py")


@pytest.fixture
def full_pipe():
    """The reading and the writing end of a pipe. A write blocks until the test reads."""
    reading, writing = os.pipe()
    fcntl.fcntl(writing, fcntl.F_SETPIPE_SZ, 4096)
    os.set_blocking(writing, False)
    with pytest.raises(BlockingIOError):
        while True:
            os.write(writing, b"x" * 4096)
    os.set_blocking(writing, True)
    with open(reading, "rb") as reading_end, open(writing, "wb") as writing_end:
        yield reading_end, writing_end


def note_waits(cluster, timeout_seconds):
    """Make the cluster start its nodes with `twist_noting_log_waits.py`. Return the file in which they note their waits."""
    waits_file = cluster.folder / "waits"
    twist_options = cluster.twist[len(TWIST) :]
    cluster.twist = [sys.executable, str(NOTING_TWIST), str(waits_file), str(timeout_seconds), *twist_options]
    return waits_file


def start_leader(node, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL):
    node.process = subprocess.Popen(node.command(), stdout=stdout, stderr=stderr, env=node.environment())
    wait_until(lambda: node.status().get("role") == "leader", "it leads, and has logged that")


@pytest.mark.scenario("O7")
def test_blocked_log_output_does_not_block_the_node(cluster, full_pipe):
    """The log output is blocked by a full pipe. The reactor thread must not wait for it."""
    node = cluster.node()
    _, writing_end = full_pipe
    start_leader(node, stdout=writing_end, stderr=writing_end)
    assert 200 == node.set("a", "1").status
    assert "1" == node.get("a")
    assert -signal.SIGTERM == node.terminate()


@pytest.mark.parametrize("stop_signal", [signal.SIGTERM, signal.SIGINT], ids=["SIGTERM", "SIGINT"])
@pytest.mark.parametrize("slow_stream, last_line", [("stdout", b": stopping"), ("stderr", b" put=a")], ids=["log", "access log"])
def test_a_stopping_node_writes_the_last_lines_of_a_slow_log(cluster, full_pipe, stop_signal, slow_stream, last_line):
    """Nobody reads the pipe until the node either waits for it or has ended without its last lines."""
    waits_file = note_waits(cluster, PATIENCE_SECONDS)
    node = cluster.node("--access-log", "/dev/stderr")
    reading_end, writing_end = full_pipe
    start_leader(node, **{slow_stream: writing_end})
    writing_end.close()
    assert 200 == node.set("a", "1").status

    node.send_signal(stop_signal)
    wait_until(lambda: waits_file.exists() or not node.is_running(), "the node waits for its log, or ends")

    assert not node.is_listening(node.raft_port)
    assert last_line in reading_end.read()
    assert -stop_signal == node.wait_for_exit()
    assert "5 s\n" == waits_file.read_text()


def test_process_1_waits_only_once_for_a_blocked_log(cluster, full_pipe):
    """Process 1 of a container survives the signal that `twist` sends to itself, so it runs its exit handlers, too."""
    waits_file = note_waits(cluster, timeout_seconds=0)
    node = cluster.node()
    node.under = as_process_1()
    _, writing_end = full_pipe
    start_leader(node, stdout=writing_end)

    os.kill(pid_of_process_1(node.process), signal.SIGTERM)

    assert 0 == node.wait_for_exit()
    assert "5 s\n" == waits_file.read_text()
