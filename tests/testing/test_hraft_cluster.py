"""`hraft.testing`, and the example of docs/use/testing.md."""

import re
from collections.abc import Callable
from typing import Any

import pytest

from hraft.errors import ChangeRefused, OutcomeUnknown
from hraft.kv.commands import Set, encode_command
from hraft.testing import Cluster, SafetyViolation
from tests.support import sample_programs
from tests.support.client_examples import example
from tests.support.paths import ROOT

pytestmark = pytest.mark.long

PAGE = ROOT / "docs" / "use/testing.md"
PROGRAM = sample_programs.SALE
CURE = sample_programs.FENCED_SALE
EXAMPLE = example("use/testing.md", "from tally import")
EXAMPLE_TESTS = re.findall(r"^def (test_\w+)", EXAMPLE, re.MULTILINE)


@pytest.mark.parametrize("name", EXAMPLE_TESTS)
def test_documented_example(name: str, hraft_cluster: Callable[..., Cluster]) -> None:
    """The examples run unchanged."""
    namespace: dict[str, Any] = {}
    exec(EXAMPLE.replace("from tally import Tally", example("use/embedding.md", "class Tally")), namespace)
    namespace[name](hraft_cluster)


def failures_of_the_documented_program(hraft_cluster, *blocks):
    """Yield the error for each seed of the page that fails."""
    namespace = {}
    exec(compile("\n".join(blocks), str(PAGE), "exec"), namespace)
    test = namespace["test_the_seat_is_sold_once"]
    for seed in test.pytestmark[0].args[1]:
        try:
            test(hraft_cluster, seed)
        except AssertionError as error:
            yield error


def test_a_seed_finds_the_mistake_of_the_documented_program(hraft_cluster):
    assert AssertionError is type(next(failures_of_the_documented_program(hraft_cluster, PROGRAM)))


def test_the_documented_cure_passes_with_each_seed(hraft_cluster):
    assert [] == list(failures_of_the_documented_program(hraft_cluster, PROGRAM, CURE))


class Moody:
    """A state machine whose results depend on the instance."""

    made_count = 0

    def __init__(self) -> None:
        Moody.made_count += 1
        self.number = Moody.made_count

    def apply(self, index: int, command: bytes) -> int:
        """Return another result on every node."""
        return self.number

    def snapshot(self) -> list[bytes]:
        """Return an empty snapshot."""
        return []

    def restored(self, lines: object) -> Moody:
        """Return a new instance."""
        return Moody()


def test_different_results_of_state_machines_are_detected() -> None:
    """The error is detected when the second node applies the first command."""
    cluster = Cluster(seed=1, state_machine=Moody)
    cluster.propose(b'"anything"')
    with pytest.raises(SafetyViolation, match="state machines differ"):
        cluster.settle()


def test_errors_are_those_of_the_service(hraft_cluster: Callable[..., Cluster]) -> None:
    """Errors are those of the real service. After a crash, the outcome of a write is unknown."""
    cluster = hraft_cluster(seed=2)
    with pytest.raises(ChangeRefused):
        cluster.remove("node77")
    asked = cluster.submit(encode_command(Set(b"a", b"1")))
    with pytest.raises(ValueError, match="no result yet"):
        asked.result()
    cluster.crash(cluster.leader())
    with pytest.raises(OutcomeUnknown):
        asked.result()
    with pytest.raises(SafetyViolation, match="seed 2: a condition was not reached in time: not within 1 s: the impossible"):
        cluster.until(lambda: False, "the impossible", seconds=1.0)


def test_same_seed_and_calls_give_the_same_trace() -> None:
    """The same seed and calls give the same trace."""
    hashes = set()
    for _ in range(2):
        cluster = Cluster(seed=4)
        cluster.propose(encode_command(Set(b"a", b"1")))
        cluster.pause()
        cluster.advance(3.0)
        cluster.resume()
        cluster.close()
        hashes.add(cluster._world.trace.digest())
    assert len(hashes) == 1


def test_commands_survive_a_power_failure_of_all_nodes(hraft_cluster: Callable[..., Cluster]) -> None:
    """Acknowledged commands are on the disks of a majority."""
    cluster = hraft_cluster(seed=9)
    for number in range(20):
        cluster.propose(encode_command(Set(b"a", b"%d" % number)))
    for node in cluster.node_ids:
        cluster.crash(node, power=True)
    cluster.restart()
    assert cluster.read().get(b"a").value == b"19"
