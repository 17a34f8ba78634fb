"""The nodes of the fixture `hraft_node` and of `hraft dev` end with the process that has started them, and not before."""

import os
import re
import signal
import subprocess
import sys
from contextlib import contextmanager, suppress
from pathlib import Path
from threading import Thread
from urllib.request import urlopen

import pytest

from hraft.testing import NodeProcess
from tests.support.processes import PATIENCE_SECONDS, wait_until
from tests.support.requirements import needs_program

pytestmark = pytest.mark.integration

#: Its forked child keeps all pipes of the parent open, as a worker of `multiprocessing` does.
TEST_OF_AN_APPLICATION = """
import os, sys

def test_that_hangs(hraft_node):
    if {is_restarted}:
        hraft_node.kill()
        hraft_node.start()
    if os.fork():
        print(f"(process {{hraft_node.pid}}) ready", flush=True)
    sys.stdin.read()
    os._exit(0)
"""


def is_running(process_id):
    """A zombie has ended. In a container, no process may collect it."""
    state = subprocess.run(["ps", "-o", "stat=", "-p", str(process_id)], capture_output=True, text=True).stdout.strip()
    return bool(state) and not state.startswith("Z")


@contextmanager
def nodes_of_a_killed_parent(cluster, words, last_words):
    """Run Python until it prints `last_words`, and kill it. Yield the process ids that it has printed."""
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    nodes = []
    with subprocess.Popen([sys.executable, *words], env=cluster.environment, cwd=cluster.folder, **pipes) as parent:
        try:
            for line in parent.stdout:
                nodes += map(int, re.findall(r"\(process (\d+)\)", line))
                if last_words in line:
                    break
            assert all(map(is_running, nodes))
            parent.kill()
            yield nodes
        finally:
            parent.kill()
            for node in filter(is_running, nodes):
                with suppress(ProcessLookupError):
                    os.kill(node, signal.SIGKILL)


@needs_program("ps", "procps")
@pytest.mark.parametrize("is_restarted", [False, True], ids=["shared process", "own process"])
def test_the_node_of_the_fixture_ends_when_pytest_is_killed(cluster, is_restarted):
    """Also while a forked child of pytest lives on."""
    (cluster.folder / "test_application.py").write_text(TEST_OF_AN_APPLICATION.format(is_restarted=is_restarted))
    words = ["-m", "pytest", "-s", "-p", "no:twisted", "--basetemp", "temporary", "test_application.py"]
    with nodes_of_a_killed_parent(cluster, words, ") ready") as [node]:
        wait_until(lambda: not is_running(node), "the node ends")


@needs_program("ps", "procps")
def test_the_nodes_of_hraft_dev_end_when_it_is_killed(cluster):
    """They would keep their ports and directories from the next `hraft dev`."""
    with nodes_of_a_killed_parent(cluster, ["-m", "hraft", "dev", "dev"], "Ctrl-C") as nodes:
        assert 3 == len(nodes)
        wait_until(lambda: not any(map(is_running, nodes)), "the nodes end")
    assert "the parent process has ended" in (cluster.folder / "dev" / "node0.log").read_text()


def test_a_node_ends_if_its_parent_has_ended_before_it_runs(tmp_path):
    """Its parent is then another process from the beginning."""
    node = ["twisted", "hraft", "--haddr", "localhost:0", "--raddr", "localhost:0", str(tmp_path / "node")]
    command = [sys.executable, "-m", "hraft.server.local.child", str(os.getppid()), *node]
    ended = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE_SECONDS)
    assert "the parent process has ended" in ended.stderr


def test_a_node_outlives_the_thread_that_has_started_it(tmp_path: Path):
    """A fixture may start its nodes in a pool of threads."""
    node = NodeProcess(tmp_path / "node")
    thread = Thread(target=node.launch)
    thread.start()
    thread.join()
    try:
        node.wait_until_started()
        with urlopen(f"{node.url}/key", b'{"colour":"blue"}', timeout=PATIENCE_SECONDS) as response:
            assert 200 == response.status
    finally:
        node.kill()
