"""Membership changes in a simulated cluster, with and without faults."""

import pytest

from hraft.errors import ChangeRefused, NotLeader, OutcomeUnknown, PeerUnreachable, ProposalDropped
from hraft.member_names import later_id
from hraft.raft.types import Role
from hraft.simulation.cluster import Cluster, PendingResult
from hraft.simulation.machine.node import SimulatedNode
from tests.node.scenario_cases import ScenarioCase, put
from tests.worlds.__main__ import run
from tests.worlds.selection import Selection

pytestmark = pytest.mark.long


class JoinTests(ScenarioCase):
    @pytest.mark.scenario("M8")
    def test_node_at_a_wrong_address_is_not_added(self) -> None:
        """A joining node with a wrong address is not added, so it does not affect the quorum."""
        cluster = self.cluster()
        asked = PendingResult(cluster._node().service.join("node9", "node9:12000", True))
        cluster.until(lambda: asked.is_done, "an answer")
        self.assertIsInstance(asked.error, PeerUnreachable)
        cluster.crash(cluster.followers()[0])
        cluster.propose(put("a", "1"))
        self.assertNotIn("node9", cluster._node().state.configuration.members)

    @pytest.mark.scenario("M8", "M7")
    def test_crashed_joining_node_does_not_affect_the_quorum(self) -> None:
        """A joining node that crashes is a learner, so it does not affect the quorum."""
        cluster = self.cluster()
        joiner = cluster.join()
        leader = cluster._node()
        cluster.until(lambda: joiner in leader.state.configuration.learners, "it is a learner")
        cluster.crash(joiner)
        cluster.crash(cluster.followers()[0])
        cluster.propose(put("a", "1"))
        self.assertNotIn(joiner, leader.state.configuration.voters)

    @pytest.mark.scenario("M17", "M1", "M3")
    def test_membership_changes_with_all_other_faults(self) -> None:
        """Histories stay linearizable with membership changes, partitions, crashes and pauses at the same time."""
        kinds = ("loss", "partition", "crash", "crash_leader", "pause", "join", "remove", "transfer")
        for seed in range(6):
            result = run(Selection(seed, 60.0, 3 + seed % 3, 2, kinds))
            self.assertEqual("", result.rule, result.detail)


class ReplaceTests(ScenarioCase):
    @pytest.mark.scenario("M22")
    def test_lost_disk_that_returns_does_not_undo_writes(self) -> None:
        """A new node has the name of a member whose disk was lost. The old disk returns while only one other node runs.

        If both counted as the same voter, these two would elect a leader that lacks the last write.
        """
        for seed in range(5):
            cluster = self.cluster(seed)
            cluster.propose(put("a", "1"))
            cluster.settle()
            old, other = cluster.followers()
            cluster.crash(old)
            cluster.remove(old)
            cluster.until(lambda: old not in cluster.voters, "it is removed")  # noqa: B023
            new = self.join_as(cluster, old, seed)
            cluster.partition([other], [cluster.leader(), new])
            cluster.propose(put("a", "2"))
            for node in (cluster.leader(), new):
                cluster.crash(node)
            cluster._world.network.heal()
            cluster.restart(old)
            cluster.advance(20.0)
            self.assertIsNone(cluster._world.leader())
            cluster.restart()
            cluster.propose(put("b", "1"))
            cluster.settle()
            value = cluster.state_machine(other).get(b"a").value
            self.assertEqual(b"2", value)

    def join_as(self, cluster: Cluster, name: str, number: int) -> str:
        """Let a new node with this name join, as `NodeService.id_to_join` lets it."""
        node = SimulatedNode(cluster._world, later_id(name, number))
        node.address = f"new-{name}:12000"
        cluster._world.nodes[node.node_id] = node
        node.start()
        cluster._world.join(node)
        cluster.until(lambda: node.node_id in cluster.voters, "it has joined", 30.0)
        return node.node_id


class RemoveTests(ScenarioCase):
    @pytest.mark.scenario("M10")
    def test_leader_that_removes_itself_steps_down(self) -> None:
        """A leader that removes itself steps down after its removal is committed."""
        for nodes_count in (2, 3):
            cluster = self.cluster(nodes_count=nodes_count)
            leader = cluster.leader()
            cluster.remove(leader)
            self.assertIs(Role.LEADER, cluster._node(leader).role)
            cluster.until(lambda: leader not in cluster.voters, "it is removed")  # noqa: B023
            cluster.until(lambda: cluster._world.leader() not in (None, cluster._node(leader)), "another leads")  # noqa: B023
            self.assertIs(Role.FOLLOWER, cluster._node(leader).role)
            cluster.propose(put("a", "1"), node=cluster.leader())

    @pytest.mark.scenario("M10", "M3")
    def test_removal_by_an_isolated_leader_is_rolled_back(self) -> None:
        """If an isolated leader removes itself, the change is rolled back."""
        cluster = self.cluster()
        leader = cluster.leader()
        cluster.partition([leader])
        cluster.remove(leader)
        self.assertNotIn(leader, cluster._node(leader).state.configuration.voters)
        cluster.until(lambda: cluster._world.leader() not in (None, cluster._node(leader)), "another leads")
        cluster.propose(put("a", "1"), node=cluster.leader())
        cluster.heal()
        cluster.settle()
        self.assertIn(leader, cluster._node(leader).state.configuration.voters)
        self.assertEqual(1, cluster._world.marks.counts["a configuration was rolled back"])

    @pytest.mark.scenario("M11", "M12")
    def test_removed_node_causes_no_elections(self) -> None:
        """A removed node that does not know of its removal causes no elections."""
        cluster = self.cluster()
        gone = cluster.followers()[0]
        cluster.partition([gone])
        cluster.remove(gone)
        cluster.until(lambda: gone not in cluster.voters, "it is removed")
        term = cluster._node().state.term
        cluster.heal()
        cluster.advance(20.0)
        self.assertEqual(term, cluster._node().state.term)
        asked = cluster.submit(put("a", "1"), gone)
        cluster.until(lambda: asked.is_done, "an answer")
        self.assertIsInstance(asked.error, NotLeader | ProposalDropped | OutcomeUnknown)

    @pytest.mark.scenario("M9")
    def test_removal_that_would_leave_no_quorum_is_rejected(self) -> None:
        """A removal that would leave no healthy quorum is rejected."""
        cluster = self.cluster()
        down, healthy = cluster.followers()
        cluster.crash(down)
        cluster.advance(2.0)
        with self.assertRaises(ChangeRefused):
            cluster.remove(healthy)
        cluster.propose(put("a", "1"))

    @pytest.mark.scenario("R13")
    def test_reads_end_when_the_leader_is_removed(self) -> None:
        """Reads in progress succeed or fail."""
        cluster = self.cluster()
        leader = cluster.leader()
        cluster.remove(leader)
        asked = [cluster.confirm_read(leader) for _ in range(5)]
        cluster.until(lambda: all(one.is_done for one in asked), "answers")


class ReplacementTests(ScenarioCase):
    @pytest.mark.scenario("M6", "M14")
    def test_replacing_all_members_keeps_the_data(self) -> None:
        """All members are replaced one by one, without losing data."""
        cluster = self.cluster()
        for number, old in enumerate(["node1", "node2", "node0"]):
            cluster.propose(put(f"k{number}", old), node=cluster.leader())
            new = cluster.join()
            cluster.until(lambda: new in cluster.voters, "the new one is in")  # noqa: B023
            cluster.remove(old)
            cluster.until(lambda: old not in cluster.voters, "the old one is out")  # noqa: B023
            cluster.crash(old)
        self.assertEqual(["node3", "node4", "node5"], sorted(cluster.voters))
        store = cluster.read()
        self.assertEqual([b"node1", b"node2", b"node0"], [store.get(f"k{number}".encode()).value for number in range(3)])
        for node_id in ("node0", "node1", "node2"):
            cluster.restart(node_id)
        cluster.advance(10.0)
