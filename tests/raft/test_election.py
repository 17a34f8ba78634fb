"""Terms, elections and votes (Sections 3.4 and 3.6.1), pre-vote (9.6) and leader stickiness (4.2.3)."""

from unittest import TestCase

import pytest

from hraft.raft.types import (
    AppendEntries,
    EntryId,
    HardState,
    PreVote,
    PreVoteResponse,
    RequestVote,
    RequestVoteResponse,
    Role,
    TimeoutNow,
)
from hraft.study.cluster import voters
from tests.raft.raft_cluster import Cluster
from tests.support.isolated_raft_node import IsolatedRaftNode, accepted, append, command, heartbeat, log_of, of_kind

FIVE = voters("n1", "n2", "n3", "n4", "n5")


class ElectionTests(TestCase):
    """Section 3.4."""

    def test_begins_as_follower(self) -> None:
        """When servers start up, they begin as followers, and remain so while they hear from a leader or candidate."""
        solo = IsolatedRaftNode()
        self.assertEqual(Role.FOLLOWER, solo.node.role)
        for _ in range(10):
            solo.tick(9)
            solo.hear("n2", heartbeat(1, EntryId(1, 1)))
        self.assertEqual(Role.FOLLOWER, solo.node.role)

    @pytest.mark.scenario("E11")
    def test_no_communication_over_election_timeout(self) -> None:
        """A follower that receives no communication over the election timeout begins an election: here with a pre-vote."""
        solo = IsolatedRaftNode()
        self.assertEqual([], solo.tick(10))
        sent = solo.tick()
        self.assertEqual([("n2", PreVote(2, 1, 1)), ("n3", PreVote(2, 1, 1))], sent)
        self.assertEqual((Role.PRE_CANDIDATE, HardState(1)), (solo.node.role, solo.state.hard_state))

    def test_increments_its_term_and_votes_for_itself(self) -> None:
        """To begin an election, a follower increments its term, votes for itself, and issues RequestVote to each other server."""
        solo = IsolatedRaftNode(log_of(1))
        sent = solo.stand("n2")
        self.assertEqual((Role.CANDIDATE, HardState(2, "n1")), (solo.node.role, solo.state.hard_state))
        self.assertEqual([("n2", RequestVote(2, 2, 1)), ("n3", RequestVote(2, 2, 1))], sent)

    def test_majority_wins(self) -> None:
        """A candidate wins an election if it receives votes from a majority of the servers for the same term."""
        solo = IsolatedRaftNode(log_of(configuration=FIVE))
        solo.stand()
        solo.hear("n2", RequestVoteResponse(2, True))
        self.assertEqual(Role.CANDIDATE, solo.node.role)
        solo.hear("n3", RequestVoteResponse(2, True))
        self.assertEqual((Role.LEADER, "n1"), (solo.node.role, solo.node.leader_id))

    @pytest.mark.scenario("E5")
    def test_votes_count_once(self) -> None:
        """A vote that arrives twice is one vote, and that of a stranger none."""
        solo = IsolatedRaftNode(log_of(configuration=FIVE))
        solo.stand()
        for voter in ("n2", "n2", "stranger", "n9"):
            solo.hear(voter, RequestVoteResponse(2, True))
        self.assertEqual(Role.CANDIDATE, solo.node.role)

    def test_refusals_of_a_majority_end_it(self) -> None:
        """A candidate that can no longer win becomes a follower."""
        solo = IsolatedRaftNode()
        solo.stand()
        solo.hear("n2", RequestVoteResponse(2, False))
        solo.hear("n3", RequestVoteResponse(2, False))
        self.assertEqual((Role.FOLLOWER, HardState(2, "n1")), (solo.node.role, solo.state.hard_state))

    def test_first_come_first_served(self) -> None:
        """Each server will vote for at most one candidate in a given term, on a first-come-first-served basis."""
        solo = IsolatedRaftNode()
        self.assertEqual([("n2", RequestVoteResponse(2, True))], solo.hear("n2", RequestVote(2, 1, 1)))
        self.assertEqual([("n3", RequestVoteResponse(2, False))], solo.hear("n3", RequestVote(2, 9, 1)))
        self.assertEqual([("n2", RequestVoteResponse(2, True))], solo.hear("n2", RequestVote(2, 1, 1)), "asked again")

    @pytest.mark.scenario("T5")
    def test_t5_transfer_is_no_second_vote(self) -> None:
        """The transfer flag overrides stickiness and nothing else."""
        solo = IsolatedRaftNode()
        solo.hear("n2", RequestVote(2, 1, 1))
        self.assertEqual([("n3", RequestVoteResponse(2, False))], solo.hear("n3", RequestVote(2, 9, 1, leadership_transfer=True)))

    @pytest.mark.scenario("E8")
    def test_e8_vote_is_kept_when_stepping_down(self) -> None:
        """A candidate that hears the leader of its own term follows it, and has still voted."""
        solo = IsolatedRaftNode()
        solo.stand()
        solo.hear("n2", heartbeat(2))
        self.assertEqual((Role.FOLLOWER, HardState(2, "n1")), (solo.node.role, solo.state.hard_state))
        self.assertEqual([], solo.hear("n3", RequestVote(2, 9, 1)), "a leader is heard")
        solo.tick(10)
        self.assertEqual([("n3", RequestVoteResponse(2, False))], solo.hear("n3", RequestVote(2, 9, 1)))

    def test_leader_prevents_new_elections(self) -> None:
        """Once a candidate wins, it sends heartbeat messages to all other servers to prevent new elections."""
        sent = IsolatedRaftNode().lead()
        self.assertEqual({"n2", "n3"}, {to for to, message in sent if isinstance(message, AppendEntries)})

    def test_leader_sends_periodic_heartbeats(self) -> None:
        """Leaders send periodic heartbeats to all followers in order to maintain their authority."""
        solo = IsolatedRaftNode()
        solo.reign()
        solo.tick(3)
        for _ in range(5):
            self.assertEqual(["n2", "n3"], [to for to, _ in solo.tick(3)])
            solo.all_accept()

    def test_candidate_recognises_a_leader(self) -> None:
        """If the leader's term is at least as large as the candidate's current term, the candidate returns to follower state."""
        for term in (2, 3):
            solo = IsolatedRaftNode()
            solo.stand()
            solo.hear("n3", heartbeat(term))
            self.assertEqual((Role.FOLLOWER, "n3"), (solo.node.role, solo.node.leader_id))

    def test_candidate_rejects_a_stale_leader(self) -> None:
        """If the term in the RPC is smaller than the candidate's current term, it rejects it and continues in candidate state."""
        solo = IsolatedRaftNode()
        solo.stand()
        [(_, answer)] = solo.hear("n3", heartbeat(1))
        self.assertEqual((2, False, Role.CANDIDATE), (answer.term, answer.success, solo.node.role))

    @pytest.mark.scenario("E18")
    def test_e18_split_vote_is_tried_again(self) -> None:
        """Each candidate times out and starts a new election by incrementing its term; timeouts are drawn anew each time."""
        drawn: list[tuple[int, int]] = []

        def choose(low: int, high: int) -> int:
            drawn.append((low, high))
            return low + len(drawn) % 3

        solo = IsolatedRaftNode(choose=choose)
        for term in (2, 3, 4):
            solo.stand()
            self.assertEqual((Role.CANDIDATE, term), (solo.node.role, solo.term))
        self.assertGreater(len(drawn), 6)
        self.assertEqual({(11, 20)}, set(drawn))

    def test_a_repeated_request_also_waits_for_the_save_of_the_vote(self) -> None:
        solo = IsolatedRaftNode(saves=False)
        for _ in range(2):
            self.assertEqual([], solo.hear("n2", RequestVote(2, 1, 1)))
        self.assertIn(("n2", RequestVoteResponse(2, True)), solo.save())

    def test_requests_are_repeated(self) -> None:
        """Servers retry RPCs if they do not receive a response in a timely manner (Section 3.3)."""
        solo = IsolatedRaftNode()
        solo.time_out()
        self.assertEqual([PreVote(2, 1, 1)] * 2, of_kind(solo.tick(3), PreVote))
        solo.hear("n2", PreVoteResponse(2, True))
        self.assertEqual(["n2", "n3"], [to for to, _ in solo.tick(3)])
        solo.hear("n2", RequestVoteResponse(2, False))
        self.assertEqual([("n3", RequestVote(2, 1, 1))], solo.tick(3), "whoever has refused is not asked again")

    @pytest.mark.scenario("E20")
    def test_e20_a_single_voter_elects_itself_at_once(self) -> None:
        """A node alone waits for nobody: it campaigns with the first tick, and leads once its vote is on disk."""
        solo = IsolatedRaftNode(log_of(1, configuration=voters("n1")), saves=False)
        self.assertEqual((Role.FOLLOWER, 0), (solo.node.role, solo.node.commit_index))
        solo.tick()
        self.assertEqual(Role.CANDIDATE, solo.node.role)
        solo.save()
        self.assertEqual((Role.LEADER, 2, 0), (solo.node.role, solo.term, solo.node.commit_index))
        solo.save()
        self.assertEqual(3, solo.node.commit_index)
        self.assertEqual([1, 2, 3], [entry.index for entry in solo.committed])

    @pytest.mark.scenario("E22")
    def test_rival_leader_is_refused(self) -> None:
        """Two leaders of one term cannot be; who claims to be the second is not believed."""
        solo = IsolatedRaftNode()
        solo.lead()
        self.assertIn("claims to lead", str(solo.refuses("n2", heartbeat(2))))
        self.assertEqual(Role.LEADER, solo.node.role)


class ElectionRestrictionTests(TestCase):
    """Section 3.6.1: the voter denies its vote if its own log is more up-to-date than that of the candidate."""

    @pytest.mark.scenario("E7")
    def test_e7_later_term_then_longer_log(self) -> None:
        """The later last term wins; with equal terms, whichever log is longer."""
        for granted, last in (
            (True, EntryId(3, 1)),
            (True, EntryId(2, 3)),
            (True, EntryId(2, 4)),
            (False, EntryId(2, 2)),
            (False, EntryId(1, 9)),
        ):
            with self.subTest(last=last):
                self.assertEqual(
                    [("n2", RequestVoteResponse(5, granted))],
                    IsolatedRaftNode(log_of(1, 2)).hear("n2", RequestVote(5, last.index, last.term)),
                )
                [(_, answer)] = IsolatedRaftNode(log_of(1, 2)).hear("n2", PreVote(5, last.index, last.term))
                self.assertEqual(granted, answer.vote_granted)

    @pytest.mark.scenario("E6")
    def test_e6_only_what_is_persisted_is_claimed(self) -> None:
        """A candidate names the last entry on its disk, since the rest may be gone when it is needed."""
        solo = IsolatedRaftNode(saves=False)
        solo.hear("n2", append(1, EntryId(1, 1), command(2, 1), command(3, 1)))
        sent = solo.time_out()
        self.assertEqual(PreVote(2, 1, 1), sent[0][1])
        solo.hear("n3", PreVoteResponse(2, True))
        sent = solo.save()
        self.assertEqual([], of_kind(sent, RequestVote), "the term is not on disk yet")
        self.assertEqual({RequestVote(2, 1, 1)}, set(of_kind(solo.save(), RequestVote)))

    @pytest.mark.scenario("E6")
    def test_e6_voter_counts_what_it_has_in_memory(self) -> None:
        """A voter is the stricter the more it has: it answers when all of that is on disk."""
        solo = IsolatedRaftNode(saves=False)
        solo.hear("n2", append(1, EntryId(1, 1), command(2, 1)))
        solo.tick(10)
        self.assertEqual([], of_kind(solo.hear("n3", RequestVote(2, 1, 1)), RequestVoteResponse))
        solo.save()
        self.assertEqual([RequestVoteResponse(2, False)], of_kind(solo.save(), RequestVoteResponse))

    @pytest.mark.scenario("D19")
    def test_d19_node_with_an_empty_log_does_not_vote(self) -> None:
        """A node without any entry may have forgotten a vote, or entries that are committed with its help (Section 3.8)."""
        solo = IsolatedRaftNode(())
        self.assertEqual([("n2", PreVoteResponse(0, False))], solo.hear("n2", PreVote(2, 9, 1)))
        self.assertEqual([("n2", RequestVoteResponse(2, False))], solo.hear("n2", RequestVote(2, 9, 1)))

    def test_a_node_with_an_empty_log_never_campaigns(self) -> None:
        """A node that is no member of anything never campaigns."""
        solo = IsolatedRaftNode(())
        self.assertEqual([], solo.tick(100))
        self.assertEqual((Role.FOLLOWER, 0), (solo.node.role, solo.term))


class PreVoteTests(TestCase):
    """Section 9.6: a candidate only increments its term if it first learns that a majority would be willing to vote for it."""

    @pytest.mark.scenario("E11")
    def test_e11_a_pre_vote_changes_no_term_and_no_vote(self) -> None:
        """Neither the one who asks nor the one who is asked changes term or vote."""
        for hard_state in (HardState(1), HardState(2, "n3"), HardState(9, "n2")):
            with self.subTest(hard_state=hard_state):
                solo = IsolatedRaftNode(hard_state=hard_state)
                solo.hear("n2", PreVote(3, 9, 1))
                self.assertEqual((hard_state, []), (solo.state.hard_state, solo.done))
                solo.time_out()
                self.assertEqual((hard_state, []), (solo.state.hard_state, solo.done))

    @pytest.mark.scenario("E14")
    def test_no_term_begins_without_a_majority_of_pre_votes(self) -> None:
        """Without a majority that has not heard a leader, the term stays as it is for ever."""
        solo = IsolatedRaftNode(log_of(configuration=FIVE))
        for _ in range(5):
            solo.time_out()
            solo.hear("n2", PreVoteResponse(2, True))
            solo.hear("n3", PreVoteResponse(1, False))
            solo.hear("stranger", PreVoteResponse(2, True))
            self.assertEqual((Role.PRE_CANDIDATE, 1), (solo.node.role, solo.term))

    @pytest.mark.scenario("E14")
    def test_not_while_a_leader_is_heard(self) -> None:
        """A server grants a pre-vote only if it has not heard from a leader within the minimum election timeout."""
        solo = IsolatedRaftNode()
        solo.hear("n3", heartbeat(1))
        solo.tick(9)
        self.assertEqual([("n2", PreVoteResponse(1, False))], solo.hear("n2", PreVote(2, 9, 1)))
        self.assertEqual([], solo.hear("n2", RequestVote(2, 9, 1)))
        solo.tick()
        self.assertEqual([("n2", PreVoteResponse(2, True))], solo.hear("n2", PreVote(2, 9, 1)))

    @pytest.mark.scenario("E14")
    def test_a_leader_grants_no_pre_votes(self) -> None:
        """A leader hears a leader: itself."""
        solo = IsolatedRaftNode()
        solo.reign()
        self.assertEqual([("n2", PreVoteResponse(2, False))], solo.hear("n2", PreVote(9, 9, 1)))

    @pytest.mark.scenario("E13")
    def test_e13_granted_mirrors_the_term_asked_for(self) -> None:
        """The voter's own, lower term would look stale to the candidate."""
        self.assertEqual([("n2", PreVoteResponse(9, True))], IsolatedRaftNode().hear("n2", PreVote(9, 1, 1)))

    @pytest.mark.scenario("E13", "E15")
    def test_e13_stale_term_is_taught(self) -> None:
        """A pre-candidate whose term is behind learns the right one from the refusal, and asks again with it."""
        solo = IsolatedRaftNode(log_of(1))
        solo.time_out()
        self.assertEqual(
            [("n2", PreVoteResponse(5, False))], IsolatedRaftNode(hard_state=HardState(5)).hear("n2", PreVote(2, 2, 1))
        )
        solo.hear("n2", PreVoteResponse(5, False))
        self.assertEqual((Role.FOLLOWER, 5), (solo.node.role, solo.term))
        self.assertEqual(PreVote(6, 2, 1), solo.time_out()[0][1])

    @pytest.mark.scenario("E12")
    def test_e12_pre_vote_is_no_vote(self) -> None:
        """A late answer to the pre-vote elects nobody, though its term is the candidate's."""
        solo = IsolatedRaftNode(log_of(configuration=FIVE))
        solo.stand("n2", "n3")
        self.assertEqual(Role.CANDIDATE, solo.node.role)
        for voter in ("n2", "n3", "n4", "n5"):
            solo.hear(voter, PreVoteResponse(2, True))
        self.assertEqual(Role.CANDIDATE, solo.node.role)

    def test_answers_for_other_terms_are_not_counted(self) -> None:
        """Each pre-vote is for one term."""
        solo = IsolatedRaftNode()
        solo.time_out()
        solo.hear("n2", PreVoteResponse(3, True))
        self.assertEqual(Role.PRE_CANDIDATE, solo.node.role)

    @pytest.mark.scenario("E4")
    def test_e4_vote_of_an_earlier_term_is_not_counted(self) -> None:
        """A vote is for one term: a late answer to the last candidacy counts for nothing."""
        solo = IsolatedRaftNode()
        solo.stand()
        solo.stand()
        self.assertEqual((Role.CANDIDATE, 3), (solo.node.role, solo.term))
        solo.hear("n2", RequestVoteResponse(2, True))
        self.assertEqual(Role.CANDIDATE, solo.node.role)


class StickinessTests(TestCase):
    """Section 4.2.3: if a server receives a RequestVote within the minimum election timeout of hearing from a current leader, it
    does not update its term or grant its vote."""

    @pytest.mark.scenario("E17", "M11")
    def test_e17_ignored_while_a_leader_is_heard(self) -> None:
        """Not even the term is looked at, whoever asks."""
        solo = IsolatedRaftNode()
        solo.hear("n3", heartbeat(1))
        solo.tick(9)
        self.assertEqual([], solo.hear("removed", RequestVote(9, 99, 8)))
        self.assertEqual(HardState(1), solo.state.hard_state)
        solo.tick()
        self.assertEqual([("removed", RequestVoteResponse(9, True))], solo.hear("removed", RequestVote(9, 99, 8)))

    @pytest.mark.scenario("E17", "M11")
    def test_e17_leader_is_not_deposed(self) -> None:
        """A leader in contact with its followers is not deposed by a larger term."""
        solo = IsolatedRaftNode()
        solo.reign()
        self.assertEqual([], solo.hear("n9", RequestVote(9, 99, 8)))
        self.assertEqual((Role.LEADER, 2), (solo.node.role, solo.term))

    @pytest.mark.scenario("E17")
    def test_e17_a_transfer_overrides_stickiness(self) -> None:
        """A leadership transfer is legitimate: RequestVote may override this with a special flag (Section 4.2.3)."""
        solo = IsolatedRaftNode()
        solo.hear("n3", heartbeat(1))
        self.assertEqual([("n2", RequestVoteResponse(2, True))], solo.hear("n2", RequestVote(2, 1, 1, leadership_transfer=True)))

    @pytest.mark.scenario("M18")
    def test_m18_requests_of_unknown_nodes_are_handled(self) -> None:
        """Servers process incoming requests without consulting their current configuration (Section 4.1)."""
        solo = IsolatedRaftNode()
        [(_, answer)] = solo.hear("stranger", append(2, EntryId(1, 1), command(2, 2)))
        self.assertTrue(answer.success)
        self.assertEqual([("other", RequestVoteResponse(3, True))], IsolatedRaftNode().hear("other", RequestVote(3, 2, 2)))


class ClusterTests(TestCase):
    """Whole clusters."""

    @pytest.mark.scenario("E14")
    def test_e14_node_that_returns_does_not_depose_the_leader(self) -> None:
        """Cut off for long, a node still has its old term, and the leader stays when it is back (Section 9.6)."""
        cluster = Cluster(voters("n1", "n2", "n3"))
        leader = cluster.elect("n1")
        cluster.pass_time(100, "n3")
        self.assertEqual(2, cluster["n3"].current_term)
        cluster.pass_time(30)
        self.assertEqual((Role.LEADER, 2), (leader.role, leader.current_term))

    @pytest.mark.scenario("E15")
    def test_e15_higher_term_is_freed(self) -> None:
        """A node with a later term than everybody else's (it stood just before it was cut off) gets into the cluster again."""
        cluster = Cluster(voters("n1", "n2", "n3"))
        cluster.elect("n1")
        cluster["n3"].state.hard_state = HardState(9)
        cluster.pass_time(60)
        self.assertEqual([cluster.must_lead().current_term] * 3, [cluster[name].current_term for name in cluster.servers])
        self.assertEqual({cluster.leader()}, {cluster[name].leader_id for name in cluster.servers})

    @pytest.mark.scenario("E18")
    def test_e18_a_split_vote_ends_with_a_leader(self) -> None:
        """With equal timeouts, the two nodes would split the vote again in each term."""
        cluster = Cluster(voters("n1", "n2", "n3"))
        cluster.crash("n3")
        for name in ("n1", "n2"):
            cluster[name].state.randomized_election_timeout_ticks = 11
        cluster.pass_time(11)
        self.assertEqual([HardState(2, "n1"), HardState(2, "n2")], [cluster[name].state.hard_state for name in ("n1", "n2")])
        self.assertEqual({}, cluster.leaders)

        cluster.pass_time(80)
        self.assertEqual({Role.LEADER, Role.FOLLOWER}, {cluster[name].role for name in ("n1", "n2")})

    @pytest.mark.scenario("E16", "N1")
    def test_e16_leader_without_quorum_steps_down(self) -> None:
        """A leader steps down if an election timeout elapses without a round of heartbeats to a majority (Section 6.2)."""
        cluster = Cluster(voters("n1", "n2", "n3"))
        leader = cluster.elect("n1")
        for name in ("n2", "n3"):
            cluster.crash(name)
        cluster.tick("n1", 9)
        self.assertEqual(Role.LEADER, leader.role)
        cluster.tick("n1", 1)
        self.assertEqual((Role.FOLLOWER, None, 2), (leader.role, leader.leader_id, leader.current_term))

    @pytest.mark.scenario("E16", "N1")
    def test_e16_leader_that_can_send_but_not_hear(self) -> None:
        """A leader steps down if it receives no responses for an election timeout."""
        solo = IsolatedRaftNode()
        solo.reign()
        solo.tick(9)
        self.assertEqual(Role.LEADER, solo.node.role)
        solo.hear("n3", accepted(2, 2))
        solo.tick(9)
        self.assertEqual(Role.LEADER, solo.node.role)
        solo.tick()
        self.assertEqual(Role.FOLLOWER, solo.node.role)

    @pytest.mark.scenario("E2")
    def test_e2_vote_survives_a_crash(self) -> None:
        """Crashed after the vote was on disk and before the answer left, it gives no other vote in that term."""
        cluster = Cluster(voters("n1", "n2", "n3"))
        cluster.deliver_from("n1", "n3", RequestVote(2, 1, 1))
        self.assertEqual([], cluster.take("n1", RequestVoteResponse), "held back until the vote is on disk")
        cluster.crash("n3", save_survives=True)
        cluster.restart("n3")
        for _ in range(10):
            cluster.tick("n3")
        cluster.deliver_from("n2", "n3", RequestVote(2, 9, 1))
        cluster.save_all()
        self.assertEqual([RequestVoteResponse(2, False)], [e.message for e in cluster.take("n2", RequestVoteResponse)])


class BehindTests(TestCase):
    """A node whose state machine loads a snapshot or has a backlog could not serve clients, so it leaves elections to others."""

    def cluster(self, *behind: str) -> Cluster:
        """Three voters, of which n1 has always the shortest election timeout."""
        cluster = Cluster(voters("n1", "n2", "n3"), choose=lambda low, high: low)
        for name in ("n2", "n3"):
            cluster[name].state.randomized_election_timeout_ticks += 3
        for name in behind:
            cluster[name].set_behind(True)
        return cluster

    def elect(self, cluster: Cluster, *cut: str) -> str | None:
        """Let time pass until there is a leader, at most ten election timeouts."""
        for _ in range(100):
            cluster.pass_time(1, *cut)
            if cluster.leader() is not None:
                break
        return cluster.leader()

    @pytest.mark.scenario("T7")
    def test_t7_a_voter_that_is_not_behind_wins(self) -> None:
        """Even where the others time out later."""
        self.assertEqual("n1", self.elect(self.cluster()))
        cluster = self.cluster("n1")
        for name in cluster.servers:
            cluster[name].state.ticks_since_leader = 0
        self.assertEqual("n2", self.elect(cluster))

    @pytest.mark.scenario("T7")
    def test_t7_a_leader_is_elected_if_all_are_behind(self) -> None:
        """A follower can be fed and promoted by such a leader, and it may be long before any has caught up."""
        cluster = self.cluster("n1", "n2", "n3")
        for name in cluster.servers:
            cluster[name].state.ticks_since_leader = 0
        self.assertIsNotNone(self.elect(cluster))

    def test_a_leader_that_is_silent_is_not_named_any_more(self) -> None:
        """Clients would be sent to a node that is down; also by a node that cannot campaign itself."""
        for is_behind in (False, True):
            solo = IsolatedRaftNode()
            solo.hear("n2", heartbeat(2))
            solo.node.set_behind(is_behind)
            self.assertEqual("n2", solo.node.leader_id)
            solo.time_out()
            self.assertIsNone(solo.node.leader_id)

    def test_votes_do_not_depend_on_it(self) -> None:
        """A node that is behind still votes. Otherwise the other nodes could not elect a leader."""
        solo = IsolatedRaftNode()
        solo.node.set_behind(True)
        self.assertEqual([PreVoteResponse(2, True)], of_kind(solo.hear("n2", PreVote(2, 1, 1)), PreVoteResponse))
        self.assertEqual([RequestVoteResponse(2, True)], of_kind(solo.hear("n2", RequestVote(2, 1, 1)), RequestVoteResponse))

    def test_a_single_voter_that_is_behind_leads(self) -> None:
        """There are no others."""
        solo = IsolatedRaftNode(log_of(configuration=voters("n1")), fresh=True)
        solo.node.set_behind(True)
        solo.tick()
        self.assertEqual(Role.LEADER, solo.node.role)

    @pytest.mark.scenario("T7")
    def test_t7_node_that_is_behind_ignores_timeout_now(self) -> None:
        """The leader may not know yet, and will ask again."""
        solo = IsolatedRaftNode()
        solo.hear("n2", heartbeat(2))
        solo.node.set_behind(True)
        self.assertEqual([], solo.hear("n2", TimeoutNow(2)))
        solo.node.set_behind(False)
        self.assertNotEqual([], solo.hear("n2", TimeoutNow(2)))

    @pytest.mark.scenario("T7")
    def test_t7_a_leader_that_is_behind_gives_way(self) -> None:
        """It was the only one with an entry that may be committed; another voter serves clients sooner, once it has that."""
        cluster = self.cluster()
        cluster.elect("n3")
        cluster.propose("n3")
        for envelope in cluster.take("n1", AppendEntries):
            cluster.deliver(envelope)
        cluster.take("n2")
        cluster.save_all()
        cluster.take("n3")
        cluster.crash("n3")
        cluster["n1"].set_behind(True)
        self.assertEqual("n1", self.elect(cluster), "only n1 has the last entry")
        cluster.pass_time(15)
        self.assertEqual("n2", cluster.leader())

    def test_a_leader_with_a_backlog_of_its_own_stays(self) -> None:
        """One that could serve clients and has much to apply since then is as good as any other."""
        cluster = self.cluster()
        cluster.elect("n1")
        cluster.pass_time(1)
        cluster["n1"].set_behind(True)
        cluster.pass_time(50)
        self.assertEqual("n1", cluster.leader())


#: The election timeout of these tests.
T = 10


LATE = RequestVote(9, 9, 9)


class LeaderContactTests(TestCase):
    """A node that has responded to a leader grants no vote for an election timeout, even if it restarts meanwhile."""

    @pytest.mark.scenario("R11")
    def test_a_restart_forgets_no_leader(self) -> None:
        """If a voter could vote right after a restart, two leaders could serve lease reads at the same time."""
        solo = IsolatedRaftNode(fresh=True)
        solo.tick(T - 1)
        self.assertEqual([("n2", PreVoteResponse(1, False))], solo.hear("n2", PreVote(9, 9, 9)))
        self.assertEqual([], solo.hear("n2", LATE))
        solo.tick()
        self.assertEqual([("n2", PreVoteResponse(9, True))], solo.hear("n2", PreVote(9, 9, 9)))
        self.assertEqual([("n2", RequestVoteResponse(9, True))], solo.hear("n2", LATE))

    def test_a_cold_start_takes_no_longer(self) -> None:
        """No election timeout is shorter than the time in which a started node refuses votes, so that time adds no delay."""
        cluster = Cluster(voters("n1", "n2", "n3"), choose=lambda low, high: low)
        for name in ("n1", "n2", "n3"):
            cluster.crash(name)
            cluster.restart(name)
        cluster.servers["n1"].up.state.randomized_election_timeout_ticks = T + 1
        for name in ("n2", "n3"):
            cluster.servers[name].up.state.randomized_election_timeout_ticks = T + 2
        cluster.pass_time(T + 1)
        self.assertEqual("n1", cluster.leader())

    def test_a_single_voter_does_not_wait_after_a_restart(self) -> None:
        """There is nobody who could have led."""
        solo = IsolatedRaftNode(log_of(configuration=voters("n1")), fresh=True)
        solo.tick()
        self.assertEqual(Role.LEADER, solo.node.role)

    @pytest.mark.scenario("R11")
    def test_news_of_a_later_term_end_no_lease(self) -> None:
        """A late vote response raises the node's term, but the node still refuses votes while the leader's lease may last."""
        solo = IsolatedRaftNode()
        solo.hear("n3", heartbeat(2))
        solo.hear("n2", RequestVoteResponse(9, False))
        self.assertEqual((9, None), (solo.term, solo.node.leader_id))
        self.assertEqual([], solo.hear("n2", LATE))
        self.assertEqual([("n2", PreVoteResponse(9, False))], solo.hear("n2", PreVote(10, 9, 9)))

    def test_a_deposed_leader_votes_at_once(self) -> None:
        """Its own lease ended when it stepped down, and it heard nobody else's."""
        solo = IsolatedRaftNode()
        solo.reign()
        self.assertEqual([], solo.hear("n2", LATE))
        solo.tick(T)
        self.assertEqual(Role.FOLLOWER, solo.node.role)
        self.assertEqual([("n2", RequestVoteResponse(9, True))], solo.hear("n2", LATE))


def without_leader(*names, writes_count=0):
    """Return a cluster whose leader n1 has crashed. Only the last node has received the leader's last writes."""
    cluster = Cluster(voters("n1", *names))
    cluster.elect("n1")
    cluster.write("n1")
    for _ in range(writes_count):
        cluster.propose("n1")
        cluster.pump(*names[:-1])
    cluster.crash("n1")
    for name in names:
        cluster[name].leader_disconnected()
    return cluster


@pytest.mark.parametrize(("writes_count", "winner"), [(0, "n2"), (1, "n3")])
def test_crossing_pre_votes_do_not_split_the_vote_after_a_crash_of_the_leader(writes_count, winner):
    """On overloaded nodes, a message takes longer than the pause between the campaigns."""
    cluster = without_leader("n2", "n3", writes_count=writes_count)
    term, decisions = cluster["n2"].current_term, []
    cluster.on_decision = lambda _, decision: decisions.append(decision)
    for name in ("n2", "n3"):
        while cluster[name].role is Role.FOLLOWER:
            cluster.tick(name)
    cluster.pump()
    assert (winner, term + 1) == (cluster.leader(), cluster[winner].current_term)
    assert (winner == "n2") == any("has the lower id" in decision for decision in decisions)


def test_voters_whose_timers_catch_up_campaign_soon_and_in_order():
    cluster, ticks_counts = without_leader("n2", "n3"), {}
    for name in ("n2", "n3"):
        for count in range(1, cluster[name].state.settings.election_timeout_ticks // 2):
            cluster[name].leader_disconnected(has_timeout_passed=True)
            cluster.tick(name)
            if cluster[name].role is Role.PRE_CANDIDATE:
                ticks_counts.setdefault(name, count)
    assert 1 == ticks_counts["n2"] < ticks_counts["n3"]


def test_a_pre_vote_for_a_later_term_is_no_tie():
    cluster = without_leader("n2", "n3")
    while cluster["n2"].role is Role.FOLLOWER:
        cluster.tick("n2")
    state = cluster["n2"].state
    cluster.deliver_from("n3", "n2", PreVote(state.term + 2, state.log.last.index, state.log.last.term))
    assert [True] == [envelope.message.vote_granted for envelope in cluster.take("n3", PreVoteResponse)]


def test_a_message_of_the_leader_ends_the_tie_break():
    cluster = without_leader("n2", "n3")
    state = cluster["n2"].state
    cluster.deliver_from("n1", "n2", heartbeat(state.term))
    while cluster["n2"].role is Role.FOLLOWER:
        cluster.tick("n2")
    cluster.deliver_from("n3", "n2", PreVote(state.term + 1, state.log.last.index, state.log.last.term))
    assert [True] == [envelope.message.vote_granted for envelope in cluster.take("n3", PreVoteResponse)]


def test_a_voter_that_cannot_win_delays_the_others_for_only_one_campaign():
    """n2 and n4 only reach n3, which needs both of their votes."""
    cluster = without_leader("n2", "n3", "n4")
    for _ in range(4 * cluster["n2"].state.settings.election_timeout_ticks):
        for name in ("n2", "n3", "n4"):
            cluster.tick(name)
        cluster.save_all()
        sent, cluster.wire = cluster.wire, []
        for envelope in sent:
            if "n3" in (envelope.sender, envelope.to):
                cluster.deliver(envelope)
    assert "n3" == cluster.leader()
