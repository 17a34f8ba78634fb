"""Real nodes work correctly while their wall clocks jump, run backwards or stop (N10)."""

import random
import time
from collections.abc import Iterator
from dataclasses import replace
from datetime import UTC, datetime
from email.utils import parsedate_to_datetime
from functools import partial
from pathlib import Path

import pytest

from tests.release.chaos import ending
from tests.release.chaos.links import Place
from tests.release.chaos.nodes import Node, faketime_library
from tests.release.chaos.proxies import Proxies
from tests.release.chaos.stage import Stage
from tests.support.processes import wait_until
from tests.support.requirements import require

pytestmark = pytest.mark.long

SETTLE_SECONDS = 60.0
#: Long enough to avoid elections on a busy machine, because libfaketime makes nodes slow.
ELECTION_TIMEOUT_SECONDS = 3
#: One election is tolerated; a dependency on the wall clock would cause one every time.
ATTEMPTS_COUNT = 3
FROZEN = "2030-01-01 00:00:00"


class Patient(Proxies):
    """Options for nodes that do not start elections early."""

    def add(self, name: str) -> Place:
        """Prepare the environment of the next node."""
        place = super().add(name)
        return replace(place, options=(*place.options, "--election-timeout", str(1000 * ELECTION_TIMEOUT_SECONDS)))


@pytest.fixture
def stage(tmp_path: Path) -> Iterator[Stage]:
    """Three running nodes, each with its own wall clock."""
    require("faketime", faketime_library(), "on Debian: apt-get install faketime")
    network = Patient(random.Random(1))
    stage = Stage(network, tmp_path, random.Random(1), True, print)
    try:
        first = stage.add_node([])
        assert ending.wait_until_settled([first], SETTLE_SECONDS) is not None
        for _ in range(2):
            stage.add_node([first])
        assert ending.wait_until_settled(stage.nodes, SETTLE_SECONDS) is not None, ending.describe(stage.nodes)
        yield stage
    finally:
        stage.end()
        network.close()


def set_clock(node: Node, words: str) -> None:
    """Set the clock, and wait until the node uses it; libfaketime reads its file once a second."""
    node.set_clock(words)
    wait_until(lambda: has_jumped(node) == (words != "+0"), f"the clock of {node.name} is {words}")


def has_jumped(node: Node) -> bool:
    """Return whether the Date header of the node is at least half an hour off."""
    reply = node.ask("GET", "/status")
    if reply is None:
        return False
    dated = parsedate_to_datetime(reply.headers["date"])
    return abs((dated - datetime.now(UTC)).total_seconds()) > 1800


def is_past(deadline: float) -> bool:
    """Return whether a moment has passed on the monotonic clock."""
    return time.monotonic() > deadline


def put_and_get(nodes: tuple[Node, ...], value: str) -> None:
    """Check that a write is acknowledged and that linearizable reads on every node return it."""
    assert ending.accepts_write(nodes, SETTLE_SECONDS)
    wait_until(lambda: any(reply.status == 200 for node in nodes if (reply := node.ask("POST", "/key", {"a": value}))), "a write")
    for node in nodes:
        reply = node.ask("GET", "/key/a?level=linearizable", seconds=10)
        assert reply is not None
        if reply.status == 200:  # Otherwise there was an election; a rejected read is not a stale one.
            assert {"a": value} == reply.json()


def leading(nodes: tuple[Node, ...]) -> tuple[int, str]:
    """Return the term and the leader."""
    status = ending.wait_until_settled(nodes, SETTLE_SECONDS)
    assert status is not None, ending.describe(nodes)
    return int(status["term"]), str(status["leader"]["id"])


def test_a_killed_node_leaves_no_files_of_libfaketime(stage: Stage) -> None:
    """They would break the `faketime` command of another test that gets the same process id."""
    node = stage.nodes[0]
    node.kill()
    assert [] == list(Path("/dev/shm").glob(f"*faketime*_{node.process.pid}"))


@pytest.mark.scenario("N10")
@pytest.mark.parametrize("words", ["+3600", "-3600", FROZEN])
def test_a_clock_that_jumps_costs_no_election(stage: Stage, words: str) -> None:
    """The clocks of the leader and of all nodes jump by an hour: the term stays the same, and reads and writes work."""
    for number in range(ATTEMPTS_COUNT):
        before = leading(stage.nodes)
        [leader] = [node for node in stage.nodes if node.name == before[1]]
        set_clock(leader, words)
        put_and_get(stage.nodes, f"{words} {number} on the leader")
        # Send no requests: a follower without contact would start an election by then.
        end_at = time.monotonic() + 2.2 * ELECTION_TIMEOUT_SECONDS
        wait_until(partial(is_past, end_at), "the time is over")
        for node in stage.nodes:
            set_clock(node, words)
        put_and_get(stage.nodes, f"{words} {number} on all")
        if leading(stage.nodes) == before:
            return
        for node in stage.nodes:
            set_clock(node, "+0")
    pytest.fail(f"each of {ATTEMPTS_COUNT} jumps to {words} cost an election")


@pytest.mark.scenario("N10")
def test_timers_go_on_while_the_clock_stands_still(stage: Stage) -> None:
    """The leader is killed while all wall clocks stand still: the other nodes elect a new one."""
    term, leader_id = leading(stage.nodes)
    for node in stage.nodes:
        set_clock(node, FROZEN)
    [leader] = [node for node in stage.nodes if node.name == leader_id]
    leader.kill()
    others = tuple(node for node in stage.nodes if node is not leader)
    assert ending.accepts_write(others, SETTLE_SECONDS), ending.describe(others)
    assert max(int(node.status()["term"]) for node in others) > term
