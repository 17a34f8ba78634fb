"""`hraft lock` and `hraft once` from a crontab work at every moment of a rolling upgrade, whichever release they are from."""

import subprocess
import sys
from contextlib import ExitStack
from itertools import count, product
from pathlib import Path

import pytest

from hraft.feature_level import PEER_LEVEL, SUPPORTED_LEVEL
from tests.releases import PREVIOUS, unpack_source
from tests.support.processes import PATIENCE_SECONDS, PATIENT, Node, ProcessCluster, wait_until
from tests.support.requirements import needs_posix

pytestmark = [pytest.mark.integration, needs_posix]

#: The work logs its beginning and its end, and lasts until the file `NAME.end` exists.
WORK = 'echo begin >> "$1.log"; until test -e "$1.end"; do sleep 0.05; done; echo end >> "$1.log"'


class Crontabs:
    """Runs the commands of both releases."""

    def __init__(self, cluster: ProcessCluster, previous: Path, stack: ExitStack) -> None:
        self._cluster = cluster
        self._stack = stack
        self._environments = (cluster.environment, {**cluster.environment, "PYTHONPATH": str(previous)})
        self._numbers = count()

    def start(self, node: Node, *words: str, is_previous: bool = False) -> subprocess.Popen[str]:
        command = [sys.executable, "-m", "hraft", "-e", node.http_address, *words]
        environment, folder = self._environments[is_previous], self._cluster.folder
        process = subprocess.Popen(command, cwd=folder, env=environment, stdout=subprocess.PIPE, text=True)
        self._stack.enter_context(process)
        self._stack.callback(process.kill)
        return process

    def queue(self, *words: str) -> tuple[str, list[subprocess.Popen[str]]]:
        """Start the work with both releases through each running node. Return its name, once one command has begun the work."""
        name, nodes = f"work{next(self._numbers)}", list(self._cluster.running())
        self._stack.callback((self._cluster.folder / f"{name}.end").touch)
        processes = [
            self.start(node, *words, name, "--", "sh", "-c", WORK, "sh", name, is_previous=is_previous)
            for node, is_previous in product(nodes, (False, True))
        ]

        def is_queued() -> bool:
            assert {None} == {process.poll() for process in processes}
            return len(processes) == nodes[0].ask("GET", f"/v1/kv?prefix={name}/&count_only").json().get("count")

        wait_until(is_queued, "all commands are in the queue")
        wait_until((self._cluster.folder / f"{name}.log").exists, "the work begins")
        return name, processes

    def finish(self, name: str, processes: list[subprocess.Popen[str]], runs_count: int) -> None:
        """Let the work end, and check that it has run this number of times, without an overlap."""
        (self._cluster.folder / f"{name}.end").touch()
        for process in processes:
            assert 0 == process.wait(PATIENCE_SECONDS)
        assert ["begin", "end"] * runs_count == (self._cluster.folder / f"{name}.log").read_text().split()

    def check(self) -> None:
        """Check that each command under a lock runs in its turn, and that a job runs once."""
        self._cluster.leader()
        name, processes = self.queue("lock")
        self.finish(name, processes, len(processes))
        self.finish(*self.queue("once", "--period", "1"), 1)


@pytest.mark.scenario("O15")
def test_locks_and_jobs_work_at_each_step_of_an_upgrade(cluster: ProcessCluster) -> None:
    previous = cluster.release = unpack_source(PREVIOUS, cluster.folder / "release")
    first, second, last = nodes = cluster.start(3, *PATIENT)

    def lead(node: Node) -> None:
        wait_until(lambda: node.ask("POST", "/v1/cluster/transfer", {"to": node.node_id}).status == 200, "the node leads")

    def start_upgraded(node: Node) -> None:
        node.release = None
        node.start().wait_until_started()

    with ExitStack() as stack:
        crontabs = Crontabs(cluster, previous, stack)
        first.terminate()
        crontabs.check()
        start_upgraded(first)
        lead(last)
        crontabs.check()
        second.terminate()
        lead(first)
        crontabs.check()
        start_upgraded(second)
        crontabs.check()
        last.terminate()
        crontabs.check()
        status, _ = crontabs.start(first, "status").communicate(timeout=PATIENCE_SECONDS)
        assert f"{last.node_id}\tunreachable" in status
        assert PEER_LEVEL == first.status()["feature_level"]

        # This queue forms below the new level, and is served above it.
        name, processes = crontabs.queue("lock")
        start_upgraded(last)
        wait_until(lambda: all(node.status().get("feature_level") == SUPPORTED_LEVEL for node in nodes), "the level is raised")
        crontabs.finish(name, processes, len(processes))
        crontabs.check()


def test_del_refuses_a_running_job_on_a_node_of_the_previous_release(cluster: ProcessCluster) -> None:
    previous = cluster.release = unpack_source(PREVIOUS, cluster.folder / "release")
    [node] = cluster.start(1, "--inmem")
    with ExitStack() as stack:
        crontabs = Crontabs(cluster, previous, stack)
        name, processes = crontabs.queue("once", "--period", "1")
        assert 5 == crontabs.start(node, "del", "--prefix", name).wait(PATIENCE_SECONDS)
        crontabs.finish(name, processes, 1)
        assert 0 == crontabs.start(node, "del", "--prefix", name).wait(PATIENCE_SECONDS)
