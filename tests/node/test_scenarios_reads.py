"""Lease reads and the age of stale reads, with pauses, restarts and leadership transfers."""

from typing import Any
from unittest import TestCase

import pytest

from hraft.kv.commands import Set, encode_command
from hraft.node.interface import ReadLevel, Timing
from hraft.node.reads import lease_seconds
from hraft.raft.types import Role
from hraft.simulation.cluster import Cluster
from hraft.simulation.machine.network import Faults

pytestmark = pytest.mark.integration

TIMING = Timing(tick_seconds=0.02, heartbeat_interval_ticks=5, election_timeout_ticks=25)
HEARTBEAT_SECONDS = 0.1
TIMEOUT_SECONDS = 0.5
LEASE_SECONDS = lease_seconds(TIMING)


def put(value: str) -> bytes:
    return encode_command(Set(b"a", value.encode()))


class Case(TestCase):
    """Three nodes with the value `old`: the leader, which is isolated later, and two others."""

    def form(self, seed: int = 1, **options: Any) -> Cluster:
        cluster = self.cluster = Cluster(seed, 3, timing=TIMING, messages=Faults(delay_seconds=(0.0, 0.002)), **options)
        self.addCleanup(cluster.close)
        cluster.propose(put("old"))
        cluster.settle()
        cluster.advance(2 * HEARTBEAT_SECONDS)
        self.leader = cluster.leader()
        self.first, self.second = cluster.followers()
        return cluster

    def leads(self, node: str) -> bool:
        return self.cluster._node(node).role is Role.LEADER

    def leave_alone(self, node: str) -> None:
        for other in self.cluster.node_ids:
            if other != node:
                self.cluster.cut(node, other)
                self.cluster.cut(other, node)

    def is_answered_at_once(self, level: ReadLevel = ReadLevel.LEASE) -> bool:
        asked = self.cluster.confirm_read(self.leader, level)
        self.cluster.advance(0.0)
        return asked.is_done and asked.error is None

    def assert_never_old(self, seconds: float) -> None:
        """Check that the old leader never returns a stale value while another node is elected and writes."""
        cluster, written = self.cluster, None
        for _ in range(int(seconds / 0.005)):
            new = next((node for node in (self.first, self.second) if cluster._node(node).instance and self.leads(node)), None)
            if written is None and new is not None:
                written = cluster.submit(put("new"), new)
            is_written = written is not None and written.is_done and written.error is None
            if self.is_answered_at_once() and is_written:
                self.assertEqual(b"new", cluster.state_machine(self.leader).get(b"a").value, f"at {cluster.now}")
            cluster.advance(0.005)
        self.assertTrue(written is not None and written.error is None and written.is_done, "nobody else wrote")


class LeaseReadTests(Case):
    """`confirm_read(LEASE)`."""

    @pytest.mark.scenario("R11")
    def test_isolated_leader_answers_while_its_lease_holds(self) -> None:
        """An isolated leader answers while its lease holds, because no other node can be elected yet, and not longer."""
        cluster = self.form()
        self.leave_alone(self.leader)
        self.assertTrue(self.is_answered_at_once())
        self.assertFalse(self.is_answered_at_once(ReadLevel.LINEARIZABLE))
        cluster.advance(LEASE_SECONDS - HEARTBEAT_SECONDS - 0.02)
        self.assertTrue(self.is_answered_at_once())
        cluster.advance(HEARTBEAT_SECONDS + 0.02)
        self.assertTrue(self.leads(self.leader))
        self.assertFalse(self.is_answered_at_once())

    def test_read_after_the_lease_needs_a_heartbeat_round(self) -> None:
        """When its lease has expired, the leader confirms the read with a heartbeat round."""
        cluster = self.form()
        cluster.pause(self.leader)
        cluster.advance(LEASE_SECONDS)
        asked = cluster.confirm_read(self.leader, ReadLevel.LEASE)
        cluster.resume()
        cluster.wait_for(asked)
        self.assertIsNone(asked.error)

    def test_follower_forwards_a_lease_read(self) -> None:
        """A follower forwards the read to the leader."""
        cluster = self.form()
        asked = cluster.confirm_read(self.first, ReadLevel.LEASE)
        cluster.advance(0.0)
        self.assertFalse(asked.is_done)
        cluster.wait_for(asked)
        self.assertIsNone(asked.error)
        self.assertEqual(b"old", cluster.state_machine(self.first).get(b"a").value)

    def test_single_node_needs_no_lease(self) -> None:
        """A cluster of one node needs no lease."""
        cluster = Cluster(1, 1, timing=TIMING)
        self.addCleanup(cluster.close)
        self.leader, self.cluster = cluster.leader(), cluster
        cluster.advance(2 * HEARTBEAT_SECONDS)
        for _ in range(50):
            self.assertTrue(self.is_answered_at_once())
            cluster.advance(0.01)

    @pytest.mark.scenario("R6", "R11")
    def test_lease_expires_while_the_leader_is_paused(self) -> None:
        """A paused leader counts no ticks, but its lease expires by the clock."""
        for seed in range(5):
            cluster = self.form(seed)
            cluster.pause(self.leader)
            cluster.until(lambda: self.leads(self.first) or self.leads(self.second), "another leads")
            cluster.propose(put("new"), node=self.first if self.leads(self.first) else self.second)
            asked = cluster.confirm_read(self.leader, ReadLevel.LEASE)
            cluster.partition([self.leader])
            cluster.resume()
            cluster.advance(0.0)
            self.assertFalse(asked.is_done and asked.error is None)

    @pytest.mark.scenario("R6", "R11")
    def test_heartbeat_responses_do_not_extend_the_lease_after_a_pause(self) -> None:
        """Heartbeat responses that waited during a pause do not extend the lease."""
        cluster = self.form()
        state = cluster._node(self.leader).state
        assert state.leadership is not None
        before = state.leadership.reads.round
        cluster.until(lambda: state.leadership.reads.round > before, "a heartbeat is due")
        cluster.advance(0.0)
        cluster.pause(self.leader)
        cluster.advance(0.01)
        cluster.partition([self.leader])
        cluster.until(lambda: self.leads(self.first) or self.leads(self.second), "another leads")
        cluster.propose(put("new"), node=self.first if self.leads(self.first) else self.second)
        cluster.resume()
        cluster.advance(0.0)
        self.assertTrue(self.leads(self.leader))
        self.assertFalse(self.is_answered_at_once())

    @pytest.mark.scenario("R11", "T1")
    def test_lease_ends_with_a_leadership_transfer(self) -> None:
        """After a leadership transfer, the target is elected at once, so the old leader's lease must end."""
        cluster = self.form()
        cluster.transfer(self.first)
        cluster.advance(0.0)
        for other in (self.first, self.second):
            cluster.cut(other, self.leader)
        self.assert_never_old(2 * TIMEOUT_SECONDS)

    @pytest.mark.scenario("R11")
    def test_lease_holds_although_voters_restart(self) -> None:
        """One voter campaigns without heartbeats, and the other restarts just after it has confirmed the lease."""
        for seed in range(5):
            cluster = self.form(seed)
            cluster.cut(self.leader, self.first)
            cluster.cut(self.first, self.leader)
            cluster.until(lambda: self.cluster._node(self.first).role is Role.PRE_CANDIDATE, "it wants to lead")
            cluster.advance(HEARTBEAT_SECONDS)
            self.assertTrue(self.is_answered_at_once())
            self.leave_alone(self.leader)
            cluster.crash(self.second, power=False)
            cluster.restart(self.second)
            self.assert_never_old(2 * TIMEOUT_SECONDS)

    @pytest.mark.scenario("R11", "N11")
    def test_lease_reads_tolerate_clock_drift(self) -> None:
        """The voters' clocks run faster than the leader's, within the allowed drift."""
        for seed in range(5):
            cluster = self.form(seed, clock_rates=(1.0, 1.2, 1.2))
            if cluster._node(self.leader).clock_rate != 1.0:
                cluster.transfer("node0")
                cluster.until(lambda: self.leads("node0"), "the slow clock leads")
                self.leader, (self.first, self.second) = "node0", ("node1", "node2")
                cluster.advance(2 * HEARTBEAT_SECONDS)
            self.leave_alone(self.leader)
            self.assert_never_old(3 * TIMEOUT_SECONDS)


class AgeTests(Case):
    """`age_seconds`."""

    def age(self, node: str) -> float | None:
        return self.cluster._node(node).service.age_seconds()

    @pytest.mark.scenario("R10")
    def test_age_of_a_connected_node_is_small(self) -> None:
        """Connected nodes are at most a heartbeat interval old."""
        self.form()
        for node in self.cluster.node_ids:
            self.assertLess(self.age(node), HEARTBEAT_SECONDS + 0.02, node)

    @pytest.mark.scenario("R10")
    def test_age_of_an_isolated_node_grows(self) -> None:
        """The age grows on an isolated follower, and on an isolated leader."""
        for node_is_leader in (False, True):
            self.form()
            node = self.leader if node_is_leader else self.first
            self.leave_alone(node)
            self.cluster.advance(3.0)
            self.assertAlmostEqual(3.0, self.age(node), delta=HEARTBEAT_SECONDS + 0.02)

    @pytest.mark.scenario("R10")
    def test_age_includes_pauses(self) -> None:
        """Just after a pause, messages that waited do not count as recent."""
        for node_is_leader in (False, True):
            cluster = self.form()
            node = self.leader if node_is_leader else self.first
            cluster.pause(node)
            cluster.advance(3.0)
            cluster.resume()
            cluster.advance(0.0)
            self.assertGreater(self.age(node), 2.9)
            cluster.advance(1.0)
            self.assertLess(self.age(node), HEARTBEAT_SECONDS + 0.02)

    @pytest.mark.scenario("R10")
    def test_age_is_unknown_before_the_first_heartbeat(self) -> None:
        """The age is unknown after a restart until the leader is heard."""
        cluster = self.form()
        cluster.partition([self.first])
        cluster.crash(self.first, power=False)
        cluster.restart(self.first)
        cluster.advance(1.0)
        self.assertIsNone(self.age(self.first))
        cluster.heal()
        cluster.advance(2.0)
        self.assertLess(self.age(self.first), HEARTBEAT_SECONDS + 0.02)

    @pytest.mark.scenario("R10")
    def test_follower_that_applies_nothing_gets_older(self) -> None:
        """A follower that receives heartbeats but does not apply entries gets older."""
        cluster = self.form()
        follower = cluster._node(self.first).service._runtime
        assert follower is not None
        follower.applier.committed = lambda entries: None
        cluster.propose(put("new"))
        cluster.advance(1.0)
        self.assertGreater(self.age(self.first), 0.8)
        cluster.crash(self.first, power=False)

    @pytest.mark.scenario("R1", "R10")
    def test_new_leader_is_old_until_it_commits(self) -> None:
        """A new leader is old until it has committed an entry of its own term, because earlier commits may not be applied."""
        cluster = self.form()
        cluster.cut(self.leader, self.second)
        written = cluster.submit(put("new"), self.leader)
        cluster.until(lambda: written.is_done, "acknowledged")
        acknowledged_at = cluster.now
        cluster.crash(self.leader, power=False)
        cluster.until(lambda: self.leads(self.first), "who has it leads")
        cluster.stall_disk(self.first)
        cluster.advance(TIMEOUT_SECONDS - HEARTBEAT_SECONDS)
        self.assertTrue(self.leads(self.first))
        self.assertEqual(b"old", cluster.state_machine(self.first).get(b"a").value)
        self.assertGreater(self.age(self.first), cluster.now - acknowledged_at)
