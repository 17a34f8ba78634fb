"""Elections and leadership transfers in a simulated cluster."""

import pytest

from hraft.errors import OutcomeUnknown
from hraft.raft.types import Role
from hraft.simulation.cluster import Cluster
from tests.node.scenario_cases import TIMEOUT_SECONDS, ScenarioCase, put
from tests.worlds.nodes.faults import crash_after_save

pytestmark = pytest.mark.integration


class ElectionTests(ScenarioCase):
    def term(self, cluster: Cluster) -> int:
        return cluster._node().state.term

    @pytest.mark.scenario("E14", "N12")
    def test_node_that_returns_does_not_depose_the_leader(self) -> None:
        """With pre-vote, a node that returns from a partition follows the current leader."""
        for seed in range(5):
            cluster = self.cluster(seed)
            leader, alone = cluster.leader(), cluster.followers()[0]
            term = self.term(cluster)
            cluster.partition([alone])
            cluster.advance(20 * TIMEOUT_SECONDS)
            self.assertEqual(term, cluster._node(alone).state.term, "pre-vote keeps it from raising its term")
            cluster.heal()
            cluster.settle()
            self.assertEqual((leader, term), (cluster.leader(), self.term(cluster)))

    @pytest.mark.scenario("E15")
    def test_cluster_adopts_the_later_term_of_a_node(self) -> None:
        """If a node has a later term than the leader, the cluster adopts that term."""
        cluster = self.cluster()
        leader, nodes = cluster.leader(), cluster._world.nodes.values()
        cluster.pause(leader)
        cluster.until(lambda: any(node.role is Role.CANDIDATE for node in nodes), "somebody raises its term")
        stuck = next(node.node_id for node in nodes if node.role is Role.CANDIDATE)
        cluster.partition([stuck])
        cluster.resume()
        cluster.advance(0.1)
        self.assertGreater(cluster._node(stuck).state.term, cluster._node(leader).state.term)
        self.assertIs(Role.LEADER, cluster._node(leader).role)
        cluster._world.network.heal()
        cluster.settle()
        cluster.propose(put("a", "1"), node=stuck)

    @pytest.mark.scenario("E16", "C5")
    def test_leader_without_a_quorum_steps_down(self) -> None:
        """A leader without a quorum steps down within an election timeout, and soon reports an unknown outcome."""
        cluster = self.cluster()
        leader = cluster.leader()
        cluster.partition([leader])
        asked = cluster.submit(put("a", "1"), leader)
        passed = cluster.until(lambda: cluster._node(leader).role is not Role.LEADER, "it steps down")
        self.assertLessEqual(passed, 1.5 * TIMEOUT_SECONDS)
        cluster.advance(2.1 * TIMEOUT_SECONDS)
        self.assertIsInstance(asked.error, OutcomeUnknown)

    @pytest.mark.scenario("E2")
    def test_vote_survives_a_crash_before_it_is_sent(self) -> None:
        """After a crash just after a vote was saved, the node does not vote again in that term."""
        for seed in range(15):
            cluster = self.cluster(seed, nodes_count=5)
            for _ in range(4):
                crash_after_save(cluster._world, cluster._world.stream(f"test/{seed}"))
                cluster.crash()
                cluster.advance(3.0)
                cluster.restart()
                cluster.advance(1.0)
            cluster._world.pending_faults.after_save = None

    @pytest.mark.scenario("E13", "E18")
    def test_nodes_with_different_terms_elect_a_leader(self) -> None:
        """After a power cut during elections, nodes with different terms elect a leader."""
        for seed in range(5):
            cluster = self.cluster(seed, nodes_count=5)
            for node_id in cluster.node_ids:
                cluster.crash(node_id)
            for node_id in cluster.node_ids[:3]:
                cluster.restart(node_id)
            passed = cluster.until(lambda: cluster._world.leader() is not None, "three of five elect")  # noqa: B023
            self.assertLessEqual(passed, 10 * TIMEOUT_SECONDS)

    @pytest.mark.scenario("E20", "L5")
    def test_single_node_acknowledges_after_its_own_fsync(self) -> None:
        """A single node acknowledges writes only after its own fsync."""
        cluster = self.cluster(nodes_count=1)
        cluster.propose(put("a", "1"))
        cluster.stall_disk()
        asked = cluster.submit(put("a", "2"))
        cluster.advance(0.3)
        self.assertFalse(asked.is_done)
        cluster.crash("node0")
        cluster.heal()
        self.assertEqual(b"1", cluster.read().get(b"a").value)


class TransferTests(ScenarioCase):
    @pytest.mark.scenario("T2")
    def test_settle_waits_for_the_end_of_a_transfer(self) -> None:
        """A leader that is transferring its leadership rejects proposals, so the cluster is not settled."""
        cluster = self.cluster(seed=3)
        target = cluster.followers()[0]
        cluster.cut(cluster.leader(), target)
        cluster.transfer(target)
        cluster.heal()
        cluster.settle()
        cluster.propose(put("a", "1"), cluster.leader(), retry=False)

    @pytest.mark.scenario("T2")
    def test_acknowledged_writes_survive_leadership_transfers(self) -> None:
        """Writes during a leadership transfer are rejected or done, and acknowledged ones are not lost."""
        cluster, done = self.cluster(seed=3), []
        for number in range(60):
            if number % 15 == 5:
                cluster.transfer(cluster.followers()[0])
            asked = cluster.submit(put(f"k{number}", "v"), cluster.node_ids[number % 3])
            cluster.advance(0.02)
            done.append((f"k{number}", asked))
        cluster.until(lambda: all(asked.is_done for _, asked in done), "all are answered")
        store = cluster.read()
        acknowledged = [key for key, asked in done if asked.error is None]
        self.assertEqual([], [key for key in acknowledged if store.get(key.encode()) is None])
        self.assertGreater(len(acknowledged), 30)
        self.assertGreater(cluster._world.marks.counts["leadership was transferred"], 2)

    @pytest.mark.scenario("T1")
    def test_transfer_to_a_crashed_node_is_given_up(self) -> None:
        """If the target does not respond, the transfer is given up and the old leader continues."""
        cluster = self.cluster(seed=3)
        leader, target = cluster.leader(), cluster.followers()[0]
        cluster.propose(put("a", "1"))
        cluster.crash(target)
        cluster.transfer(target)
        begin = cluster.now
        cluster.propose(put("a", "2"))
        self.assertEqual(leader, cluster.leader())
        self.assertLessEqual(cluster.now - begin, 3 * TIMEOUT_SECONDS)
