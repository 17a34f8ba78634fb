"""Partitions, lost messages and paused processes in a simulated cluster."""

from random import Random

import pytest

from hraft.errors import NotLeader, ReadFailed
from hraft.raft.types import Role
from hraft.simulation.cluster import Cluster
from hraft.simulation.machine.network import Faults
from tests.node.scenario_cases import TIMEOUT_SECONDS, ScenarioCase, put
from tests.worlds.__main__ import run
from tests.worlds.nodes.faults import flapping, swizzle
from tests.worlds.selection import Selection

pytestmark = pytest.mark.long


class Case(ScenarioCase):
    def terms(self, cluster: Cluster) -> int:
        return max(cluster._world.committed_log.leaders)


class PartitionTests(Case):
    @pytest.mark.scenario("N1", "E16")
    def test_leader_that_cannot_receive_is_replaced(self) -> None:
        """A leader that can send but not receive steps down."""
        cluster = self.cluster()
        old = cluster.leader()
        for other in cluster.followers():
            cluster.cut(other, old)
        cluster.until(lambda: cluster.leader() != old, "another leads")
        cluster.propose(put("a", "1"), node=cluster.leader())

    @pytest.mark.scenario("N1")
    def test_leader_that_cannot_send_is_replaced(self) -> None:
        """If a leader can receive but not send, the others elect a new one, which it follows."""
        cluster = self.cluster()
        old = cluster.leader()
        for other in cluster.followers():
            cluster.cut(old, other)
        cluster.until(lambda: cluster.leader() != old and cluster._node(old).role is Role.FOLLOWER, "another leads")
        cluster.propose(put("a", "1"), node=cluster.leader())

    @pytest.mark.scenario("N1")
    def test_leader_is_elected_with_partial_connectivity(self) -> None:
        """With partial connectivity, a ring or a bridge between two halves, a leader is elected and can commit."""
        ring = [(a, b) for a in range(5) for b in range(5) if (a - b) % 5 in (2, 3)]
        bridge = [link for a in (0, 1) for b in (3, 4) for link in ((a, b), (b, a))]
        for cuts in (ring, bridge):
            cluster = self.cluster(nodes_count=5)
            for a, b in cuts:
                cluster.cut(f"node{a}", f"node{b}")
            cluster.advance(10.0)
            cluster.propose(put("a", "1"))

    @pytest.mark.scenario("N2")
    def test_cut_link_between_two_of_three_nodes_causes_no_elections(self) -> None:
        """If the link between the leader and one follower is cut, pre-vote prevents further elections."""
        for seed in range(4):
            cluster = self.cluster(seed)
            leader, cut_off = cluster.leader(), cluster.followers()[0]
            cluster.cut(leader, cut_off)
            cluster.cut(cut_off, leader)
            cluster.advance(20.0)
            settled = self.terms(cluster)
            cluster.propose(put("a", "1"))
            cluster.advance(60.0)
            self.assertEqual(settled, self.terms(cluster))

    @pytest.mark.scenario("N3")
    def test_flapping_links_change_the_leader_once_at_most(self) -> None:
        """If the links of one node are cut every 200 ms for a minute, the leader changes once at most."""
        for seed in range(4):
            cluster = self.cluster(seed)
            before = self.terms(cluster)
            for _ in range(12):
                flapping(cluster._world, Random(seed), may_close=False)
                cluster.advance(5.0)
            cluster._world.network.heal()
            self.assertLessEqual(self.terms(cluster) - before, 1)

    @pytest.mark.scenario("N5")
    def test_clogged_links_end_in_agreement(self) -> None:
        """After links were clogged and unclogged in random order, all members agree."""
        cluster = self.cluster(nodes_count=5)
        random = cluster._world.stream("test")
        for number in range(8):
            cluster.submit(put(f"k{number}", "v"))
            swizzle(cluster._world, random)
            cluster.advance(6.0)
        cluster.settle()

    @pytest.mark.scenario("N4")
    def test_histories_are_linearizable_with_lossy_links(self) -> None:
        """Worlds with lost, duplicated and reordered messages stay linearizable."""
        for seed in (1, 2, 3):
            result = run(Selection(seed, 30.0, 3, 3, ("loss", "duplicates", "delay")))
            self.assertEqual("", result.rule, result.detail)
        cluster = self.cluster(messages=Faults(0.3, 0.5, (0.0, 0.1)))
        for number in range(10):
            cluster.propose(put("a", str(number)))
        self.assertEqual(b"9", cluster.read().get(b"a").value)


class PauseTests(Case):
    @pytest.mark.scenario("N6", "X6", "R6")
    def test_resumed_leader_returns_no_stale_value(self) -> None:
        """A leader that was paused returns no stale value (ETCD#20418)."""
        for seed in range(10):
            cluster = self.cluster(seed)
            cluster.propose(put("a", "old"))
            paused = cluster.leader()
            cluster.pause(paused)
            cluster.until(lambda: cluster.leader() != paused, "another leads")  # noqa: B023
            cluster.propose(put("a", "new"), node=cluster.leader())
            asked = cluster.confirm_read(paused)
            if seed % 2:  # It cannot learn that there is a new leader.
                cluster.partition([paused])
            cluster.resume()
            cluster.until(lambda: asked.is_done, "an answer")  # noqa: B023
            if asked.error is None:
                self.assertEqual(b"new", cluster.state_machine(paused).get(b"a").value)
            else:
                self.assertIsInstance(asked.error, (ReadFailed, NotLeader))

    @pytest.mark.scenario("N6")
    def test_cluster_continues_after_a_pause_of_a_quorum_or_all(self) -> None:
        """After a pause of a quorum or of all nodes, the cluster continues, and acknowledged writes are there."""
        for count in (3, 5):
            cluster = self.cluster(nodes_count=5)
            cluster.propose(put("a", "1"))
            for node_id in cluster.node_ids[:count]:
                cluster.pause(node_id)
            cluster.advance(20 * TIMEOUT_SECONDS)
            cluster.resume()
            self.assertEqual(b"1", cluster.read().get(b"a").value)

    @pytest.mark.scenario("R5", "R9")
    def test_read_of_an_isolated_follower_fails(self) -> None:
        """An isolated follower cannot confirm a linearizable read, so the read fails."""
        cluster = self.cluster()
        alone = cluster.followers()[0]
        cluster.propose(put("a", "1"))
        cluster.partition([alone])
        asked = cluster.confirm_read(alone)
        cluster.until(lambda: asked.is_done, "an answer")
        self.assertIsInstance(asked.error, (ReadFailed, NotLeader))


class ClockTests(Case):
    @pytest.mark.scenario("N11")
    def test_leader_stays_with_a_clock_at_half_or_double_speed(self) -> None:
        """If one clock runs at half or double speed, the leader stays."""
        for rate in (0.5, 2.0):
            for place in (0, 1):
                rates = tuple(rate if number == place else 1.0 for number in range(3))
                cluster = self.cluster(clock_rates=rates)
                cluster.advance(5.0)
                before = self.terms(cluster)
                for number in range(20):
                    cluster.propose(put("a", str(number)))
                    cluster.advance(1.0)
                self.assertEqual(before, self.terms(cluster), f"rates {rates}")
