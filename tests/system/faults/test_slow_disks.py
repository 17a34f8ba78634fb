"""Real nodes whose fdatasync is delayed by strace."""

import time

import pytest

from tests.support.processes import PATIENT, ProcessCluster, wait_until
from tests.system.faults.requirements import needs_strace
from tests.system.faults.strace import Injection, Strace, delay
from tests.system.faults.writers import settle

pytestmark = [pytest.mark.integration, needs_strace]

ELECTION_TIMEOUT_SECONDS = 2.0
TIMING = ("--election-timeout", "2000")
#: Long enough for a busy machine to do everything that does not wait for the disk, which hangs for much longer.
AT_ONCE_SECONDS = 15.0
HANGS_SECONDS = 30.0


@pytest.mark.scenario("D16")
def test_slow_on_the_leader(cluster: ProcessCluster) -> None:
    """A sync takes a third of an election timeout: heartbeats continue, the leader keeps its term, and writes succeed."""
    cluster.start(3, *PATIENT)
    leader = cluster.leader()
    term = leader.status()["term"]
    with Strace(leader, Injection("fdatasync", delay(1.2))):
        for number in range(6):
            assert leader.set(f"key{number}", "slow").status == 200
    assert cluster.leader() is leader
    assert leader.status()["term"] == term


@pytest.mark.scenario("D15")
def test_hung_on_the_leader(cluster: ProcessCluster) -> None:
    """The leader's disk hangs for 30 s. Heartbeats alone must not keep it in office: another node is elected."""
    cluster.start(3, *TIMING)
    old, others = cluster.leader_and_followers()
    with Strace(old, Injection("fdatasync", delay(HANGS_SECONDS))):
        # The followers may acknowledge this write as a majority, but the leader's own disk is busy from now on.
        assert old.set("first", "1").status == 200
        began = time.monotonic()
        cluster.leader(among=others)
        took_seconds = time.monotonic() - began
        assert took_seconds < 3 * ELECTION_TIMEOUT_SECONDS + AT_ONCE_SECONDS
        wait_until(lambda: any(node.set("second", "2").status == 200 for node in others), "the others take a write")
    settle(cluster, "settled")
    assert (old.get("first"), old.get("second")) == ("1", "2")


@pytest.mark.scenario("D17")
def test_hung_on_a_follower(cluster: ProcessCluster) -> None:
    """The two other nodes are a majority, so the leader stays in office, and the slow follower catches up later."""
    cluster.start(3, *PATIENT)
    leader, (follower, _) = cluster.leader_and_followers()
    term = leader.status()["term"]
    with Strace(follower, Injection("fdatasync", delay(HANGS_SECONDS))):
        began = time.monotonic()
        for number in range(30):
            assert leader.set(f"key{number}", "fast").status == 200
        assert time.monotonic() - began < AT_ONCE_SECONDS
        assert cluster.leader() is leader
    assert leader.status()["term"] == term
    follower.wait_for_value("key29", "fast")
