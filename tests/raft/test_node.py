"""A whole node: terms, what is persisted before it answers (Section 3.8), compaction (5.1), and lost disks."""

from collections.abc import Callable
from unittest import TestCase

import pytest
from msgspec.structs import replace

from hraft.raft.node import RaftNode
from hraft.raft.types import (
    ORIGIN,
    AppendEntries,
    AppendEntriesResponse,
    Entry,
    EntryId,
    EntryKind,
    Envelope,
    HardState,
    InstallSnapshot,
    InstallSnapshotResponse,
    InvariantBroken,
    Message,
    PreVoteResponse,
    RequestVote,
    RequestVoteResponse,
    Role,
    Settings,
    Snapshot,
    TimeoutNow,
)
from hraft.study.cluster import Disk, voters
from tests.raft.raft_cluster import Cluster
from tests.support.isolated_raft_node import (
    THREE,
    IsolatedRaftNode,
    accepted,
    append,
    asks_for,
    command,
    compacted_leader,
    heartbeat,
    log_of,
    of_kind,
)


class TermTests(TestCase):
    """Section 3.3: terms are a logical clock."""

    def test_larger_term_is_taken_over(self) -> None:
        """If one server's current term is smaller than the other's, it updates its term to the larger value."""
        for message in (
            heartbeat(5),
            RequestVote(5, 9, 4),
            RequestVoteResponse(5, False),
            AppendEntriesResponse(5, False, 0),
            PreVoteResponse(5, False),
            TimeoutNow(5),
        ):
            with self.subTest(message=message):
                solo = IsolatedRaftNode()
                if isinstance(message, TimeoutNow):
                    self.assertIsNotNone(solo.refuses("n2", message))
                else:
                    solo.hear("n2", message)
                self.assertEqual(5, solo.term)

    def test_leader_or_candidate_steps_down(self) -> None:
        """If a candidate or leader discovers that its term is out of date, it immediately reverts to follower state."""
        for prepare in (IsolatedRaftNode.stand, IsolatedRaftNode.lead):
            with self.subTest(prepare=prepare.__name__):
                solo = IsolatedRaftNode()
                prepare(solo)
                solo.hear("n2", heartbeat(9))
                self.assertEqual((Role.FOLLOWER, 9, "n2"), (solo.node.role, solo.term, solo.node.leader_id))

    @pytest.mark.scenario("E15")
    def test_stale_request_is_refused(self) -> None:
        """If a server receives a request with a stale term number, it rejects the request: with its own term in the answer."""
        solo = IsolatedRaftNode(hard_state=HardState(7))
        [(to, answer)] = solo.hear("n2", heartbeat(3))
        self.assertEqual(("n2", 7, False), (to, answer.term, answer.success))
        self.assertEqual([("n2", RequestVoteResponse(7, False))], solo.hear("n2", RequestVote(3, 99, 3)))
        self.assertEqual((Role.FOLLOWER, 7, None), (solo.node.role, solo.term, solo.node.leader_id))

    def test_messages_of_term_0_are_dropped(self) -> None:
        """Terms begin at 1: a message of term 0 is dropped."""
        self.assertIn("term 0 is implausible", str(IsolatedRaftNode().refuses("n2", heartbeat(0))))

    def test_messages_to_other_nodes_are_dropped(self) -> None:
        """A node drops messages to other nodes, and its own."""
        self.assertIsNotNone(IsolatedRaftNode().refuses("n1", heartbeat(1)))

    @pytest.mark.scenario("E9")
    def test_term_never_falls(self) -> None:
        """Nothing that is stale takes the term back."""
        solo = IsolatedRaftNode(hard_state=HardState(7))
        for message in (heartbeat(3), RequestVoteResponse(3, True), AppendEntriesResponse(3, True, 0), PreVoteResponse(3, False)):
            solo.hear("n2", message)
            self.assertEqual(7, solo.term)


@pytest.mark.parametrize("begin", [IsolatedRaftNode.reign, lambda solo: None], ids=["leader", "follower"])
@pytest.mark.parametrize(
    "message",
    [
        heartbeat(2**62),
        RequestVote(2**62, 9, 9, True),
        RequestVoteResponse(2**62, False),
        PreVoteResponse(2**62, False),
        AppendEntriesResponse(2**62, False, 0),
        InstallSnapshotResponse(2**62, 0),
        TimeoutNow(2**62),
    ],
    ids=lambda message: type(message).__name__,
)
def test_one_message_does_not_use_up_the_terms(message: Message, begin: Callable[[IsolatedRaftNode], object]) -> None:
    """A node that adopted the highest possible term could never elect a leader again.

    A large but plausible term is accepted.
    """
    solo = IsolatedRaftNode()
    begin(solo)
    term = solo.term
    assert "implausible" in (solo.refuses("n2", message) or "")
    assert term == solo.term
    solo.node.step(Envelope("n2", "n1", replace(message, term=1_000_000)))
    assert solo.term == 1_000_000


FIVE = voters("n1", "n2", "n3", "n4", "n5")


class PersistenceTests(TestCase):
    """Section 3.8: what is persisted before a server answers; Section 10.2.1: what may go in parallel."""

    @pytest.mark.scenario("E1")
    def test_e1_vote_is_on_disk_before_the_answer(self) -> None:
        """The current term and vote must be persisted before responding to RPCs, to prevent voting twice."""
        solo = IsolatedRaftNode(saves=False)
        self.assertEqual([], solo.hear("n2", RequestVote(2, 1, 1)))
        self.assertEqual(HardState(2, "n2"), solo.saving and solo.saving.hard_state)
        self.assertEqual([("n2", RequestVoteResponse(2, True))], solo.save())

    @pytest.mark.scenario("E1")
    def test_e1_candidacy_is_on_disk_before_requests(self) -> None:
        """A candidate that forgot its vote for itself could give it away."""
        solo = IsolatedRaftNode(saves=False)
        self.assertEqual([], of_kind(solo.stand("n2"), RequestVote))
        self.assertEqual([RequestVote(2, 1, 1)] * 2, of_kind(solo.save(), RequestVote))

    @pytest.mark.scenario("E3")
    def test_e3_own_vote_counts_when_it_is_on_disk(self) -> None:
        """A vote counts only when it is durable. This includes the candidate's own vote, even in a cluster of one."""
        solo = IsolatedRaftNode(log_of(configuration=voters("n1")), saves=False)
        solo.tick()
        self.assertEqual((Role.CANDIDATE, {}), (solo.node.role, solo.state.campaign and solo.state.campaign.votes))
        solo.save()
        self.assertEqual(Role.LEADER, solo.node.role)
        solo = IsolatedRaftNode(saves=False)
        solo.stand()
        solo.hear("n2", RequestVoteResponse(2, True))
        self.assertEqual(Role.CANDIDATE, solo.node.role, "this cannot have been sent, but it must not be enough")

    @pytest.mark.scenario("E3")
    def test_e3_vote_of_an_earlier_candidacy_saved_late(self) -> None:
        """The save that is done is the one of term 2; the vote of term 3 is not on disk yet."""
        solo = IsolatedRaftNode(log_of(configuration=voters("n1")), saves=False)
        solo.tick()
        solo.hear("n9", AppendEntriesResponse(2, False, 0))
        solo.hear("n9", RequestVoteResponse(5, False))
        solo.tick()
        self.assertEqual((Role.CANDIDATE, 6), (solo.node.role, solo.term))
        solo.save()
        self.assertEqual(Role.CANDIDATE, solo.node.role)
        solo.save()
        self.assertEqual((Role.LEADER, 6), (solo.node.role, solo.term))

    @pytest.mark.scenario("L6")
    def test_l6_entries_are_on_disk_before_the_answer(self) -> None:
        """Entries are acknowledged when they are on disk; what is appended meanwhile waits for the next save."""
        solo = IsolatedRaftNode(saves=False)
        self.assertEqual([], solo.hear("n2", append(1, EntryId(1, 1), command(2, 1))))
        self.assertEqual([], solo.hear("n2", append(1, EntryId(1, 2), command(3, 1))))
        self.assertEqual([2], [message.match_index for _, message in solo.save()])
        self.assertEqual([3], [message.match_index for _, message in solo.save()])

    @pytest.mark.scenario("L6")
    def test_l6_heartbeat_is_answered_for_what_is_on_disk(self) -> None:
        """A disk that is slow does not make a node look dead: it says at once how far its disk is."""
        solo = IsolatedRaftNode(saves=False)
        solo.hear("n2", append(1, EntryId(1, 1), command(2, 1)))
        [(_, answer)] = solo.hear("n2", heartbeat(1, EntryId(1, 2)))
        self.assertEqual((True, 1, 2), (answer.success, answer.match_index, answer.last_log_index))

    def test_new_term_is_on_disk_before_a_heartbeat_is_answered(self) -> None:
        """The answer says that this node will not follow an earlier leader any more: it must not forget that."""
        solo = IsolatedRaftNode(saves=False)
        self.assertEqual([], solo.hear("n2", heartbeat(2, EntryId(1, 1))))
        self.assertEqual([2], [message.term for _, message in solo.save()])

    @pytest.mark.scenario("L4")
    def test_l4_leader_writes_in_parallel(self) -> None:
        """The leader sends before its own disk is done (Section 10.2.1), and does not count itself until it is."""
        solo = IsolatedRaftNode(saves=False)
        solo.stand("n2")
        solo.save()
        solo.hear("n2", RequestVoteResponse(2, True))
        self.assertEqual((Role.LEADER, 2), (solo.node.role, solo.node.last_index))
        solo.hear("n2", accepted(2, 2))
        self.assertEqual(0, solo.node.commit_index)
        solo.save()
        self.assertEqual(2, solo.node.commit_index)

    @pytest.mark.scenario("L4")
    def test_l4_commits_without_its_own_disk(self) -> None:
        """The leader may even commit an entry before it has been written to its own disk, if a majority of followers has it."""
        solo = IsolatedRaftNode(saves=False)
        solo.stand("n2")
        solo.save()
        solo.hear("n2", RequestVoteResponse(2, True))
        solo.hear("n2", accepted(2, 2))
        solo.hear("n3", accepted(2, 2))
        self.assertEqual((2, 1), (solo.node.commit_index, solo.node.status().persisted_index))

    @pytest.mark.scenario("L22", "L23")
    def test_l22_a_save_does_not_confirm_replaced_entries(self) -> None:
        """The disk is done with entries that were replaced meanwhile: that says nothing about those that are there now."""
        solo = IsolatedRaftNode(saves=False)
        solo.hear("n2", append(1, EntryId(1, 1), command(2, 1), command(3, 1)))
        solo.hear("n3", append(2, EntryId(1, 1), command(2, 2), command(3, 2)))
        self.assertEqual(
            [(1, 3)], [(message.term, message.match_index) for _, message in solo.save()], "true in term 1, when it was said"
        )
        self.assertEqual(1, solo.node.status().persisted_index)
        self.assertEqual([(2, 3)], [(message.term, message.match_index) for _, message in solo.save()])

    @pytest.mark.scenario("L22")
    def test_l22_replaced_twice_during_one_save(self) -> None:
        """The second replacement keeps part of what the first one wrote, which the save on its way knows nothing of."""
        solo = IsolatedRaftNode(saves=False)
        solo.hear("n2", append(2, EntryId(1, 1), command(2, 2), command(3, 2), command(4, 2)))
        solo.hear("n3", append(3, EntryId(1, 1), command(2, 3), command(3, 3), command(4, 3)))
        solo.hear("n2", append(4, EntryId(3, 3), command(4, 4)))
        solo.save()
        self.assertEqual(1, solo.node.status().persisted_index)
        solo.save()
        self.assertEqual(4, solo.node.status().persisted_index)

    @pytest.mark.scenario("L22")
    def test_l22_a_replaced_entry_is_not_persisted(self) -> None:
        """Not even the first one: the disk has another entry at its place until the next save."""
        solo = IsolatedRaftNode(log_of(1, 1), saves=False)
        solo.hear("n2", append(2, EntryId(1, 2), command(3, 2)))
        self.assertEqual(2, solo.node.status().persisted_index)

    @pytest.mark.scenario("L16")
    def test_l16_a_configuration_is_in_a_configuration_entry_only(self) -> None:
        """A command that carries one would change the members unseen, and an entry without one would say nothing."""
        solo = IsolatedRaftNode()
        for entry in (Entry(2, 1, EntryKind.CONFIGURATION, b""), Entry(2, 1, EntryKind.COMMAND, b"", voters("n1"))):
            self.assertIsNotNone(solo.refuses("n2", append(1, EntryId(1, 1), entry)))
        self.assertEqual(1, solo.node.last_index)

    @pytest.mark.scenario("L16")
    def test_l16_answers_of_former_members_are_ignored(self) -> None:
        """They may be on their way while a member is removed, and must not stop the leader."""
        solo = IsolatedRaftNode()
        solo.reign()
        for answer in (InstallSnapshotResponse(2, 1), accepted(2, 1)):
            solo.hear("n9", answer)
        solo.act(lambda: solo.node.snapshot_progressed("n9", 1))
        solo.act(lambda: solo.node.snapshot_failed("n9"))
        self.assertEqual(Role.LEADER, solo.node.role)

    @pytest.mark.scenario("D20")
    def test_d20_a_late_answer_does_not_clear_the_mark(self) -> None:
        """A peer stays marked as wiped until a response covers all that it had acknowledged.

        Such a response shows that the one that caused the mark was only delayed.
        """
        solo = IsolatedRaftNode()
        solo.reign()
        solo.hear("n2", AppendEntriesResponse(2, False, 2))
        self.assertEqual(("n2",), solo.node.wiped_peers)
        solo.hear("n2", AppendEntriesResponse(2, True, 0, last_log_index=1))
        self.assertEqual(("n2",), solo.node.wiped_peers)
        solo.hear("n2", accepted(2, 2))
        self.assertEqual((), solo.node.wiped_peers)

    @pytest.mark.scenario("D15")
    def test_d15_leader_with_a_stalled_disk_steps_down(self) -> None:
        """A leader whose save hangs for an election timeout serves nobody, though it answers heartbeats."""
        solo = IsolatedRaftNode()
        solo.reign()
        solo.saves = False
        solo.propose()
        for _ in range(3):
            solo.tick(3)
            for peer in ("n2", "n3"):
                solo.hear(peer, accepted(2, 2))
        self.assertEqual(Role.LEADER, solo.node.role)
        solo.tick()
        self.assertEqual(Role.FOLLOWER, solo.node.role)
        self.assertEqual([], solo.tick(100), "nor does it campaign")
        solo.save()
        self.assertNotEqual([], solo.tick(30))

    @pytest.mark.scenario("D15")
    def test_d15_leader_with_a_stalled_disk_stays_where_it_cannot_be_replaced(self) -> None:
        """One of two other voters is down, so the other cannot be elected without this node's vote, which its disk must save."""
        solo = IsolatedRaftNode()
        solo.reign()
        solo.saves = False
        solo.propose()
        for _ in range(10):
            solo.tick(3)
            solo.hear("n2", accepted(2, 2))
        self.assertEqual(Role.LEADER, solo.node.role)
        solo.hear("n3", accepted(2, 2))
        solo.tick()
        self.assertEqual(Role.FOLLOWER, solo.node.role, "as soon as the others are a majority")

    @pytest.mark.scenario("D15")
    def test_d15_stalled_follower_costs_nothing(self) -> None:
        """Two disks of three are enough."""
        cluster = Cluster(voters("n1", "n2", "n3"))
        cluster.elect("n1")
        for _ in range(50):
            index = cluster.propose("n1").index
            cluster.pass_time(1, stalled=("n3",))
            self.assertEqual(index, cluster["n1"].commit_index)
        self.assertEqual(Role.LEADER, cluster["n1"].role)

    def test_commit_index_may_be_forgotten(self) -> None:
        """The commit index can be reinitialised to zero on restart (Section 3.8)."""
        cluster = Cluster(voters("n1", "n2", "n3"))
        cluster.elect("n1")
        cluster.write("n1")
        for name in cluster.servers:
            cluster.crash(name)
        for name in cluster.servers:
            cluster.restart(name)
            self.assertEqual(0, cluster[name].commit_index)
        cluster.pass_time(60)
        self.assertEqual({4}, {cluster[name].commit_index for name in cluster.servers})


class LogMatchingTests(TestCase):
    """Whole clusters."""

    @pytest.mark.scenario("L13", "L21")
    def test_l13_the_logs_of_figure_3_6_become_equal(self) -> None:
        """Logs that differ in every way of Figure 3.6 are brought together in a few messages, a term at a time."""
        figure = {
            "a": (1, 1, 1, 4, 4, 5, 5, 6, 6),
            "b": (1, 1, 1, 4),
            "c": (1, 1, 1, 4, 4, 5, 5, 6, 6, 6, 6),
            "d": (1, 1, 1, 4, 4, 5, 5, 6, 6, 6, 7, 7),
            "e": (1, 1, 1, 4, 4, 4, 4),
            "f": (1, 1, 1, 2, 2, 2, 3, 3, 3, 3, 3),
        }
        leader_log = (1, 1, 1, 4, 4, 5, 5, 6, 6, 6)
        for name, terms in figure.items():
            with self.subTest(name):
                leader = IsolatedRaftNode(log_of(*leader_log[1:]), HardState(7))
                follower = IsolatedRaftNode(log_of(*terms[1:]), HardState(7))
                wire = of_kind(leader.lead(), AppendEntries, "n2")
                refusals = 0
                while wire:
                    answers = follower.hear("n2", wire.pop(0))
                    for answer in of_kind(answers, AppendEntriesResponse):
                        refusals += not answer.success
                        wire += of_kind(leader.hear("n2", answer), AppendEntries, "n2")
                self.assertEqual(leader.terms, follower.terms)
                self.assertLessEqual(refusals, 3)

    @pytest.mark.scenario("L19", "L20", "L21")
    def test_l21_logs_become_equal(self) -> None:
        """Whoever was away has the same log and state as everybody, soon after it is back."""
        cluster = Cluster(voters("n1", "n2", "n3"))
        cluster.elect("n1")
        cluster.crash("n3")
        for _ in range(20):
            cluster.write("n1")
        last_index = cluster["n1"].last_index
        cluster.restart("n3")
        cluster.pass_time(10)
        self.assertEqual({last_index}, {cluster[name].last_index for name in cluster.servers}, "applying proposes nothing")
        self.assertEqual(1, len({cluster.servers[name].digest for name in cluster.servers}))

    def test_install_snapshot_is_no_answer_here(self) -> None:
        """A snapshot of a term gone by is refused like any other stale request."""
        solo = IsolatedRaftNode(hard_state=HardState(5))
        [(_, answer)] = solo.hear("n2", InstallSnapshot(3, Snapshot(9, 2, FIVE)))
        self.assertEqual((5, False), (answer.term, answer.success))


@pytest.mark.parametrize(("noted", "commit_index"), [(EntryId(1, 2), 2), (EntryId(2, 2), 0), (EntryId(1, 9), 0), (ORIGIN, 0)])
def test_a_noted_commit_counts_if_the_log_holds_it(noted: EntryId, commit_index: int) -> None:
    """Section 3.8: the commit index need not be persisted. Where it was, only the very same entry proves what is committed."""
    entries = log_of(1, 1)
    node = RaftNode("n1", Settings(), lambda low, high: low, HardState(1), None, ORIGIN, entries, noted)
    assert commit_index == node.commit_index
    ready = node.ready()
    assert entries[:commit_index] == (() if ready is None else ready.committed)


class CompactionTests(TestCase):
    """A node's own snapshots."""

    def test_log_begins_after_the_snapshot(self) -> None:
        """Once a server completes writing a snapshot, it may delete all log entries up through the last included index."""
        solo = IsolatedRaftNode(log_of(1, 1, 1))
        solo.hear("n2", heartbeat(1, EntryId(1, 4), commit=3))
        solo.act(lambda: solo.node.compacted(Snapshot(3, 1, THREE), 4))
        self.assertEqual((4, 3, 3), (solo.state.log.first_index, solo.node.status().snapshot_index, solo.state.log.base.index))
        self.assertEqual(1, solo.node.term_at(3), "the consistency check still needs the term of the last one")
        [(_, answer)] = solo.hear("n2", append(1, EntryId(1, 3), command(4, 1)))
        self.assertTrue(answer.success)

    def test_some_entries_are_kept(self) -> None:
        """A follower that is a little behind need not take a snapshot (Section 5.1.3)."""
        solo = IsolatedRaftNode(log_of(1, 1, 1, 1))
        solo.hear("n2", heartbeat(1, EntryId(1, 5), commit=5))
        first_index = solo.node.first_index_to_keep(2, 1 << 20, 4)
        self.assertEqual(3, first_index)
        solo.act(lambda: solo.node.compacted(Snapshot(4, 1, THREE), first_index))
        self.assertEqual((3, 4), (solo.state.log.first_index, solo.node.status().snapshot_index))

    @pytest.mark.scenario("S15")
    def test_s15_older_snapshot_is_ignored(self) -> None:
        """One that was begun before a newer one came from the leader is not used any more."""
        solo = IsolatedRaftNode(log_of(1))
        solo.hear("n2", heartbeat(1, EntryId(1, 2), commit=2))
        solo.hear("n3", InstallSnapshot(2, Snapshot(9, 2, THREE)))
        solo.act(lambda: solo.node.compacted(Snapshot(2, 1, THREE), 3))
        self.assertEqual((9, 10), (solo.node.status().snapshot_index, solo.state.log.first_index))

    def test_a_snapshot_of_unapplied_entries_is_a_defect(self) -> None:
        """A snapshot of what is not applied yet is a programmer's error."""
        solo = IsolatedRaftNode(log_of(1))
        with self.assertRaises(InvariantBroken):
            solo.act(lambda: solo.node.compacted(Snapshot(2, 1, THREE), 3))

    @pytest.mark.scenario("S2")
    def test_s2_what_is_not_on_disk_stays(self) -> None:
        """Committed by others and applied here, but still on its way to this disk: the log keeps it."""
        solo = IsolatedRaftNode(saves=False)
        solo.hear("n2", append(1, EntryId(1, 1), command(2, 1), command(3, 1), commit=3))
        self.assertEqual([1, 2, 3], [entry.index for entry in solo.committed])
        solo.act(lambda: solo.node.compacted(Snapshot(3, 1, THREE), 4))
        self.assertEqual((2, 3, 1), (solo.state.log.first_index, solo.node.last_index, solo.node.status().persisted_index))
        solo.save()
        self.assertEqual(3, solo.node.status().persisted_index)

    @pytest.mark.scenario("S3")
    def test_s3_restart_behind_the_own_snapshot(self) -> None:
        """The snapshot was durable, the entries it covers were not: the node goes on from the snapshot."""
        cluster = Cluster(THREE)
        cluster.elect("n1")
        cluster.propose("n1")
        cluster.pump(stalled=("n3",))
        cluster.pass_time(1, stalled=("n3",))
        self.assertGreater(cluster["n3"].commit_index, cluster["n3"].status().persisted_index)
        cluster.take_snapshot("n3")
        cluster.crash("n3")
        cluster.restart("n3")
        self.assertEqual((3, 3), (cluster["n3"].last_index, cluster["n3"].status().snapshot_index))
        cluster.write("n1")
        self.assertEqual(4, cluster["n3"].commit_index)

    @pytest.mark.scenario("S3")
    def test_s3_log_must_fit_the_snapshot(self) -> None:
        """Storage hands over a log that reaches its snapshot; anything else stops the node before it can do harm."""
        snapshot = Snapshot(5, 2, THREE)
        for base, entries in ((ORIGIN, log_of(1)), (EntryId(1, 4), (command(5, 1),)), (EntryId(2, 6), ())):
            with self.subTest(base=base), self.assertRaisesRegex(InvariantBroken, "does not fit"):
                IsolatedRaftNode(entries, HardState(2), snapshot, base)
        with self.assertRaisesRegex(InvariantBroken, "does not fit"):
            IsolatedRaftNode((), HardState(2), None, EntryId(1, 4))


class LostDiskTests(TestCase):
    """Whole clusters."""

    @pytest.mark.scenario("S9", "S16")
    def test_catches_up_by_snapshot_then_by_log(self) -> None:
        """Away while everybody compacted: one snapshot, and entries from there on."""
        cluster = Cluster(THREE)
        cluster.elect("n1")
        cluster.crash("n3")
        for _ in range(20):
            cluster.write("n1")
        cluster.take_snapshot("n1")
        cluster.write("n1")
        cluster.restart("n3")
        cluster.pass_time(10)
        self.assertEqual((22, 23), (cluster["n3"].status().snapshot_index, cluster["n3"].commit_index))
        self.assertEqual("replicate", cluster["n1"].status().followers["n3"].progress)

    @pytest.mark.scenario("D20")
    def test_d20_regressed_log_is_noticed(self) -> None:
        """A follower that comes back with less than it had acknowledged forgot more than entries: it is not counted again."""
        cluster = Cluster(THREE)
        leader = cluster.elect("n1")
        for _ in range(3):
            cluster.write("n1")
        acknowledged = leader.status().followers["n3"].match_index
        answer = AppendEntriesResponse(leader.current_term, False, acknowledged, last_log_index=acknowledged - 1)
        leader.step(Envelope("n3", "n1", answer))
        self.assertEqual(("n3",), leader.wiped_peers)
        cluster.write("n1")
        cluster.pass_time(10)
        self.assertEqual((), leader.wiped_peers)  # It was a late answer: the next one says better.

    @pytest.mark.scenario("D19")
    def test_d19_wiped_voter_is_refused(self) -> None:
        """A voter that lost its disk forgot votes and entries: it is neither fed nor heard, and never votes."""
        cluster = Cluster(THREE)
        leader = cluster.elect("n1")
        cluster.write("n1")
        cluster.crash("n3")
        cluster.wipe("n3")
        cluster.pass_time(8)
        self.assertEqual((0, "wiped"), (cluster["n3"].last_index, leader.status().followers["n3"].progress))
        cluster.write("n1")
        cluster.crash("n2")
        leader.read_index(1)
        cluster.settle("n1")
        cluster.pump()
        self.assertEqual([], cluster.servers["n1"].reads, "an ack of a node that forgot proves nothing")
        cluster.pass_time(10)
        self.assertEqual(Role.FOLLOWER, leader.role, "one of three is no quorum")
        cluster.restart("n2")
        cluster.pass_time(40)
        self.assertIn(cluster.leader(), ("n1", "n2"))

    @pytest.mark.scenario("D19")
    def test_d19_wiped_while_a_snapshot_is_on_its_way(self) -> None:
        """The follower's responses show that it has lost its disk, so the leader marks it as wiped at once."""
        solo = compacted_leader()
        solo.hear("n2", asks_for(2, 5))
        solo.hear("n2", asks_for(1, 5, last_log_index=0))
        self.assertEqual("wiped", solo.node.status().followers["n2"].progress)
        sent = [message for _ in range(9) for message in of_kind(solo.tick(), AppendEntries, "n2")]
        self.assertEqual({0}, {message.prev_log_index for message in sent})

    @pytest.mark.scenario("D19")
    def test_d19_wiped_voter_takes_nothing_in(self) -> None:
        """A voter's log is never empty, so a wiped node rejects snapshots and entries that would make it a voter again."""
        solo = IsolatedRaftNode(())
        for message in (InstallSnapshot(2, Snapshot(5, 1, THREE)), append(2, ORIGIN, *log_of(1))):
            self.assertIn("n1 is a voter, but its log is empty", str(solo.refuses("n2", message)))
            self.assertEqual(0, solo.node.last_index)
        joiner = voters("n2", "n3").with_learner("n1", "n1:1")
        solo.hear("n2", InstallSnapshot(2, Snapshot(5, 1, joiner)))
        self.assertEqual(5, solo.node.last_index)

    @pytest.mark.scenario("D19")
    def test_d19_wiped_learner_is_not_promoted(self) -> None:
        """It was caught up, but that was another disk."""
        solo = IsolatedRaftNode()
        solo.reign()
        solo.act(lambda: solo.node.add_learner("n4", "n4:1"))
        solo.hear("n4", accepted(2, 3))
        solo.hear("n4", AppendEntriesResponse(2, False, 3, conflict_index=1))
        for peer in ("n2", "n3"):
            solo.hear(peer, accepted(2, 3))
        solo.tick(5)
        self.assertEqual({"n4": "n4:1"}, solo.node.configuration.learners)

    @pytest.mark.scenario("D19", "M7")
    def test_d19_wiped_learner_is_fed_again(self) -> None:
        """A read replica whose disk was replaced gets everything anew. Late answers of its old disk do not count."""
        solo = IsolatedRaftNode()
        solo.reign()
        solo.act(lambda: solo.node.add_learner("n4", "n4:1"))
        solo.hear("n4", accepted(2, 3))
        solo.hear("n4", AppendEntriesResponse(2, False, 3, conflict_index=1))
        for late in (accepted(2, 3), InstallSnapshotResponse(2, 3)):
            solo.hear("n4", late)
            for peer in ("n2", "n3"):
                solo.hear(peer, accepted(2, 3))
            self.assertEqual({"n4": "n4:1"}, solo.node.configuration.learners)
            self.assertEqual(0, solo.node.status().followers["n4"].match_index)
        read_round = of_kind(solo.tick(5), AppendEntries, "n4")[0].read_round
        solo.hear("n4", AppendEntriesResponse(2, False, 3, conflict_index=1, read_round=read_round))
        solo.hear("n4", accepted(2, 3, read_round=read_round))
        self.assertEqual(3, solo.node.status().followers["n4"].match_index)

    @pytest.mark.scenario("D19")
    def test_d19_late_answer_of_a_joiner_does_no_lasting_harm(self) -> None:
        """A response from when the node's log was empty arrives after its promotion. The next response corrects the leader."""
        solo = IsolatedRaftNode()
        solo.reign()
        solo.hear("n2", AppendEntriesResponse(2, False, 1, conflict_index=1))
        self.assertEqual("wiped", solo.node.status().followers["n2"].progress)
        solo.hear("n2", accepted(2, 0, prev=0, last=2))
        self.assertEqual("replicate", solo.node.status().followers["n2"].progress)
        self.assertEqual([3], [entry.index for entry in of_kind(solo.propose(), AppendEntries, "n2")[0].entries])

    def test_disk_refuses_gaps(self) -> None:
        """The fake disk of these tests detects a gap in the log."""
        disk = Disk(entries=[command(1, 1)])
        solo = IsolatedRaftNode(log_of(1, 1))
        with self.assertRaises(InvariantBroken):
            solo.act(lambda: solo.node.propose(b"{}")) if solo.node.role is Role.LEADER else disk.compact(1)
