"""Members that compare their states detect one whose state machine has diverged (O14)."""

import json
from collections.abc import Iterable

import pytest

from hraft.node.interface import StateMachine
from hraft.simulation.cluster import Cluster, SafetyViolation

pytestmark = pytest.mark.integration


class Sum:
    """A sum. A wrong instance adds one too much at its third command."""

    made_count = 0

    def __init__(self, total: int = 0, is_wrong: bool = False) -> None:
        self.total = total
        self.is_wrong = is_wrong
        self.steps_count = 0

    def apply(self, index: int, command: bytes) -> bool:
        """Return the same result on every node."""
        self.steps_count += 1
        self.total += int(json.loads(command)["add"]) + int(self.is_wrong and self.steps_count == 3)
        return True

    def snapshot(self) -> Iterable[bytes]:
        """Return one line."""
        return [b'{"total":%d}' % self.total]

    canonical_lines = snapshot

    def restored(self, lines: Iterable[bytes]) -> Sum:
        """Return the state machine of the snapshot."""
        [line] = lines
        return Sum(json.loads(line)["total"], self.is_wrong)


def cluster_of(wrong_number: int | None) -> Cluster:
    """Return a cluster of three nodes, of which one may have a wrong state machine."""
    made: list[Sum] = []

    def make() -> StateMachine:
        made.append(Sum(is_wrong=len(made) == wrong_number))
        return made[-1]

    return Cluster(seed=5, state_machine=make, check_interval_seconds=2.0)


@pytest.mark.scenario("O14")
@pytest.mark.parametrize("wrong_number", [0, 1, 2])
def test_comparison_names_the_node_with_another_state(wrong_number: int) -> None:
    """The error names the node and the entry, also if it is the leader."""
    cluster = cluster_of(wrong_number)
    found = rf"members have equal states: node\d: the state of node{wrong_number} after entry \d+ differs"
    with pytest.raises(SafetyViolation, match=found):
        for _ in range(20):
            cluster.propose(b'{"add":1}')
            cluster.advance(1.0)


def test_comparison_finds_no_difference_between_healthy_nodes() -> None:
    """Crashes, partitions and snapshots cause no false alarm."""
    cluster = cluster_of(None)
    for number in range(20):
        cluster.propose(b'{"add":%d}' % number)
        if number == 5:
            cluster.crash(cluster.leader())
        if number == 9:
            cluster.heal()
        cluster.advance(1.0)
    assert cluster._world.marks.counts["members compared their states"] > 3
    cluster.close()
