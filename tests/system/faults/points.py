"""Inject one fault into one system call of a node while clients write, and check that no acknowledged write is lost.

Tests use a few of these points, and the sweep uses all of them.
"""

import signal
from dataclasses import dataclass

from tests.support.processes import Node, ProcessCluster
from tests.system.faults.strace import KILL, Injection, Strace
from tests.system.faults.writers import Writers, check_nothing_lost, settle

LEADER, FOLLOWER = "leader", "follower"
ROLES = (LEADER, FOLLOWER)
#: Number of writes that show that the cluster still works.
WRITES_AFTERWARDS_COUNT = 5


@dataclass(frozen=True)
class Point:
    """Where a fault is injected."""

    role: str
    injection: Injection

    def __str__(self) -> str:
        return f"{self.injection} of the {self.role}"


def strike(cluster: ProcessCluster, point: Point, name: str) -> int:
    """Inject a fault that stops a node of a running cluster, and restart the node. Return the number of acknowledged writes."""
    node = cluster.leader() if point.role == LEADER else cluster.followers()[0]
    with Writers(cluster, name) as writers:
        with Strace(node, point.injection):
            status = node.wait_for_exit()
        writers.wait_for(WRITES_AFTERWARDS_COUNT, f"writes are acknowledged after {point}")
    if point.injection.fault == KILL:
        assert status == -signal.SIGKILL, f"{point}: ended with {status}"
    else:
        assert status == 1, f"{point}: ended with {status}, not with 1"
        check_last_words(node, point.injection)
    node.start().wait_until_started()
    settle(cluster, f"{name}-settled")
    check_nothing_lost(cluster.nodes, writers.acknowledged)
    return len(writers.acknowledged)


def check_last_words(node: Node, injection: Injection) -> None:
    """Check that the log contains exactly one line with the file and the error, and no traceback."""
    log = node.log_of_process()
    lines = [line for line in log.splitlines() if line.startswith("hraft: ")]
    assert len(lines) == 1, log
    assert "Traceback" not in log, log
    assert "Input/output error" in lines[0] and str(node.directory) in lines[0], lines[0]
