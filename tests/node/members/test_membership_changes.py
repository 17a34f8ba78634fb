"""Removing, promoting and handing over, asked of any node: done when the answer says so, refused with the reason."""

import pytest
from twisted.trial.unittest import SynchronousTestCase

from hraft.errors import ChangeRefused, NotLeader, OutcomeUnknown, PeerUnreachable
from hraft.peers.interface import ChangeOutcome, ForwardChange, JoinOutcome, MemberChange
from hraft.raft.types import AppendEntries
from tests.support.node_clusters import ELECTION_TIMEOUT_SECONDS, Cluster, Member, Outcome


class MembershipChangeCase(SynchronousTestCase):
    def setUp(self) -> None:
        self.cluster = Cluster().bootstrap(3)
        self.node0, self.node1, self.node2 = self.cluster.members.values()

    def change(self, change: MemberChange, node_id: str, by: Member | None = None) -> Outcome:
        return self.cluster.wait_for((by or self.node1).service.change_member(change, node_id))

    def voters(self) -> list[str]:
        return sorted(self.cluster.the_leader().service.status().configuration.voters)

    def newcomer(self, **options: bool) -> Member:
        member = self.cluster.member("node3")
        member.start()
        outcome = self.cluster.wait_for(self.node1.service.join("node3", member.address, True, **options))
        assert outcome.error is None, outcome
        self.role = outcome.value.role
        return member


class MembershipChangeTests(MembershipChangeCase):
    """Three voters, of which node0 leads."""

    def refusal(self, outcome: Outcome) -> str:
        assert isinstance(outcome.error, ChangeRefused), outcome
        self.assertFalse(outcome.error.temporary)
        return str(outcome.error)

    def test_remove_a_follower(self) -> None:
        """Done when it is committed; asked again, done as well."""
        outcome = self.change(MemberChange.REMOVE, "node2")
        self.assertEqual("node2", outcome.value.node_id)
        self.assertEqual(["node0", "node1"], self.voters())
        self.assertEqual(outcome.value.index, self.node0.service.status().last.index)
        self.assertEqual(ChangeOutcome(0, "node2"), self.change(MemberChange.REMOVE, "node2").value)

    @pytest.mark.scenario("M10")
    def test_remove_the_leader(self) -> None:
        """It hands over first, so that clients need not wait for an election timeout. Any node accepts the request."""
        for by in (self.node1, self.node0):
            with self.subTest(by.node_id):
                self.setUp()
                by = self.cluster.members[by.node_id]
                began = self.cluster.clock.seconds()
                outcome = self.change(MemberChange.REMOVE, "node0", by)
                assert outcome.error is None, outcome
                self.assertLess(self.cluster.clock.seconds() - began, ELECTION_TIMEOUT_SECONDS)
                self.assertEqual(["node1", "node2"], self.voters())
                self.assertIsNone(self.cluster.write("a", "1").error)

    @pytest.mark.scenario("M9")
    def test_refused_where_the_quorum_would_be_lost(self) -> None:
        """With node2 down, the two that are left are needed: also the leader, which goes on to lead."""
        self.node2.crash()
        self.cluster.run(2 * ELECTION_TIMEOUT_SECONDS)
        for node_id in ("node0", "node1"):
            reason = self.refusal(self.change(MemberChange.REMOVE, node_id))
            self.assertIn(f"without '{node_id}' the cluster would have no quorum: node2 does not respond", reason)
        self.assertEqual("node0", self.cluster.the_leader().node_id)
        self.assertIsNone(self.change(MemberChange.REMOVE, "node2").error)

    def test_unknown_members_are_named_in_the_error(self) -> None:
        self.assertIn("'x' is not a member", self.refusal(self.change(MemberChange.REMOVE, "x")))
        self.assertIn("'x' is not a learner", self.refusal(self.change(MemberChange.PROMOTE, "x")))
        self.assertIn("'x' is not a voter", self.refusal(self.change(MemberChange.TRANSFER, "x")))
        outcome = Outcome(self.node0.transport.receive_request("node1", ForwardChange("praise", "node1")))
        self.assertIn("unknown membership change 'praise'", self.refusal(outcome))

    def test_the_last_member_cannot_be_removed(self) -> None:
        self.assertIsNone(self.change(MemberChange.REMOVE, "node1", self.node2).error)
        self.assertIsNone(self.change(MemberChange.REMOVE, "node0", self.node2).error)
        self.assertEqual(["node2"], self.voters())
        self.assertIn("is the only voter", self.refusal(self.change(MemberChange.REMOVE, "node2", self.node2)))

    @pytest.mark.scenario("M7")
    def test_promotion_of_a_learner_that_lags(self) -> None:
        """It would hold up every commit."""
        self.newcomer(learner=True)
        self.cluster.network.lets_pass = lambda envelope: (
            envelope.to != "node3" or not isinstance(envelope.message, AppendEntries) or not envelope.message.entries
        )
        self.cluster.write_many(20)
        self.cluster.run(2 * ELECTION_TIMEOUT_SECONDS)
        self.assertIn("'node3' has not caught up: it lacks ", self.refusal(self.change(MemberChange.PROMOTE, "node3")))
        self.assertEqual(3, len(self.voters()))

    def test_leadership_can_be_transferred(self) -> None:
        """The target is a named member, the best member, or the current leader."""
        self.assertEqual("node2", self.change(MemberChange.TRANSFER, "node2").value.node_id)
        self.assertEqual("node2", self.cluster.the_leader().node_id)
        outcome = self.change(MemberChange.TRANSFER, "")
        self.assertIn(outcome.value.node_id, ("node0", "node1"))
        leader = self.cluster.the_leader().node_id
        self.assertEqual(ChangeOutcome(0, leader), self.change(MemberChange.TRANSFER, leader).value)

    def test_transfer_to_one_that_is_cut_off(self) -> None:
        """It does not take over, which is reported in time, and nothing else has changed."""
        self.cluster.network.isolate("node2", self.cluster.members)
        outcome = self.change(MemberChange.TRANSFER, "node2")
        self.assertIn("node2 did not take over in time: node0 is still the leader", self.refusal(outcome))
        self.assertIsNone(self.cluster.write("a", "1").error)

    def test_no_transfer_begins_to_a_node_that_is_known_to_be_silent(self):
        self.node2.crash()
        self.change(MemberChange.TRANSFER, "node2")
        self.assertIn("'node2' does not respond", self.refusal(self.change(MemberChange.TRANSFER, "node2")))

    def test_changes_fail_in_time_without_a_leader(self) -> None:
        """In bounded time."""
        self.node0.crash()
        self.node2.crash()
        outcome = self.change(MemberChange.REMOVE, "node0")
        self.assertIsInstance(outcome.error, (NotLeader, PeerUnreachable))

    @pytest.mark.scenario("M13")
    def test_a_removed_id_is_refused_before_dialling(self) -> None:
        """Its old node may be gone, and that is not the reason."""
        self.change(MemberChange.REMOVE, "node2")
        self.node2.crash()
        outcome = self.cluster.wait_for(self.node1.service.join("node2", "node2:12000", True))
        self.assertIn(
            "was removed from this cluster and is never used again; join with an empty data directory", self.refusal(outcome)
        )

    def test_learner_first_even_in_a_cluster_of_one(self) -> None:
        """The join reports the role "voter" when it has finished."""
        self.newcomer()
        self.assertEqual(JoinOutcome("voter").role, self.role)

    @pytest.mark.slow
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

    @pytest.mark.slow
    def test_the_leader_is_cut_off_with_the_change(self) -> None:
        """The outcome is unknown, and a client that retries gets the result."""
        self.cluster.network.isolate("node0", self.cluster.members)
        outcome = self.change(MemberChange.REMOVE, "node2", self.node0)
        self.assertIsInstance(outcome.error, (OutcomeUnknown, NotLeader))
        self.cluster.network.heal()
        self.assertIsNone(self.change(MemberChange.REMOVE, "node2", self.node0).error)
        self.assertEqual(["node0", "node1"], self.voters())
