"""Membership changes, one server at a time (Chapter 4)."""

from unittest import TestCase
from unittest.mock import patch

import pytest
from msgspec.structs import replace

from hraft.errors import ChangeRefused, NotLeader, ProposalDropped
from hraft.raft.types import (
    AppendEntries,
    AppendEntriesResponse,
    EntryId,
    EntryKind,
    HardState,
    PreVoteResponse,
    RequestVoteResponse,
    Role,
    Snapshot,
)
from hraft.study.cluster import voters
from tests.raft.raft_cluster import Cluster
from tests.support.isolated_raft_node import (
    IsolatedRaftNode,
    accepted,
    append,
    command,
    configuration_entry,
    heartbeat,
    log_of,
    of_kind,
)

THREE = voters("n1", "n2", "n3")


class SafetyTests(TestCase):
    """Section 4.1."""

    @pytest.mark.scenario("M3")
    def test_m3_in_force_when_appended(self) -> None:
        """A server always uses the latest configuration in its log, regardless of whether the entry is committed."""
        solo = IsolatedRaftNode()
        four = voters("n1", "n2", "n3", "n4")
        solo.hear("n2", append(2, EntryId(1, 1), configuration_entry(2, 2, four)))
        self.assertEqual((four, False), (solo.node.configuration, solo.node.status().configuration_committed))
        self.assertEqual(["n2", "n3", "n4"], [to for to, _ in solo.time_out()])

    @pytest.mark.scenario("M3")
    def test_m3_falls_back_on_truncation(self) -> None:
        """A server must be prepared to fall back to the previous configuration in its log (Section 4.1)."""
        solo = IsolatedRaftNode()
        solo.hear("n2", append(2, EntryId(1, 1), configuration_entry(2, 2, voters("n1", "n2", "n3", "n4"))))
        solo.hear("n3", append(3, EntryId(1, 1), command(2, 3)))
        self.assertEqual(THREE, solo.node.configuration)

    @pytest.mark.scenario("M4")
    def test_m4_falls_back_on_the_snapshot(self) -> None:
        """Where the log begins after the last configuration, the snapshot knows it."""
        solo = IsolatedRaftNode((command(6, 1),), HardState(1), Snapshot(5, 1, THREE), EntryId(1, 5))
        solo.hear("n2", append(2, EntryId(1, 6), configuration_entry(7, 2, voters("n1", "n2", "n3", "n4"))))
        solo.hear("n3", append(3, EntryId(1, 6), command(7, 3)))
        self.assertEqual(THREE, solo.node.configuration)

    @pytest.mark.scenario("M1")
    def test_m1_one_change_at_a_time(self) -> None:
        """Cluster changes are refused until the previous one is committed, whatever their kind."""
        solo = IsolatedRaftNode()
        solo.reign()
        solo.act(lambda: solo.node.add_learner("n4", "n4:1"))
        for change in (
            lambda: solo.node.add_learner("n5", "n5:1"),
            lambda: solo.node.remove("n3"),
            lambda: solo.node.remove("n4"),
        ):
            with self.assertRaisesRegex(ChangeRefused, "another configuration change is not yet committed") as caught:
                solo.act(change)
            self.assertTrue(caught.exception.temporary)
        self.assertIsNone(solo.node.add_learner("n4", "n4:1"), "so it is already")
        solo.hear("n2", accepted(2, 3))
        solo.act(lambda: solo.node.add_learner("n5", "n5:1"))

    @pytest.mark.scenario("M2")
    def test_m2_not_before_the_own_no_op(self) -> None:
        """No change before an entry of the leader's own term is committed: the known bug of single-server changes."""
        solo = IsolatedRaftNode(log_of(1))
        solo.lead()
        with self.assertRaisesRegex(ChangeRefused, "has not yet committed an entry of its own term") as caught:
            solo.act(lambda: solo.node.remove("n3"))
        self.assertTrue(caught.exception.temporary)
        solo.all_accept()
        solo.act(lambda: solo.node.remove("n3"))

    @pytest.mark.scenario("M2")
    def test_m2_not_even_where_all_earlier_entries_are_committed(self) -> None:
        """What counts is an entry of the leader's own term, which is one more than it had as a follower."""
        solo = IsolatedRaftNode(log_of(1))
        solo.hear("n2", heartbeat(1, EntryId(1, 2), commit=2))
        solo.lead()
        self.assertEqual((2, 3), (solo.node.commit_index, solo.node.last_index))
        self.assertFalse(solo.node.may_hold_lease)
        with self.assertRaisesRegex(ChangeRefused, "has not yet committed an entry of its own term"):
            solo.act(lambda: solo.node.remove("n3"))

    def test_only_the_leader_changes_members(self) -> None:
        """Everybody else says who leads."""
        solo = IsolatedRaftNode()
        for change in (
            lambda: solo.node.add_learner("n4", "n4:1"),
            lambda: solo.node.remove("n3"),
            lambda: solo.node.transfer("n2"),
        ):
            with self.assertRaises(NotLeader):
                solo.act(change)

    def test_previous_leaders_change_counts(self) -> None:
        """A change that an earlier leader left uncommitted is in force, and in the way of the next, until it is committed."""
        four = voters("n1", "n2", "n3", "n4")
        solo = IsolatedRaftNode((*log_of(), configuration_entry(2, 1, four)))
        solo.lead()
        self.assertEqual({"n2", "n3", "n4"}, set(solo.node.status().followers))
        solo.hear("n2", accepted(2, 3))
        self.assertEqual(0, solo.node.commit_index, "two of four are no majority")
        solo.hear("n4", accepted(2, 3))
        self.assertEqual(3, solo.node.commit_index)

    @pytest.mark.scenario("M13")
    def test_m13_refusals_are_final(self) -> None:
        """What can never be done is told apart from what can be tried again."""
        solo = IsolatedRaftNode()
        solo.reign()
        with self.assertRaises(ChangeRefused) as caught:
            solo.act(lambda: solo.node.add_learner("n4", "n2:1"))
        self.assertFalse(caught.exception.temporary)


class CatchUpTests(TestCase):
    """Section 4.2.1: catching up new servers."""

    def leader_with_learner(self) -> IsolatedRaftNode:
        solo = IsolatedRaftNode()
        solo.reign()
        solo.act(lambda: solo.node.add_learner("n4", "n4:1"))
        for peer in ("n2", "n3"):
            solo.hear(peer, accepted(2, 3))
        return solo

    def keep(self, solo: IsolatedRaftNode) -> None:
        """The two other voters go on answering."""
        for peer in ("n2", "n3"):
            solo.hear(peer, accepted(2, solo.node.last_index))

    @pytest.mark.scenario("M7", "M19")
    def test_m7_learner_is_fed_and_does_not_count(self) -> None:
        """The leader replicates log entries to a non-voting member, but it is not yet counted for voting or commitment."""
        solo = self.leader_with_learner()
        solo.propose()
        solo.hear("n4", AppendEntriesResponse(2, False, 2, conflict_index=1))
        self.assertEqual([], of_kind(solo.hear("n4", accepted(2, 4)), AppendEntries))
        self.assertEqual(3, solo.node.commit_index)
        solo.hear("n2", accepted(2, 4))
        self.assertEqual(4, solo.node.commit_index)

    @pytest.mark.scenario("M19")
    def test_m19_learner_is_not_heard(self) -> None:
        """A leader that hears only its learners has no quorum."""
        solo = self.leader_with_learner()
        for _ in range(10):
            solo.tick()
            solo.hear("n4", accepted(2, 0, prev=0, last=0))
        self.assertEqual(Role.FOLLOWER, solo.node.role)

    @pytest.mark.scenario("M19")
    def test_m19_learner_does_not_campaign(self) -> None:
        """It has no vote of its own to win with."""
        solo = IsolatedRaftNode(
            (*log_of(configuration=voters("n2")), configuration_entry(2, 1, voters("n2").with_learner("n1", "n1:1")))
        )
        self.assertEqual([], solo.tick(100))

    @pytest.mark.scenario("M7")
    def test_m7_promoted_when_caught_up(self) -> None:
        """If the last round lasts less than an election timeout, the leader adds the new server to the cluster."""
        solo = self.leader_with_learner()
        solo.hear("n4", accepted(2, 3))
        solo.tick()
        self.assertTrue("n4" in solo.node.configuration.voters)
        self.assertEqual(EntryKind.CONFIGURATION, solo.state.log.entry_at(4).kind)

    @pytest.mark.scenario("M7")
    def test_m7_not_promoted_before_it_could_lead(self) -> None:
        """It has the whole log, but its state machine still loads a snapshot: as a voter it could be elected."""
        solo = self.leader_with_learner()
        solo.hear("n4", replace(accepted(2, 3), is_behind=True))
        solo.tick()
        with self.assertRaisesRegex(ChangeRefused, "loading a snapshot"):
            solo.act(lambda: solo.node.promote("n4"))
        self.assertFalse("n4" in solo.node.configuration.voters)
        solo.hear("n4", accepted(2, 3))
        solo.tick()
        self.assertTrue("n4" in solo.node.configuration.voters)

    @pytest.mark.scenario("M7")
    def test_m7_slow_rounds_do_not_count(self) -> None:
        """A round that took longer than an election timeout is followed by another, to where the log ends by then."""
        solo = self.leader_with_learner()
        for _ in range(11):
            solo.tick()
            self.keep(solo)
        solo.propose()
        self.keep(solo)
        solo.hear("n4", accepted(2, 3))
        solo.tick()
        self.assertFalse("n4" in solo.node.configuration.voters, "the first round took too long")
        solo.tick()
        self.assertFalse("n4" in solo.node.configuration.voters, "the second is not over")
        solo.hear("n4", accepted(2, 4))
        solo.tick()
        self.assertTrue("n4" in solo.node.configuration.voters)

    @pytest.mark.scenario("M7")
    def test_m7_not_for_what_it_once_was(self) -> None:
        """A learner that caught up while no change was possible, and then fell behind, must catch up again to be promoted."""
        solo = self.leader_with_learner()
        solo.act(lambda: solo.node.add_learner("n5", "n5:1"))
        solo.hear("n4", accepted(2, 4))
        solo.tick()
        solo.propose()
        solo.tick()
        for _ in range(12):
            solo.hear("n4", accepted(2, 4))
            for peer in ("n2", "n3"):
                solo.hear(peer, accepted(2, 3))
            solo.tick()
        self.keep(solo)
        solo.tick()
        self.assertFalse("n4" in solo.node.configuration.voters)
        solo.hear("n4", accepted(2, 5))
        solo.tick()
        self.assertFalse("n4" in solo.node.configuration.voters, "that round took too long")
        solo.tick()
        self.assertTrue("n4" in solo.node.configuration.voters)

    @pytest.mark.scenario("M7")
    def test_m7_replica_is_promoted_by_hand_alone(self) -> None:
        """However near it is; and then as any learner, once it is near."""
        solo = IsolatedRaftNode()
        solo.reign()
        solo.act(lambda: solo.node.add_learner("n4", "n4:1", True))
        self.keep(solo)
        with self.assertRaisesRegex(ChangeRefused, "'n4' has not caught up: it lacks 3 of the entries") as caught:
            solo.node.promote("n4")
        self.assertTrue(caught.exception.temporary)
        solo.hear("n4", accepted(2, 3))
        solo.tick()
        self.assertEqual((("n4",), False), (solo.node.configuration.replicas, "n4" in solo.node.configuration.voters))
        solo.act(lambda: solo.node.promote("n4"))
        self.assertEqual(((), True), (solo.node.configuration.replicas, "n4" in solo.node.configuration.voters))
        self.assertIsNone(solo.node.promote("n4"))

    @pytest.mark.scenario("M8")
    def test_m8_silent_learner_stays_one(self) -> None:
        """An address where nobody answers never costs the quorum."""
        solo = self.leader_with_learner()
        for _ in range(100):
            solo.tick()
            self.keep(solo)
        self.assertEqual(({"n4": "n4:1"}, Role.LEADER), (solo.node.configuration.learners, solo.node.role))

    @pytest.mark.scenario("M7")
    def test_m7_empty_server_joins(self) -> None:
        """From nothing to a vote, without the operator's help."""
        cluster = Cluster(THREE, others=("n4",))
        cluster.elect("n1")
        for _ in range(20):
            cluster.write("n1")
        cluster.act("n1", lambda: cluster["n1"].add_learner("n4", "n4:1"))
        cluster.pass_time(12)
        self.assertEqual({"n1", "n2", "n3", "n4"}, set(cluster["n4"].configuration.voters))
        self.assertEqual(cluster["n1"].commit_index, cluster["n4"].commit_index)


class RemovalTests(TestCase):
    """Section 4.2.2: removing the current leader; 4.2.3: disruptive servers."""

    @pytest.mark.scenario("M10")
    def test_m10_leader_leads_until_its_removal_is_committed(self) -> None:
        """A leader manages a cluster that does not include itself: it replicates but does not count itself in majorities."""
        solo = IsolatedRaftNode()
        solo.reign()
        sent = solo.act(lambda: solo.node.remove("n1"))
        self.assertEqual(["n2", "n3"], [to for to, _ in sent])
        solo.hear("n2", accepted(2, 3))
        self.assertEqual((Role.LEADER, 2), (solo.node.role, solo.node.commit_index), "its own disk does not count")
        sent = solo.hear("n3", accepted(2, 3))
        self.assertEqual((Role.FOLLOWER, 3), (solo.node.role, solo.node.commit_index))
        self.assertEqual({("n2", 3), ("n3", 3)}, {(to, message.leader_commit) for to, message in sent}, "its last word")
        self.assertEqual([], solo.tick(100), "it idles from now on")

    @pytest.mark.scenario("M10")
    def test_m10_takes_no_commands_meanwhile(self) -> None:
        """What it appends now it may not be able to commit."""
        solo = IsolatedRaftNode()
        solo.reign()
        solo.act(lambda: solo.node.remove("n1"))
        with self.assertRaisesRegex(ProposalDropped, "being removed"):
            solo.propose()

    @pytest.mark.scenario("M10")
    def test_m10_one_of_two_nodes_can_be_removed(self) -> None:
        """The smaller cluster commits the removal by itself, whichever of the two goes."""
        for gone, left in (("n1", "n2"), ("n2", "n1")):
            with self.subTest(gone=gone):
                cluster = Cluster(voters("n1", "n2"))
                cluster.elect("n1")
                cluster.act("n1", lambda c=cluster, name=gone: c["n1"].remove(name))
                cluster.pass_time(30)
                self.assertEqual((left, {left}), (cluster.leader(), set(cluster[left].configuration.voters)))
                cluster.write(left)

    @pytest.mark.scenario("E21")
    def test_e21_own_vote_does_not_count(self) -> None:
        """A server that is not part of its own latest configuration does not count its own vote (Section 4.2.2)."""
        solo = IsolatedRaftNode((*log_of(), configuration_entry(2, 1, THREE.without("n1"))))
        solo.time_out()
        solo.hear("n2", PreVoteResponse(2, True))
        self.assertEqual(Role.PRE_CANDIDATE, solo.node.role, "one of n2 and n3 is no majority of them")
        solo.hear("n3", PreVoteResponse(2, True))
        solo.hear("n2", RequestVoteResponse(2, True))
        self.assertEqual(Role.CANDIDATE, solo.node.role)
        solo.hear("n3", RequestVoteResponse(2, True))
        self.assertEqual(Role.LEADER, solo.node.role)

    @pytest.mark.scenario("E21", "M10")
    def test_e21_removed_node_may_still_be_needed(self) -> None:
        """It should still start new elections, as it might still be needed until the entry is committed (Section 4.2.2).

        n1 appends its own removal and crashes: n2 lacks the entry, so n1's vote is needed, and n1 does not give it.
        """
        cluster = Cluster(voters("n1", "n2"))
        cluster.elect("n1")
        cluster.act("n1", lambda: cluster["n1"].remove("n1"))
        cluster.save_all()
        cluster.crash("n1")
        cluster.wire.clear()
        cluster.restart("n1")
        cluster.pass_time(100)
        self.assertEqual(("n2", Role.FOLLOWER), (cluster.leader(), cluster["n1"].role))
        self.assertEqual({"n2"}, set(cluster["n2"].configuration.voters))

    @pytest.mark.scenario("M11", "M12")
    def test_m11_removed_server_does_not_disrupt_the_cluster(self) -> None:
        """A removed server that never learned of it times out for ever: the leader and the term stay (Section 4.2.3)."""
        cluster = Cluster(THREE)
        leader = cluster.elect("n1")
        cluster.act("n1", lambda: leader.remove("n3"))
        cluster.pass_time(200)
        self.assertEqual((Role.LEADER, 2, 2), (leader.role, leader.current_term, cluster["n2"].current_term))
        self.assertNotIn("n3", leader.status().followers)
        self.assertNotEqual(Role.LEADER, cluster["n3"].role)

    @pytest.mark.scenario("M14")
    def test_m14_a_removed_node_is_sent_nothing(self) -> None:
        """Nothing is sent to a removed server any more, nor do its late answers count."""
        solo = IsolatedRaftNode()
        solo.reign()
        solo.act(lambda: solo.node.remove("n3"))
        self.assertEqual({"n2"}, {to for to, _ in solo.tick(10)} | {"n2"})
        self.assertEqual([], solo.hear("n3", accepted(2, 3)))
        self.assertEqual(2, solo.node.commit_index)

    @pytest.mark.scenario("M9")
    def test_m9_removal_may_not_cost_the_quorum(self) -> None:
        """With n2 silent, the rest without n3 could not commit anything."""
        solo = IsolatedRaftNode()
        solo.reign()
        for _ in range(9):
            solo.tick()
            solo.hear("n3", accepted(2, 2))
        solo.tick()
        with self.assertRaisesRegex(ChangeRefused, "cluster would have no quorum: n2 does not respond") as caught:
            solo.act(lambda: solo.node.remove("n3"))
        self.assertTrue(caught.exception.temporary)
        solo.act(lambda: solo.node.remove("n2"))

    @pytest.mark.scenario("M9")
    def test_m9_a_voter_that_lags_carries_no_quorum(self) -> None:
        """n2 is heard, but its log ends before the leader's by more than can be made up for at once."""
        solo = IsolatedRaftNode()
        solo.reign()
        solo.hear("n3", accepted(2, 2))
        for number in range(3):
            solo.act(lambda: solo.node.propose(b"{}"))
            solo.hear("n3", accepted(2, 3 + number))
        with patch("hraft.raft.membership.CAUGHT_UP_ENTRIES_COUNT", 2):
            reason = "without 'n3' the cluster would have no quorum: n2 lacks 3 entries"
            with self.assertRaisesRegex(ChangeRefused, reason):
                solo.act(lambda: solo.node.check_removal("n3"))
            solo.hear("n2", accepted(2, 3))
            solo.act(lambda: solo.node.remove("n3"))

    @pytest.mark.scenario("M9")
    def test_m9_a_voter_whose_disk_is_full_carries_no_quorum(self) -> None:
        """n2 answers every heartbeat, and is near; but no entry, and so no configuration, would be committed with it."""
        solo = IsolatedRaftNode()
        solo.reign()
        for voter in ("n2", "n3"):
            solo.hear(voter, accepted(2, 2))
        solo.act(lambda: solo.node.propose(b"{}"))
        solo.hear("n3", accepted(2, 3))
        for _ in range(10):
            solo.act(lambda: solo.node.check_removal("n3"))
            solo.tick()
            for voter, match_index in (("n2", 2), ("n3", 3)):
                solo.hear(voter, accepted(2, match_index))
        with self.assertRaisesRegex(ChangeRefused, "no quorum: n2 does not save new entries") as caught:
            solo.act(lambda: solo.node.remove("n3"))
        self.assertTrue(caught.exception.temporary)
        solo.hear("n2", accepted(2, 3))
        solo.act(lambda: solo.node.remove("n3"))

    @pytest.mark.scenario("M5", "M6")
    def test_m5_configuration_survives_two_snapshots(self) -> None:
        """Snapshot, restart, snapshot, restart: still the same members, and nobody removed is spoken to."""
        cluster = Cluster(voters("n1", "n2", "n3", "n4"))
        cluster.elect("n1")
        cluster.act("n1", lambda: cluster["n1"].remove("n4"))
        cluster.pass_time(5)
        expected = cluster["n1"].configuration
        for _ in range(2):
            cluster.write("n1")
            cluster.take_snapshot("n1")
            cluster.crash("n1")
            cluster.restart("n1")
            self.assertEqual(expected, cluster["n1"].configuration)
            cluster.elect("n1")
        cluster.wire.clear()
        cluster.crash("n2")
        cluster.crash("n3")
        cluster.tick("n1", 100)
        self.assertEqual({"n2", "n3"}, {envelope.to for envelope in cluster.wire})
