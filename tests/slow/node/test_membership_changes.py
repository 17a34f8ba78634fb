"""The slow tests that belong to tests/node/test_membership_changes.py."""

from __future__ import annotations

from hraft.errors import NotLeader, OutcomeUnknown
from hraft.peers.interface import ChangeOutcome, JoinOutcome, MemberChange
from tests.node.membership_changes_cases import MembershipChangeCase


class MembershipChangeTests(MembershipChangeCase):
    def test_a_replica_stays_one_until_it_is_promoted(self) -> None:
        """It is fed, has no vote, and survives a change of leaders as what it is."""
        self.newcomer(learner=True)
        self.assertEqual("learner", self.role)
        self.cluster.write_many(20)
        self.cluster.run(5.0)
        self.assertEqual(3, len(self.voters()))
        self.assertEqual("node1", self.change(MemberChange.TRANSFER, "node1").value.node_id)
        self.cluster.run(5.0)
        self.assertEqual(("node3",), self.cluster.the_leader().service.status().configuration.replicas)
        self.assertIsNone(self.change(MemberChange.PROMOTE, "node3").error)
        self.assertEqual(["node0", "node1", "node2", "node3"], self.voters())
        self.assertEqual(ChangeOutcome(0, "node3"), self.change(MemberChange.PROMOTE, "node3").value)
        outcome = self.cluster.wait_for(self.node1.service.join("node3", "node3:12000", False, True))
        self.assertEqual(JoinOutcome("voter"), outcome.value)

    def test_the_leader_is_cut_off_with_the_change(self) -> None:
        """The outcome is unknown, and a client that retries gets the result."""
        self.cluster.network.isolate("node0", self.cluster.members)
        outcome = self.change(MemberChange.REMOVE, "node2", self.node0)
        self.assertIsInstance(outcome.error, (OutcomeUnknown, NotLeader))
        self.cluster.network.heal()
        self.assertIsNone(self.change(MemberChange.REMOVE, "node2", self.node0).error)
        self.assertEqual(["node0", "node1"], self.voters())
