"""Slow and hostile clients and peers: other clients are served, the leader stays, and memory is bounded."""

from collections import Counter
from collections.abc import Iterator

import pytest

from tests.release.chaos.hostile_attacks import ATTACKS
from tests.release.chaos.hostile_clients import IDLE_COUNT
from tests.release.chaos.hostile_cluster import AttackedCluster, Outcome
from tests.release.chaos.hostile_load import Figures
from tests.support.processes import PATIENT, ProcessCluster, wait_until
from tests.support.requirements import require

#: For a busy machine; each test ends as soon as it has enough results.
LONGEST_SECONDS = 90.0
BASELINE_SECONDS = 0.5


@pytest.fixture
def attacked(cluster: ProcessCluster) -> Iterator[AttackedCluster]:
    """Three nodes to attack."""
    made = AttackedCluster(cluster, PATIENT)
    yield made
    made.close()


def survived(outcome: Outcome) -> None:
    """Check for errors that no attack justifies, and that writers were always served."""
    assert [] == outcome.violations
    assert outcome.under.times, "no write was acknowledged"
    assert set(outcome.under.outcomes) <= {"200", "503"}, outcome.under.outcomes


@pytest.mark.scenario("O1", "O3", "O4")
def test_slow_and_oversized_clients(attacked: AttackedCluster) -> None:
    """500 slow-loris connections, clients that do not read, and clients that vanish are disconnected without affecting others."""
    names = ["slow-loris", "non-readers", "oversize-headers", "oversize-bodies"]
    if ATTACKS["half-open"].missing() is None:
        names.append("half-open")

    def is_enough(counts: Counter[str]) -> bool:
        # There are more connections than the limit, so some are closed before their timeout.
        return counts["408"] + counts["503"] >= 100 and counts["413"] >= 20 and counts["414"] + counts["431"] >= 20

    outcome = attacked.measure(names, LONGEST_SECONDS, BASELINE_SECONDS, is_enough)
    survived(outcome)
    assert is_enough(outcome.counts), outcome.counts


@pytest.mark.scenario("O6")
def test_ten_thousand_idle_connections(attacked: AttackedCluster) -> None:
    """With more connections than the limit, peers and writers keep theirs, and a new client is served."""
    missing = ATTACKS["idle"].missing()
    require("open-files", missing is None, missing)
    served: list[int] = []

    def is_enough(counts: Counter[str]) -> bool:
        served.append(attacked.leader.ask("GET", "/status").status)
        return counts["opened"] >= IDLE_COUNT

    outcome = attacked.measure(["idle"], LONGEST_SECONDS, BASELINE_SECONDS, is_enough)
    survived(outcome)
    assert outcome.counts["opened"] >= IDLE_COUNT, outcome.counts
    assert outcome.counts["503"], "an idle client gets a reason"
    assert {200} == set(served)
    assert {"200"} == set(outcome.under.outcomes), "active clients keep their connections"


@pytest.mark.scenario("O5", "O6", "O10")
def test_hostile_peers(attacked: AttackedCluster) -> None:
    """Junk, replays, endless messages, silent connections and other clusters do not prevent a node from reconnecting."""
    names = ["garbage", "wrong-cluster", "endless-frames", "replay", "silent-peers", "deaf-peer"]
    follower = next(node for node in attacked.nodes if node not in (attacked.leader, attacked.recorded_node))

    def comes_back() -> None:
        follower.kill()
        attacked.cluster.write("while-away", "yes")
        follower.start().wait_until_started()
        follower.wait_for_value("while-away", "yes")

    opened_count = sum(ATTACKS[name].count for name in names)
    outcome = attacked.measure(
        names, LONGEST_SECONDS, BASELINE_SECONDS, lambda counts: counts["opened"] >= 2 * opened_count, meanwhile=comes_back
    )
    survived(outcome)
    assert outcome.counts["opened"] >= 2 * opened_count, outcome.counts


@pytest.mark.scenario("O4", "O5")
def test_overload(attacked: AttackedCluster) -> None:
    """Under overload, requests are delayed or rejected with 503, nothing is lost, and the node recovers afterwards."""
    outcome, after = attacked.overloaded(3.0)
    survived(outcome)
    assert after.times and {"200"} == set(after.outcomes), after.outcomes
    survived(attacked.measure(["pipelines"], LONGEST_SECONDS, BASELINE_SECONDS, lambda counts: counts["pieces of answers"] >= 60))


@pytest.mark.scenario("O5")
def test_followers_that_do_not_read(attacked: AttackedCluster) -> None:
    """Pending requests are bounded. Without a majority, nothing is acknowledged; with one, everything continues."""
    one = attacked.stopped(1, 4.0)
    survived(one)
    two = attacked.stopped(2, 5.0)
    assert [] == two.violations


def test_lost_writes_are_detected(attacked: AttackedCluster) -> None:
    """The checks of these tests must detect errors."""
    load = attacked.load(2)
    try:
        load.measure(30.0, lambda: all(load.acknowledged))
    finally:
        load.close()
    leader_and_term = attacked.leader_and_term()
    assert [] == attacked.violations(load, Figures(1.0), leader_and_term)
    load.acknowledged[0] += load.sent[0]
    assert ["was acknowledged, and" in words for words in attacked.violations(load, Figures(1.0), leader_and_term)] == [True]
    load.acknowledged[0] = 0
    assert "leader and term were" in attacked.violations(load, Figures(1.0), ("node9", 0))[0]
    assert (
        "no write was acknowledged for" in attacked.violations(load, Figures(1.0, longest_gap_seconds=60.0), leader_and_term)[0]
    )
    wait_until(lambda: attacked.nodes[1].says_started(), "it has a log")
    with attacked.nodes[1].log_path.open("a") as log:
        log.write("Traceback (most recent call last):\n")
    assert ["Traceback" in words for words in attacked.violations(load, Figures(1.0), leader_and_term)] == [True]
