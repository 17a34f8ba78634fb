"""The follower: AppendEntries (Section 3.5) and received snapshots (5.1)."""

from unittest import TestCase

import pytest

from hraft.raft.types import (
    ORIGIN,
    EntryId,
    HardState,
    Install,
    InstallSnapshot,
    InstallSnapshotResponse,
    RequestVote,
    Role,
    Snapshot,
    TimeoutNow,
)
from hraft.study.cluster import voters
from tests.support.isolated_raft_node import IsolatedRaftNode, append, command, configuration_entry, heartbeat, log_of


class AppendEntriesTests(TestCase):
    """Section 3.5, from the follower's side."""

    def test_a_running_save_does_not_vouch_for_the_entry_that_replaces_its_last_one(self) -> None:
        solo = IsolatedRaftNode(hard_state=HardState(3), saves=False)
        solo.hear("n2", append(3, EntryId(1, 1), command(2, 2)))
        solo.hear("n3", append(4, EntryId(1, 1), command(2, 4)))
        solo.save()
        self.assertEqual(1, solo.node.status().persisted_index)

    def test_consistency_check(self) -> None:
        """If the follower does not find an entry with prevLogIndex and prevLogTerm, then it refuses the new entries."""
        for prev in (EntryId(1, 5), EntryId(2, 3), EntryId(3, 4)):
            with self.subTest(prev=prev):
                solo = IsolatedRaftNode(log_of(1, 1, 2))
                [(_, answer)] = solo.hear("n2", append(3, prev, command(prev.index + 1, 3)))
                self.assertEqual((False, 3, [1, 1, 1, 2]), (answer.success, answer.term, solo.terms))

    @pytest.mark.scenario("L13", "L14")
    def test_l13_refusal_says_where_to_go_on(self) -> None:
        """The first index of the conflicting term; past the end where the log is too short; and always where it ends."""
        for prev, conflict_index, conflict_term in ((EntryId(9, 9), 7, 0), (EntryId(3, 6), 4, 2), (EntryId(9, 3), 1, 1)):
            with self.subTest(prev=prev):
                [(_, answer)] = IsolatedRaftNode(log_of(1, 1, 2, 2, 2)).hear("n2", heartbeat(9, prev))
                self.assertEqual((False, prev.index), (answer.success, answer.prev_log_index))
                self.assertEqual(
                    (conflict_index, conflict_term, 6), (answer.conflict_index, answer.conflict_term, answer.last_log_index)
                )

    @pytest.mark.scenario("L10")
    def test_l10_conflicts_are_replaced(self) -> None:
        """If an existing entry conflicts with a new one, the follower deletes it and all that follow it."""
        solo = IsolatedRaftNode(log_of(1, 1, 2, 2, 2))
        [(_, answer)] = solo.hear("n2", append(3, EntryId(1, 3), command(4, 3)))
        self.assertEqual(([1, 1, 1, 3], 4), (solo.terms, answer.match_index))
        self.assertEqual((4, [4]), (solo.done[-1].truncate_from, [entry.index for entry in solo.done[-1].entries]))

    @pytest.mark.scenario("L9")
    def test_l9_late_message_takes_nothing_away(self) -> None:
        """Entries that are there already are skipped; what follows them stays."""
        solo = IsolatedRaftNode(log_of(1, 1, 1, 1))
        [(_, answer)] = solo.hear("n2", append(1, EntryId(1, 1), command(2, 1), command(3, 1)))
        self.assertEqual(([1] * 5, 3, 5), (solo.terms, answer.match_index, answer.last_log_index))

    @pytest.mark.scenario("L10")
    def test_l10_committed_entries_stay(self) -> None:
        """No correct leader replaces what is committed: whoever tries is not believed, and the node lives on."""
        solo = IsolatedRaftNode()
        solo.hear("n2", append(1, EntryId(1, 1), command(2, 1), command(3, 1), commit=2))
        reason = solo.refuses("n3", append(2, EntryId(1, 1), command(2, 2)))
        self.assertIn("entry 2 would replace a committed one", str(reason))
        self.assertEqual([1, 1, 1], solo.terms)
        solo.hear("n3", append(2, EntryId(1, 2), command(3, 2)))
        self.assertEqual([1, 1, 2], solo.terms)

    @pytest.mark.scenario("D25")
    def test_a_log_that_the_leader_contradicts_stays_as_it_is(self) -> None:
        """Entries 1 to 4 are in the snapshot, 5 and 6 are committed, and 7 is not."""
        members = voters("n1", "n2", "n3")
        snapshot = Snapshot(4, 2, members)
        for message, index in (
            (append(5, EntryId(2, 4), command(5, 5), command(6, 5), command(7, 5), commit=5), 5),
            (heartbeat(5, EntryId(2, 6), commit=9), 6),
            (heartbeat(5, EntryId(5, 3), commit=3), 3),
            (append(5, EntryId(1, 1), command(2, 5), commit=2), 2),
            (InstallSnapshot(5, Snapshot(5, 5, members)), 5),
            (InstallSnapshot(5, Snapshot(20, 2, members)), 6),
            # A second leader of the same term.
            (append(5, EntryId(3, 5), command(6, 3), command(7, 3, b"1")), 7),
            # The leader has not committed these, so it may only be deposed.
            (append(5, EntryId(2, 4), command(5, 5), commit=4), 0),
            (heartbeat(5, EntryId(5, 6), commit=5), 0),
            # These fit the committed entries.
            (append(5, EntryId(1, 1), command(2, 1), command(3, 2), commit=9), 0),
            (append(5, EntryId(3, 5), command(6, 3), command(7, 5), commit=7), 0),
            (InstallSnapshot(5, Snapshot(20, 5, members)), 0),
        ):
            with self.subTest(message=message):
                solo = IsolatedRaftNode((command(5, 3), command(6, 3), command(7, 3)), HardState(3), snapshot, snapshot.id)
                solo.hear("n2", heartbeat(3, EntryId(3, 7), commit=6))
                solo.refuses("n3", message)
                self.assertEqual(index, solo.node.contradicted_index)
                if index:
                    self.assert_takes_no_part(solo)

    def assert_takes_no_part(self, solo: IsolatedRaftNode) -> None:
        for message in (
            append(6, EntryId(3, 7), command(8, 6), commit=8),
            InstallSnapshot(6, Snapshot(20, 6, voters("n1", "n2", "n3"))),
            TimeoutNow(6),
            RequestVote(7, 20, 6, True),
        ):
            self.assertIsNotNone(solo.refuses("n3", message))
        self.assertEqual([], solo.tick(100))
        self.assertEqual(([3, 3, 3], 6, None), (solo.terms, solo.node.commit_index, solo.state.hard_state.voted_for))

    @pytest.mark.scenario("L7")
    def test_l7_commit_index_is_capped(self) -> None:
        """commitIndex = min(leaderCommit, index of last new entry): what lies behind it may not be the leader's."""
        solo = IsolatedRaftNode(log_of(1, 1, 1))
        for message, expected in (
            (heartbeat(2, EntryId(1, 1), commit=9), 1),
            (append(2, EntryId(1, 1), command(2, 1), commit=9), 2),
            (heartbeat(2, EntryId(1, 1), commit=1), 2),
            (heartbeat(2, EntryId(1, 4), commit=3), 3),
        ):
            solo.hear("n2", message)
            self.assertEqual(expected, solo.node.commit_index)

    @pytest.mark.scenario("L19")
    def test_l19_applied_once_and_in_order(self) -> None:
        """Once a follower learns that an entry is committed, it applies it to its state machine, in log order."""
        solo = IsolatedRaftNode()
        solo.hear("n2", append(1, EntryId(1, 1), command(2, 1), command(3, 1), commit=2))
        solo.hear("n2", append(1, EntryId(1, 1), command(2, 1), command(3, 1), commit=2))
        solo.hear("n2", heartbeat(1, EntryId(1, 3), commit=3))
        self.assertEqual([1, 2, 3], [entry.index for entry in solo.committed])

    def test_long_logs_are_applied_in_pieces(self) -> None:
        """After a restart a whole log is committed at once: each Ready holds a bounded part of it."""
        solo = IsolatedRaftNode(log_of(*[1] * 10_000))
        solo.hear("n2", heartbeat(1, EntryId(1, 10_001), commit=10_001))
        self.assertEqual(list(range(1, 10_002)), [entry.index for entry in solo.committed])
        self.assertEqual(4096, max(len(ready.committed) for ready in solo.readies))

    @pytest.mark.scenario("L11", "L12")
    def test_l11_what_the_snapshot_covers_is_there(self) -> None:
        """A message that begins below the snapshot is no conflict, and appends nothing twice (also from the very beginning)."""
        snapshot = Snapshot(5, 1, voters("n1", "n2", "n3"))
        entries = tuple(command(index, 1) for index in range(2, 8))
        for prev in (EntryId(1, 1), ORIGIN):
            solo = IsolatedRaftNode((command(6, 1),), HardState(1), snapshot, snapshot.id)
            sent = entries if prev.index else (log_of()[0], *entries)
            [(_, answer)] = solo.hear("n2", append(1, prev, *sent))
            self.assertEqual((True, 7, [1, 1]), (answer.success, answer.match_index, solo.terms))
        solo = IsolatedRaftNode((command(6, 1),), HardState(1), snapshot, snapshot.id)
        [(_, answer)] = solo.hear("n2", append(1, EntryId(1, 1), command(2, 1), command(3, 1)))
        self.assertEqual((True, 3), (answer.success, answer.match_index))
        self.assertIn("conflicts with", str(solo.refuses("n2", append(3, EntryId(1, 4), command(5, 2), command(6, 2)))))

    @pytest.mark.scenario("L15", "L16")
    def test_l15_what_no_leader_says(self) -> None:
        """Invalid AppendEntries messages are dropped with a reason.

        Examples are gaps, decreasing terms, future terms and negative indexes.
        """
        for message in (
            append(2, EntryId(1, 1), command(3, 2)),
            append(2, EntryId(1, 1), command(2, 2), command(4, 2)),
            append(2, EntryId(1, 1), command(2, 2), command(3, 1)),
            append(2, EntryId(1, 1), command(2, 3)),
            append(2, EntryId(3, 1)),
            append(2, EntryId(1, -1)),
            append(2, EntryId(1, 1), commit=-1),
        ):
            with self.subTest(message=message):
                solo = IsolatedRaftNode(log_of(1))
                self.assertIsNotNone(solo.refuses("n2", message))
                self.assertEqual([1, 1], solo.terms)


THREE = voters("n1", "n2", "n3")


class InstallSnapshotTests(TestCase):
    """A snapshot takes the place of the log."""

    def test_a_snapshot_replaces_a_log_without_its_last_entry(self) -> None:
        """If the snapshot contains new information not in the log, the follower discards its entire log."""
        solo = IsolatedRaftNode(log_of(1, 1))
        sent = solo.hear("n2", InstallSnapshot(3, Snapshot(9, 2, voters("n1", "n2"))))
        self.assertEqual([("n2", InstallSnapshotResponse(3, 9))], sent)
        self.assertEqual(Install(Snapshot(9, 2, voters("n1", "n2")), keep_suffix=False), solo.done[-1].install)
        self.assertEqual((9, 9, 10), (solo.node.last_index, solo.node.commit_index, solo.state.log.first_index))
        self.assertEqual(voters("n1", "n2"), solo.node.configuration)
        self.assertEqual([9], [ready.restore.index for ready in solo.readies if ready.restore])

    @pytest.mark.scenario("S4")
    def test_s4_suffix_stays_where_it_continues(self) -> None:
        """If the follower has an entry with the same index and term, entries following the snapshot are still valid."""
        solo = IsolatedRaftNode(log_of(1, 1, 2, 2))
        solo.hear("n2", InstallSnapshot(3, Snapshot(4, 2, THREE)))
        self.assertEqual((True, [2]), (solo.done[-1].install and solo.done[-1].install.keep_suffix, solo.terms))

    @pytest.mark.scenario("S4")
    def test_s4_conflicting_suffix_goes(self) -> None:
        """Another term at the snapshot's last index: nothing after it can be trusted."""
        solo = IsolatedRaftNode(log_of(1, 1, 1, 1))
        solo.hear("n2", InstallSnapshot(3, Snapshot(4, 2, THREE)))
        self.assertEqual((False, []), (solo.done[-1].install and solo.done[-1].install.keep_suffix, solo.terms))
        self.assertEqual((4, 2), (solo.node.last_index, solo.node.term_at(4)))

    @pytest.mark.scenario("S4")
    def test_s4_suffix_in_memory_only(self) -> None:
        """The entries after the snapshot are only in memory. So the log on disk is discarded, and they are saved again."""
        solo = IsolatedRaftNode(saves=False)
        solo.hear("n3", append(1, EntryId(1, 1), command(2, 1)))
        solo.hear("n3", append(1, EntryId(1, 2), command(3, 1), command(4, 1)))
        solo.hear("n2", InstallSnapshot(2, Snapshot(3, 1, THREE)))
        solo.save()
        install = solo.saving and solo.saving.install
        self.assertEqual((False, [4]), (install and install.keep_suffix, [entry.index for entry in solo.saving.entries]))
        self.assertEqual(4, solo.node.last_index)

    @pytest.mark.scenario("S5")
    def test_s5_acknowledged_when_persisted(self) -> None:
        """As with entries, the answer vouches for the disk."""
        solo = IsolatedRaftNode(saves=False)
        self.assertEqual([], solo.hear("n2", InstallSnapshot(1, Snapshot(9, 1, THREE))))
        [(_, answer)] = solo.hear("n2", heartbeat(1, EntryId(1, 9)))
        self.assertEqual((True, 0), (answer.success, answer.match_index), "in memory, not on disk")
        self.assertEqual([("n2", InstallSnapshotResponse(1, 9))], solo.save())

    def test_the_response_to_an_old_snapshot_acknowledges_no_uncommitted_entry(self) -> None:
        """Entries 3 and 4 are on disk, but they come from an earlier leader, and nothing has compared them."""
        solo = IsolatedRaftNode(log_of(1, 1, 1))
        solo.hear("n3", heartbeat(1, EntryId(1, 4), commit=2))
        self.assertEqual([("n2", InstallSnapshotResponse(2, 2))], solo.hear("n2", InstallSnapshot(2, Snapshot(2, 1, THREE))))

    def test_a_change_of_voters_goes_with_the_log_that_a_snapshot_replaces(self) -> None:
        solo = IsolatedRaftNode((*log_of(1, 1), configuration_entry(4, 1, voters("n1", "n3"))))
        solo.hear("n2", InstallSnapshot(2, Snapshot(3, 2, THREE)))
        self.assertEqual(THREE, solo.node.configuration)

    @pytest.mark.scenario("S8")
    def test_s8_old_snapshot_is_ignored(self) -> None:
        """If the snapshot describes a prefix of the log, what the follower has stays, and it says how far it is."""
        solo = IsolatedRaftNode(log_of(1, 1, 1))
        solo.hear("n2", heartbeat(1, EntryId(1, 4), commit=4))
        for index in (2, 4):
            self.assertEqual(
                [("n2", InstallSnapshotResponse(1, 4))], solo.hear("n2", InstallSnapshot(1, Snapshot(index, 1, THREE)))
            )
        self.assertEqual([], [save for save in solo.done if save.install])
        self.assertEqual([1, 1, 1, 1], solo.terms)

    @pytest.mark.scenario("S13")
    def test_s13_second_snapshot_waits(self) -> None:
        """While one snapshot is being saved, the next one is ignored. The leader will send it again."""
        solo = IsolatedRaftNode(saves=False)
        solo.hear("n2", InstallSnapshot(1, Snapshot(9, 1, THREE)))
        self.assertEqual([], solo.hear("n2", InstallSnapshot(1, Snapshot(20, 1, THREE))))
        self.assertEqual(9, solo.node.last_index)
        solo.save()
        solo.hear("n2", InstallSnapshot(1, Snapshot(20, 1, THREE)))
        self.assertEqual([("n2", InstallSnapshotResponse(1, 20))], solo.save())

    @pytest.mark.scenario("S7")
    def test_s7_entries_are_appended_while_a_snapshot_is_installed(self) -> None:
        """What comes after the snapshot is appended in memory, and goes to disk after it."""
        solo = IsolatedRaftNode(saves=False)
        solo.hear("n2", InstallSnapshot(1, Snapshot(9, 1, THREE)))
        self.assertEqual([], solo.hear("n2", append(1, EntryId(1, 9), command(10, 1), commit=10)))
        self.assertEqual([10], [entry.index for entry in solo.committed])
        solo.save()
        self.assertEqual([10], [message.match_index for _, message in solo.save()])
        self.assertEqual([9, None], [save.install and save.install.snapshot.index for save in solo.done])

    def test_no_campaign_before_it_is_on_disk(self) -> None:
        """Until then this node's log has a hole on disk."""
        solo = IsolatedRaftNode(saves=False)
        solo.hear("n2", InstallSnapshot(1, Snapshot(9, 1, THREE)))
        solo.hear("n2", heartbeat(1, EntryId(1, 9)))
        self.assertEqual([], solo.time_out())
        self.assertEqual([], solo.hear("n2", TimeoutNow(1)) if solo.node.leader_id else [])
        self.assertEqual(Role.FOLLOWER, solo.node.role)

    def test_invalid_snapshots_are_dropped(self) -> None:
        """The cases are a term above the leader's, an index or a term of 0, and an invalid configuration."""
        bad = Snapshot(9, 1, voters("n1").with_learner("n2", "n2:1"))
        bad.configuration.learners["n1"] = "x:1"  # type: ignore[index]
        for snapshot in (Snapshot(9, 3, THREE), Snapshot(0, 1, THREE), Snapshot(9, 0, THREE), bad):
            with self.subTest(snapshot=snapshot):
                solo = IsolatedRaftNode()
                self.assertIsNotNone(solo.refuses("n2", InstallSnapshot(2, snapshot)))
                self.assertEqual(1, solo.node.last_index)

    @pytest.mark.scenario("M5", "S14")
    def test_s14_carries_the_configuration(self) -> None:
        """The snapshot stores the latest configuration as of its last index, with the ids that are used up."""
        configuration = voters("n1", "n2", "n3", "n4").without("n4")
        solo = IsolatedRaftNode()
        solo.hear("n2", InstallSnapshot(3, Snapshot(9, 2, configuration)))
        self.assertEqual(("n4",), solo.node.state.configurations.at(9).removed)
