"""The leader: replication and commits (Sections 3.5, 3.6.2), snapshots that it sends (5.1), and leadership transfer (3.10)."""

from unittest import TestCase

import pytest
from msgspec.structs import replace

from hraft.errors import ChangeRefused, NotLeader, ProposalDropped
from hraft.raft.types import (
    AppendEntries,
    AppendEntriesResponse,
    EntryId,
    EntryKind,
    HardState,
    InstallSnapshot,
    InstallSnapshotResponse,
    RequestVote,
    Role,
    Settings,
    Snapshot,
    TimeoutNow,
)
from hraft.study.cluster import voters
from tests.raft.raft_cluster import Cluster
from tests.support.isolated_raft_node import (
    THREE,
    IsolatedRaftNode,
    accepted,
    append,
    asks_for,
    command,
    compacted_leader,
    configuration_entry,
    heartbeat,
    log_of,
    of_kind,
)

FIVE = voters("n1", "n2", "n3", "n4", "n5")


def refusal(term: int, prev: int, conflict: int, conflict_term: int = 0, last: int = 1) -> AppendEntriesResponse:
    return AppendEntriesResponse(term, False, prev, conflict_index=conflict, conflict_term=conflict_term, last_log_index=last)


class ReplicationTests(TestCase):
    """Section 3.5, from the leader's side."""

    def test_appends_and_replicates(self) -> None:
        """The leader appends the command to its log as a new entry, then issues AppendEntries to each of the other servers."""
        solo = IsolatedRaftNode()
        solo.reign()
        sent = solo.propose(b'{"a":1}')
        expected = AppendEntries(2, 2, 2, (command(3, 2, b'{"a":1}'),), 2)
        self.assertEqual([("n2", expected), ("n3", expected)], sent)

    def test_commits_with_a_majority(self) -> None:
        """A log entry is committed once the leader that created it has replicated it on a majority of the servers."""
        solo = IsolatedRaftNode(log_of(configuration=FIVE))
        solo.reign()
        solo.propose()
        solo.hear("n2", accepted(2, 3))
        self.assertEqual(2, solo.node.commit_index)
        solo.hear("n2", accepted(2, 3))
        self.assertEqual(2, solo.node.commit_index, "the same follower twice")
        solo.hear("n3", accepted(2, 3))
        self.assertEqual(3, solo.node.commit_index)

    def test_commit_index_travels(self) -> None:
        """The leader includes the highest index it knows to be committed in future AppendEntries."""
        solo = IsolatedRaftNode()
        solo.reign()
        self.assertEqual({2}, {message.leader_commit for message in of_kind(solo.tick(), AppendEntries)})
        self.assertEqual([], solo.tick(), "once each is enough")
        self.assertEqual({2}, {message.leader_commit for message in of_kind(solo.propose(), AppendEntries)})

    @pytest.mark.scenario("L3")
    def test_l3_begins_with_a_no_op(self) -> None:
        """A new leader appends a no-op, so that it can commit what others left without any client (Section 6.4)."""
        solo = IsolatedRaftNode(log_of(1, 1))
        sent = solo.lead()
        entries = of_kind(sent, AppendEntries)[0].entries
        self.assertEqual([(4, 2, EntryKind.NOOP)], [(entry.index, entry.term, entry.kind) for entry in entries])
        solo.all_accept()
        self.assertEqual([1, 2, 3, 4], [entry.index for entry in solo.committed])

    @pytest.mark.scenario("L1")
    def test_l1_commits_only_own_term_by_counting(self) -> None:
        """An entry of an earlier term is not committed by counting replicas (Section 3.6.2, Figure 3.7)."""
        solo = IsolatedRaftNode(log_of(1, 1, configuration=FIVE))
        solo.lead()
        for peer in ("n2", "n3", "n4", "n5"):
            solo.hear(peer, accepted(2, 3))
        self.assertEqual(0, solo.node.commit_index)

    @pytest.mark.scenario("L2")
    def test_l2_earlier_entries_come_along(self) -> None:
        """Once an entry from the current term is committed, all prior entries are committed indirectly (Section 3.6.2)."""
        solo = IsolatedRaftNode(log_of(1, 1, 2, 3))
        solo.lead()
        solo.hear("n2", accepted(4, 6))
        self.assertEqual([1, 2, 3, 4, 5, 6], [entry.index for entry in solo.committed])

    def test_consistency_check_fails(self) -> None:
        """After a rejection, the leader decrements nextIndex and retries."""
        solo = IsolatedRaftNode(log_of(1, 1, 1))
        solo.lead()
        [(to, message)] = solo.hear("n2", refusal(2, 4, 3, last=2))
        self.assertEqual(
            ("n2", 2, 1, [3, 4, 5]), (to, message.prev_log_index, message.prev_log_term, [e.index for e in message.entries])
        )

    @pytest.mark.scenario("L13")
    def test_l13_whole_terms_are_skipped(self) -> None:
        """With the conflicting term and its first index, one message per term is enough (Section 3.5)."""
        for expected, refused, leaders_log in (
            (5, refusal(9, 9, 6, 7, last=9), (1, 1, 1, 5, 5, 5, 8, 8)),  # No term 7 here: before its first entry there.
            (4, refusal(9, 9, 3, 1, last=9), (1, 1, 1, 5, 5, 5, 8, 8)),  # Term 1 here, too: our last one of it.
            (2, refusal(9, 9, 3, 0, last=2), (1, 1, 1, 5, 5, 5, 8, 8)),  # Too short.
        ):
            with self.subTest(refused=refused):
                solo = IsolatedRaftNode(log_of(*leaders_log))
                solo.lead()
                [(_, message)] = solo.hear("n2", refused)
                self.assertEqual(expected, message.prev_log_index)

    @pytest.mark.scenario("L14")
    def test_l14_stale_refusal_is_ignored(self) -> None:
        """A refusal that was overtaken rewinds nobody, neither while probing nor while streaming."""
        solo = IsolatedRaftNode(log_of(1, 1, 1, 1))
        solo.lead()
        solo.hear("n2", refusal(2, 5, 3, last=2))
        self.assertEqual([], solo.hear("n2", refusal(2, 5, 3, last=2)), "the probe is at 2 now")
        solo.hear("n2", accepted(2, 6, prev=2))
        self.assertEqual([], solo.hear("n2", refusal(2, 2, 2, last=1)))
        self.assertEqual((6, 7), (self.follower(solo).match_index, self.follower(solo).next_index))
        self.assertEqual("replicate", self.follower(solo).progress)

    @pytest.mark.scenario("L8")
    def test_l8_match_index_never_falls(self) -> None:
        """Answers that come late or twice take nothing back."""
        solo = IsolatedRaftNode(log_of(1, 1))
        solo.lead()
        for index in (4, 2, 3, 0, 4, 1):
            solo.hear("n2", accepted(2, index))
            self.assertEqual((4, 5), (self.follower(solo).match_index, self.follower(solo).next_index))

    def test_lost_last_message_is_sent_again(self) -> None:
        """If followers crash or messages are lost, the leader retries AppendEntries indefinitely: a heartbeat shows the gap."""
        solo = IsolatedRaftNode()
        solo.reign()
        solo.propose()
        beat = of_kind(solo.tick(3), AppendEntries, "n2")[-1]
        self.assertEqual((3, ()), (beat.prev_log_index, beat.entries))
        [again] = of_kind(solo.hear("n2", refusal(2, 3, 3, last=2)), AppendEntries)
        self.assertEqual([3], [entry.index for entry in again.entries])

    def test_lost_answer_shows_in_the_next_heartbeat(self) -> None:
        """A heartbeat is answered for all that is on the follower's disk."""
        follower = IsolatedRaftNode(log_of(1, 1))
        [(_, answer)] = follower.hear("n2", heartbeat(2, EntryId(1, 3)))
        self.assertEqual((True, 3), (answer.success, answer.match_index))

    @pytest.mark.scenario("L17")
    def test_l17_window_is_bounded(self) -> None:
        """A follower that does not answer is sent no more than its window holds, then heartbeats."""
        solo = IsolatedRaftNode(settings=Settings(10, 3, inflight_messages_count=3))
        solo.reign()
        sent = [message for _ in range(10) for message in of_kind(solo.propose(), AppendEntries, "n2")]
        self.assertEqual([3, 4, 5], [message.entries[0].index for message in sent])
        self.assertEqual([()], [message.entries for message in of_kind(solo.tick(3), AppendEntries, "n2")])
        [more] = of_kind(solo.hear("n2", accepted(2, 3)), AppendEntries)
        self.assertEqual([6, 7, 8, 9, 10, 11, 12], [entry.index for entry in more.entries], "what gathered goes in one message")

    @pytest.mark.scenario("L17")
    def test_l17_window_counts_bytes(self) -> None:
        """Large entries fill the window sooner."""
        solo = IsolatedRaftNode(settings=Settings(10, 3, inflight_bytes=1000))
        solo.reign()
        sent = [message for _ in range(5) for message in of_kind(solo.propose(b"x" * 900), AppendEntries, "n2")]
        self.assertEqual([3, 4], [message.entries[0].index for message in sent])

    @pytest.mark.scenario("L17")
    def test_l17_dead_follower_is_probed(self) -> None:
        """One message per heartbeat, whatever gathers here."""
        solo = IsolatedRaftNode(settings=Settings(10, 3, append_entries_count=5))
        solo.lead()
        solo.hear("n3", accepted(2, 2))
        sent = []
        for _ in range(20):
            solo.propose()
            sent += of_kind(solo.tick(), AppendEntries, "n2")
            solo.hear("n3", accepted(2, solo.node.last_index))
        self.assertEqual(6, len(sent))
        self.assertEqual({1}, {message.prev_log_index for message in sent})
        self.assertEqual({1, 4, 5}, {len(message.entries) for message in sent} | {1, 4})

    @pytest.mark.scenario("L15")
    def test_l15_large_tails_are_split(self) -> None:
        """Limits on one message split, and skip nothing."""
        solo = IsolatedRaftNode(log_of(*[1] * 20), settings=Settings(10, 3, append_entries_count=4))
        solo.lead()
        sent = of_kind(solo.hear("n2", refusal(2, 21, 2)), AppendEntries)
        sent += of_kind(solo.hear("n2", accepted(2, 5, prev=1)), AppendEntries)
        indexes = [entry.index for message in sent for entry in message.entries]
        self.assertEqual(list(range(2, 23)), indexes)
        for message in sent:
            self.assertLessEqual(len(message.entries), 4)
            self.assertEqual(message.prev_log_index + 1, message.entries[0].index)

    @pytest.mark.scenario("L18")
    def test_l18_uncommitted_tail_is_bounded(self) -> None:
        """A leader without a quorum takes in so much and no more; what it refuses is certainly not done."""
        solo = IsolatedRaftNode(settings=Settings(10, 3, uncommitted_entries_count=4))
        solo.lead()
        for _ in range(2):
            solo.propose()
        with self.assertRaisesRegex(ProposalDropped, "4 entries"):
            solo.propose()
        self.assertEqual(4, solo.node.last_index)
        solo.all_accept()
        solo.propose()

    @pytest.mark.scenario("L18")
    def test_l18_uncommitted_bytes_are_bounded(self) -> None:
        """Bytes count, too, also those that an earlier leader left; what is committed is taken off again."""
        entries = (*log_of(), command(2, 1, b"x" * 1000))
        solo = IsolatedRaftNode(entries, settings=Settings(10, 3, uncommitted_bytes=1500))
        solo.lead()
        solo.propose(b"x" * 300)
        with self.assertRaisesRegex(ProposalDropped, "waiting to be committed"):
            solo.propose()
        solo.all_accept()
        for _ in range(3):
            solo.propose(b"x" * 1400)
            solo.all_accept()

    def test_only_leaders_take_commands(self) -> None:
        """Others say who leads (Section 6.2)."""
        solo = IsolatedRaftNode()
        with self.assertRaises(NotLeader) as caught:
            solo.propose()
        self.assertIsNone(caught.exception.leader_id)
        solo.hear("n3", heartbeat(1))
        with self.assertRaises(NotLeader) as caught:
            solo.propose()
        self.assertEqual("n3", caught.exception.leader_id)

    @pytest.mark.scenario("L16")
    def test_l16_impossible_answers_are_dropped(self) -> None:
        """What no correct follower says moves nothing, and nothing is raised."""
        solo = IsolatedRaftNode()
        solo.reign()
        for answer in (accepted(2, 99), accepted(2, 2, prev=99), accepted(2, 2, read_round=7)):
            self.assertIsNotNone(solo.refuses("n2", answer))
        for answer in (accepted(2, -5), refusal(2, -1, -1, -1), refusal(2, 0, 0)):
            self.assertIsNone(solo.refuses("n2", answer))
        self.assertEqual(2, self.follower(solo).match_index)
        self.assertEqual([], solo.hear("stranger", accepted(2, 2)), "nobody we know")

    def test_answers_to_an_earlier_reign_are_ignored(self) -> None:
        """A follower's answer to somebody who is no leader any more moves nothing."""
        solo = IsolatedRaftNode()
        self.assertEqual([], solo.hear("n2", accepted(1, 1)))

    def follower(self, solo: IsolatedRaftNode, peer: str = "n2"):
        return solo.node.status().followers[peer]


class SnapshotTests(TestCase):
    """Who is sent a snapshot, and what happens to it on the way."""

    @pytest.mark.scenario("S6")
    def test_s6_sent_when_the_next_entry_is_gone(self) -> None:
        """The leader sends its snapshot when it has already discarded the next log entry that it needs to send."""
        for needed, is_snapshot in ((7, False), (6, False), (5, True), (2, True)):
            with self.subTest(needed=needed):
                solo = compacted_leader()
                solo.propose()
                solo.all_accept()
                solo.hear("n2", accepted(2, 0, prev=0, last=5))
                solo = compacted_leader()
                solo.hear("n2", asks_for(needed, 5) if needed < 6 else accepted(2, needed - 1, last=needed - 1))
                self.assertEqual("snapshot" if is_snapshot else "replicate", solo.node.status().followers["n2"].progress)

    def test_the_request_to_send_a_snapshot_names_it(self) -> None:
        """The leader requests the transfer only once, and sends the follower no entries meanwhile."""
        solo = compacted_leader()
        self.assertEqual([("n2", InstallSnapshot(2, Snapshot(5, 1, THREE)))], solo.hear("n2", asks_for(2, 5)))
        self.assertEqual([], of_kind(solo.propose(), AppendEntries, "n2"))
        self.assertEqual([], of_kind(solo.tick(9), InstallSnapshot))

    def test_feeding_goes_on_when_it_is_installed(self) -> None:
        """From the snapshot's end on."""
        solo = compacted_leader()
        solo.hear("n2", asks_for(2, 5))
        [message] = of_kind(solo.hear("n2", InstallSnapshotResponse(2, 5)), AppendEntries)
        self.assertEqual((5, [6]), (message.prev_log_index, [entry.index for entry in message.entries]))

    def test_lost_answer_shows_in_a_heartbeat(self) -> None:
        """During a transfer, heartbeats carry the snapshot's last index.

        A follower that has installed the snapshot accepts them. A rejection changes nothing.
        """
        solo = compacted_leader()
        solo.hear("n2", asks_for(2, 5))
        [beat] = of_kind(solo.tick(3), AppendEntries, "n2")
        self.assertEqual((5, 1, ()), (beat.prev_log_index, beat.prev_log_term, beat.entries))
        self.assertEqual([], solo.hear("n2", asks_for(2, 5)))
        self.assertEqual("snapshot", solo.node.status().followers["n2"].progress)
        [message] = of_kind(solo.hear("n2", accepted(2, 5)), AppendEntries)
        self.assertEqual([6], [entry.index for entry in message.entries])

    @pytest.mark.scenario("S8", "S9")
    def test_s9_failed_transfer_is_tried_again(self) -> None:
        """After the next heartbeat, not at once: whatever failed will fail again in the same instant."""
        solo = compacted_leader()
        solo.hear("n2", asks_for(2, 5))
        self.assertEqual([], solo.act(lambda: solo.node.snapshot_failed("n2")))
        self.assertEqual(1, len(of_kind(solo.tick(3), InstallSnapshot)))
        solo.act(lambda: solo.node.snapshot_failed("stranger"))
        IsolatedRaftNode().node.snapshot_failed("n2")

    @pytest.mark.scenario("S8", "S9")
    def test_s9_silent_transfer_is_wished_for_again(self) -> None:
        """The leader retries the transfer, because a follower that crashes before installing the file reports no failure."""
        solo = compacted_leader()
        solo.hear("n2", asks_for(2, 5))
        wishes = []
        for _ in range(10):
            solo.hear("n3", accepted(2, 6))
            solo.hear("n2", asks_for(2, 5))
            wishes += of_kind(solo.tick(3), InstallSnapshot)
        self.assertEqual(2, len(wishes))

    def test_silent_follower_gets_heartbeats_only(self) -> None:
        """A snapshot is expensive, so the leader sends none to an unresponsive follower until that follower responds again."""
        solo = compacted_leader()
        solo.hear("n2", asks_for(2, 5))
        sent = []
        for _ in range(40):
            solo.hear("n3", accepted(2, 6))
            sent += solo.tick()
        wishes = len(of_kind(sent, InstallSnapshot, "n2"))
        self.assertLessEqual(wishes, 1)
        self.assertEqual({0, 5}, {message.prev_log_index for message in of_kind(sent, AppendEntries, "n2")})
        sent = solo.hear("n2", asks_for(2, 5)) + solo.tick(3)
        self.assertEqual(1, len(of_kind(sent, InstallSnapshot, "n2")))

    @pytest.mark.scenario("S17")
    def test_s17_what_a_follower_needs_after_its_snapshot(self) -> None:
        """The log from the snapshot that is being sent on, then what has not been sent yet; but not without limit."""
        solo = compacted_leader(Settings(10, 3, append_entries_count=1, inflight_messages_count=1))
        solo.hear("n3", asks_for(1, 5))
        for _ in range(2):
            solo.propose()
        for index in (6, 7, 8):
            solo.hear("n2", accepted(2, index))
        self.assertEqual(("snapshot", 8), (solo.node.status().followers["n3"].progress, solo.node.commit_index))
        self.assertEqual(6, solo.node.first_index_needed(8, 10, 1000), "after the snapshot that is being sent")
        self.assertEqual(9, solo.node.first_index_needed(8, 2, 1000), "too many entries")
        self.assertEqual(9, solo.node.first_index_needed(8, 10, 100), "too many bytes")
        solo.act(lambda: solo.node.snapshot_progressed("n3", 3))
        self.assertEqual(9, solo.node.first_index_needed(8, 10, 1000), "entry 4 is compacted already")
        solo.act(lambda: solo.node.snapshot_progressed("n3", 6))
        self.assertEqual(7, solo.node.first_index_needed(8, 10, 1000), "the service sends a newer one")
        solo.hear("n3", InstallSnapshotResponse(2, 6))
        self.assertEqual(7, solo.node.first_index_needed(8, 10, 1000), "7 is not acknowledged, 8 is not sent")
        solo.hear("n3", accepted(2, 7))
        self.assertEqual(9, solo.node.first_index_needed(8, 10, 1000), "everything is sent")

    @pytest.mark.scenario("S17")
    def test_s17_a_transfer_that_goes_on_is_not_asked_for_again(self) -> None:
        """Or the leader would take the follower to need the log from the newer snapshot on, which is not the one being sent."""
        solo = compacted_leader()
        solo.hear("n3", asks_for(1, 5))
        asked = []
        for is_under_way in (True, False):
            sent = []
            for _ in range(15):
                sent += solo.tick()
                sent += solo.hear("n2", accepted(2, 6))
                sent += solo.hear("n3", asks_for(1, 5))
                if is_under_way:
                    solo.act(lambda: solo.node.snapshot_progressed("n3", 5))
            asked.append(len(of_kind(sent, InstallSnapshot, "n3")))
        self.assertEqual([0, 1], asked)

    @pytest.mark.scenario("S16")
    def test_s16_a_follower_that_has_caught_up_gets_no_snapshot(self) -> None:
        """A follower that reached the log some other way is fed from there, and not by a snapshot it has no use for."""
        snapshot = Snapshot(5, 1, THREE)
        entries = tuple(command(index, 1) for index in range(4, 8))
        solo = IsolatedRaftNode(entries, HardState(1), snapshot, EntryId(1, 3))
        solo.lead()
        [wish] = of_kind(solo.hear("n2", asks_for(2, 7)), InstallSnapshot)
        self.assertEqual(5, wish.snapshot.index)
        [message] = of_kind(solo.hear("n2", accepted(2, 4)), AppendEntries)
        self.assertEqual((4, [5, 6, 7, 8]), (message.prev_log_index, [entry.index for entry in message.entries]))

    @pytest.mark.scenario("L17")
    def test_full_window_and_compacted_meanwhile(self) -> None:
        """All that was in the window is lost, and compacted away since: a snapshot is what helps, however full the window."""
        solo = IsolatedRaftNode(settings=Settings(10, 3, inflight_messages_count=2))
        solo.reign()
        for _ in range(6):
            solo.propose()
            solo.hear("n3", accepted(2, solo.node.last_index))
        self.assertEqual((5, 2), (solo.node.status().followers["n2"].next_index, solo.node.status().followers["n2"].match_index))
        sent = solo.act(lambda: solo.node.compacted(Snapshot(8, 2, THREE), 9))
        self.assertEqual(1, len(of_kind(sent, InstallSnapshot, "n2")))


class TransferTests(TestCase):
    """Section 3.10."""

    @pytest.mark.scenario("T1")
    def test_t1_target_is_brought_up_to_date_first(self) -> None:
        """The prior leader stops accepting, updates the target's log to match its own, then sends TimeoutNow."""
        solo = IsolatedRaftNode()
        solo.reign()
        solo.propose()
        self.assertEqual([], of_kind(solo.act(lambda: solo.node.transfer("n2")), TimeoutNow))
        self.assertEqual(
            [("n2", TimeoutNow(2))], [sent for sent in solo.hear("n2", accepted(2, 3)) if isinstance(sent[1], TimeoutNow)]
        )

    @pytest.mark.scenario("T1")
    def test_t1_caught_up_target_gets_timeout_now_at_once(self) -> None:
        """Nothing to wait for; and told again now and then, since the message may be lost."""
        solo = IsolatedRaftNode()
        solo.reign()
        self.assertEqual([TimeoutNow(2)], of_kind(solo.act(lambda: solo.node.transfer("n2")), TimeoutNow))
        self.assertEqual([TimeoutNow(2)] * 3, of_kind(solo.tick(9), TimeoutNow))

    @pytest.mark.scenario("T1")
    def test_t1_given_up_after_an_election_timeout(self) -> None:
        """If the transfer does not complete after about an election timeout, the leader aborts and resumes accepting requests."""
        solo = IsolatedRaftNode()
        solo.reign()
        solo.propose()
        solo.act(lambda: solo.node.transfer("n2"))
        for _ in range(3):
            solo.tick(3)
            solo.hear("n3", accepted(2, 3))
            with self.assertRaises(ProposalDropped):
                solo.propose()
        solo.tick()
        solo.propose()
        self.assertEqual([], of_kind(solo.hear("n2", accepted(2, 3)), TimeoutNow))

    @pytest.mark.scenario("T7")
    def test_t7_only_a_voter_that_can_serve_takes_over(self) -> None:
        """Of several voters with the whole log, one may be down, and another may still have to load a snapshot."""
        solo = IsolatedRaftNode(log_of(configuration=voters("n1", "n2", "n3", "n4")))
        solo.reign()
        for _ in range(10):
            solo.tick()
            solo.hear("n3", replace(accepted(2, 2), is_behind=True))
            solo.hear("n4", accepted(2, 2))
        sent = solo.act(lambda: solo.node.transfer(None))
        self.assertEqual(["n4"], [peer for peer, message in sent if isinstance(message, TimeoutNow)])

    @pytest.mark.scenario("T7")
    def test_t7_refused_while_the_target_is_behind(self) -> None:
        """Clients would wait until it has loaded its snapshot. Refused for now, and without a pause for writes."""
        solo = IsolatedRaftNode()
        solo.reign()
        for peer in ("n2", "n3"):
            solo.hear(peer, replace(accepted(2, 2), is_behind=True))
        for target in ("n2", None):
            with self.assertRaises(ChangeRefused) as refused:
                solo.act(lambda target=target: solo.node.transfer(target))
            self.assertTrue(refused.exception.temporary)
        solo.propose()
        solo.hear("n2", accepted(2, 3))
        self.assertEqual([TimeoutNow(2)], of_kind(solo.act(lambda: solo.node.transfer("n2")), TimeoutNow))

    @pytest.mark.scenario("T7")
    def test_t7_a_received_snapshot_has_to_be_loaded_first(self) -> None:
        """Its receipt says nothing of the state machine, so the leader waits for the answer to a heartbeat."""
        solo = IsolatedRaftNode()
        solo.reign()
        solo.hear("n2", InstallSnapshotResponse(2, 2))
        with self.assertRaises(ChangeRefused):
            solo.act(lambda: solo.node.transfer("n2"))

    @pytest.mark.scenario("T1", "D19")
    def test_d19_wiped_target_gets_no_timeout_now(self) -> None:
        """The target has lost its acknowledged entries with its disk. The leader has noticed that it would not campaign."""
        solo = IsolatedRaftNode()
        solo.reign()
        solo.hear("n2", AppendEntriesResponse(2, False, 2))
        self.assertEqual([], of_kind(solo.act(lambda: solo.node.transfer("n2")), TimeoutNow))
        self.assertEqual([], of_kind(solo.tick(9), TimeoutNow))

    @pytest.mark.scenario("T2")
    def test_t2_nothing_is_taken_in_meanwhile(self) -> None:
        """Commands and changes are refused while leadership is being handed over; reads are not."""
        solo = IsolatedRaftNode()
        solo.reign()
        solo.act(lambda: solo.node.transfer("n2"))
        with self.assertRaisesRegex(ProposalDropped, "being transferred to n2"):
            solo.propose()
        with self.assertRaisesRegex(ChangeRefused, "being transferred to n2"):
            solo.act(lambda: solo.node.add_learner("n4", "n4:1"))
        with self.assertRaisesRegex(ChangeRefused, "being transferred to n2 already"):
            solo.act(lambda: solo.node.transfer("n3"))
        solo.act(lambda: solo.node.read_index(1))

    @pytest.mark.scenario("T3")
    def test_t3_impossible_targets_are_refused(self) -> None:
        """Itself, strangers, learners, removed members: an error at once."""
        solo = IsolatedRaftNode()
        solo.reign()
        solo.act(lambda: solo.node.add_learner("n4", "n4:1"))
        solo.all_accept()
        solo.act(lambda: solo.node.remove("n3"))
        for target, reason in (("n1", "is the leader"), ("n3", "not a voter"), ("n4", "not a voter"), ("nobody", "not a voter")):
            with self.assertRaisesRegex(ChangeRefused, reason):
                solo.act(lambda target=target: solo.node.transfer(target))

    def test_a_learner_is_never_the_best_target(self) -> None:
        """Even where it is ahead of all voters."""
        solo = IsolatedRaftNode()
        solo.reign()
        solo.act(lambda: solo.node.add_learner("n4", "n4:1", is_replica=True))
        solo.hear("n4", accepted(2, 3))
        solo.act(lambda: solo.node.transfer(None))
        self.assertIn(solo.state.leadership.transfer.target, ("n2", "n3"))

    def test_best_target_is_chosen(self) -> None:
        """Without a named target, the leader chooses the responsive voter with the longest log."""
        solo = IsolatedRaftNode()
        solo.reign()
        solo.propose()
        solo.hear("n3", accepted(2, 3))
        sent = solo.act(lambda: solo.node.transfer(None))
        self.assertIn(("n3", TimeoutNow(2)), sent)
        lonely = IsolatedRaftNode(log_of(configuration=voters("n1")))
        lonely.tick()
        with self.assertRaisesRegex(ChangeRefused, "no other voter responds"):
            lonely.act(lambda: lonely.node.transfer(None))

    @pytest.mark.scenario("T6")
    def test_t6_only_a_leader_transfers_its_leadership(self) -> None:
        """Whoever does not lead says so at once, also in the middle of an election."""
        solo = IsolatedRaftNode()
        for prepare in (lambda: None, solo.time_out, solo.stand):
            prepare()
            with self.assertRaises(NotLeader):
                solo.act(lambda: solo.node.transfer("n2"))

    def test_target_campaigns_at_once(self) -> None:
        """TimeoutNow has the effect of the election timer firing: without a pre-vote, with the flag that overrides stickiness."""
        solo = IsolatedRaftNode()
        solo.hear("n2", heartbeat(1, EntryId(1, 1)))
        sent = solo.hear("n2", TimeoutNow(1))
        self.assertEqual([("n2", RequestVote(2, 1, 1, True)), ("n3", RequestVote(2, 1, 1, True))], sent)
        self.assertEqual(Role.CANDIDATE, solo.node.role)
        self.assertEqual([RequestVote(2, 1, 1, True)] * 2, of_kind(solo.tick(3), RequestVote), "asked again, with the flag")

    @pytest.mark.scenario("T4")
    def test_t4_not_with_a_dirty_disk(self) -> None:
        """What is not on disk could be lost: the target waits until it is asked again."""
        solo = IsolatedRaftNode(saves=False)
        solo.hear("n2", append(1, EntryId(1, 1), command(2, 1)))
        self.assertEqual([], solo.hear("n2", TimeoutNow(1)))
        self.assertEqual(Role.FOLLOWER, solo.node.role)
        solo.save()
        solo.hear("n2", TimeoutNow(1))
        self.assertEqual(Role.CANDIDATE, solo.node.role)

    def test_only_the_leader_hands_over(self) -> None:
        """Nobody else can make a follower campaign."""
        solo = IsolatedRaftNode()
        solo.hear("n2", heartbeat(1, EntryId(1, 1)))
        self.assertIn("n3 does not lead term 1", str(solo.refuses("n3", TimeoutNow(1))))
        self.assertEqual(Role.FOLLOWER, solo.node.role)

    def test_removed_nodes_do_not_take_over(self) -> None:
        """A server that is no voter has nothing to take over."""
        solo = IsolatedRaftNode(
            (*log_of(configuration=voters("n2")), configuration_entry(2, 1, voters("n2").with_learner("n1", "n1:1")))
        )
        solo.hear("n2", heartbeat(1, EntryId(1, 2)))
        solo.hear("n2", TimeoutNow(1))
        self.assertEqual(Role.FOLLOWER, solo.node.role)

    @pytest.mark.scenario("T1")
    def test_transfer_in_a_cluster(self) -> None:
        """The target leads within a few messages, though everybody still heard the old leader."""
        cluster = Cluster(THREE)
        cluster.elect("n1")
        cluster.write("n1")
        cluster.act("n1", lambda: cluster["n1"].transfer("n3"))
        cluster.pump()
        self.assertEqual(("n3", 3), (cluster.leader(), cluster["n3"].current_term))
        cluster.pass_time(1)
        self.assertEqual({"n3"}, {cluster[name].leader_id for name in cluster.servers})
