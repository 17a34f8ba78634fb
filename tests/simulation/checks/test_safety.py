"""Each safety check must detect the error that it is for."""

from unittest import TestCase
from unittest.mock import patch

import pytest
from twisted.internet.defer import fail

from hraft.errors import ChangeRefused
from hraft.kv.commands import Set, encode_command
from hraft.raft.codec import new_entry
from hraft.raft.state import Transfer
from hraft.raft.types import (
    AppendEntriesResponse,
    Configuration,
    Entry,
    EntryId,
    EntryKind,
    Envelope,
    HardState,
    PreVote,
    RequestVoteResponse,
    Role,
    Snapshot,
    TimeoutNow,
)
from hraft.simulation.checks.safety import CommittedLog
from hraft.simulation.cluster import Cluster, SafetyViolation
from hraft.simulation.machine.node import SimulatedNode
from hraft.simulation.machine.trace import Violation
from tests.support.upgrades import writing_at_level

pytestmark = pytest.mark.integration


def entry(index: int, term: int, command: bytes = b"1") -> Entry:
    return new_entry(index, term, EntryKind.COMMAND, command)


class FeatureLevelTests(TestCase):
    def test_a_stamp_before_the_entry_of_its_level_is_detected(self) -> None:
        with writing_at_level(2), patch("hraft.node.NodeService.check"):
            cluster = Cluster(seed=1)
            with self.assertRaisesRegex(SafetyViolation, "follows the entry of its feature"):
                cluster.propose(b'{"op":"set","key":"a","value":"1","by":["ada",7]}')


class CommittedLogTests(TestCase):
    def setUp(self) -> None:
        self.log = CommittedLog()

    def test_two_leaders_of_a_term_are_detected(self) -> None:
        """Two leaders of one term violate Election Safety."""
        self.assertTrue(self.log.elected("a", 3))
        self.assertFalse(self.log.elected("a", 3))
        with self.assertRaisesRegex(Violation, "Election Safety"):
            self.log.elected("b", 3)

    def test_different_entries_with_one_id_are_detected(self) -> None:
        """Two entries with the same index and term violate Log Matching, and so do different previous terms."""
        self.log.appended("a", entry(2, 3), 1)
        self.log.appended("b", entry(2, 3), 1)
        for other, previous_term in ((entry(2, 3, b"2"), 1), (entry(2, 3), 2)):
            with self.assertRaisesRegex(Violation, "Log Matching"):
                self.log.appended("b", other, previous_term)

    def test_different_committed_entries_are_detected(self) -> None:
        """Nodes that commit or apply different entries at one index violate State Machine Safety."""
        self.log.commit(entry(1, 1), 1)
        self.log.check_committed("b", EntryId(1, 1))
        for wrong in (
            lambda: self.log.check_committed("b", EntryId(2, 1)),
            lambda: self.log.commit(entry(3, 1), 1),
            lambda: self.log.applied("b", 1, b"2", None),
        ):
            with self.assertRaises(Violation):
                wrong()
        self.log.applied("a", 2, b"2", "result")
        with self.assertRaisesRegex(Violation, "state machines differ"):
            self.log.applied("b", 2, b"2", "another")
        with self.assertRaisesRegex(Violation, "State Machine Safety"):
            self.log.commit(entry(2, 1, b"3"), 1)

    def test_snapshot_must_have_committed_entries_and_members(self) -> None:
        """A snapshot has committed entries only, and the configuration as of the last of them (S14)."""
        alone, both = Configuration({"a": "a:1"}), Configuration({"a": "a:1", "b": "b:1"})
        self.log.commit(new_entry(1, 1, EntryKind.CONFIGURATION, configuration=alone), 1)
        self.log.commit(entry(2, 1), 1)
        self.log.commit(new_entry(3, 1, EntryKind.CONFIGURATION, configuration=both), 1)
        self.log.check_snapshot("a", Snapshot(2, 1, alone))
        self.log.check_snapshot("a", Snapshot(3, 1, both))
        for wrong in (Snapshot(2, 1, both), Snapshot(3, 1, alone), Snapshot(4, 1, both), Snapshot(3, 2, both)):
            with self.assertRaises(Violation):
                self.log.check_snapshot("a", wrong)

    def test_leader_needs_entries_of_earlier_leaders(self) -> None:
        """Leader Completeness only requires entries that earlier leaders have committed."""
        for index, term in ((1, 1), (2, 1), (3, 4)):
            self.log.commit(entry(index, term), term)
        self.assertEqual([0, 2, 2, 3], [self.log.committed_before(term).index for term in (1, 2, 4, 5)])


class SafetyTests(TestCase):
    """A healthy cluster whose state is corrupted by the test."""

    def setUp(self) -> None:
        self.cluster = Cluster(seed=1)
        self.cluster.propose(encode_command(Set(b"a", b"1")))
        self.cluster.settle()
        self.follower = self.cluster._node(self.cluster.followers()[0])
        self.disk = self.cluster._world.disks.expected(self.follower)

    def violation(self) -> str:
        with self.assertRaises(SafetyViolation) as caught:
            self.cluster.advance(2.0)
        self.assertIn("The last events:", str(caught.exception))
        return str(caught.exception)

    def test_changed_committed_entry_is_detected(self) -> None:
        """A committed entry that changes in a follower's log is detected."""
        entries = self.follower.state.log._entries
        entries[-1] = new_entry(entries[-1].index, entries[-1].term, EntryKind.COMMAND, b'"other"')
        self.assertRegex(self.violation(), "Log Matching|committed entries never change")

    def test_decreasing_term_is_detected(self) -> None:
        """A term that decreases is detected."""
        self.cluster.partition([self.follower.node_id])
        self.cluster.advance(0.2)
        self.follower.state.hard_state = HardState(1)
        self.assertIn("the term fell", self.violation())

    def test_second_leader_of_a_term_is_detected(self) -> None:
        """A second leader of the same term is detected."""
        self.follower.state.role = Role.LEADER
        self.assertIn("an invariant of hraft.raft", self.violation())

    def test_commit_without_a_quorum_of_disks_is_detected(self) -> None:
        """An entry that is committed without a quorum of disks is detected."""
        leader = self.cluster._node()
        self.cluster.partition([leader.node_id])
        self.cluster.submit(encode_command(Set(b"a", b"2")))
        self.cluster.advance(0.05)
        leader.state.commit_index = leader.state.log.last_index
        self.assertIn("committed entries are on a quorum of disks", self.violation())

    def test_a_commit_counts_the_voters_before_a_removal_in_the_same_event(self) -> None:
        """A request that waits for its turn may append a configuration just after a commit."""
        leader, removed_id = self._write_that_one_follower_misses()
        runtime, index = leader.running.runtime, leader.state.log.last_index
        committing = runtime.conditions.until(lambda: leader.state.commit_index == index)
        committing.addCallback(lambda _: runtime.node.remove(removed_id))
        self.cluster.advance(0.1)
        self.assertEqual(index, self.cluster._world.committed_log.commit_index)
        self.assertNotIn(removed_id, leader.state.configuration.voters)

    def test_a_commit_that_counts_a_voter_after_its_removal_is_detected(self) -> None:
        """From the next event on, only the new voters count."""
        leader, removed_id = self._write_that_one_follower_misses()
        index = leader.state.log.last_index
        leader.call_core(lambda core: core.remove(removed_id))
        self.cluster.advance(0.1)
        self.assertTrue(self.cluster._world.disks.expected(self.cluster._node(removed_id)).holds(index, leader.state.term))
        leader.state.commit_index = index
        self.assertIn("committed entries are on a quorum of disks", self.violation())

    def _write_that_one_follower_misses(self) -> tuple[SimulatedNode, str]:
        """Return the leader, which has just sent an entry, and the only follower that will receive it."""
        leader, other_id = self.cluster._node(), self.cluster.followers()[1]
        self.cluster.partition([self.follower.node_id])
        leader.running.runtime.propose(encode_command(Set(b"a", b"2"))).addErrback(lambda _: None)
        self.cluster.advance(0.0)
        return leader, other_id

    def test_messages_before_their_save_are_detected(self) -> None:
        """Votes, acknowledgements and candidacies that are sent before they are durable are detected."""
        term = self.follower.state.term
        for message in (
            RequestVoteResponse(term + 1, True),
            AppendEntriesResponse(term, True, 0, match_index=self.follower.state.log.last_index + 1),
        ):
            if isinstance(message, AppendEntriesResponse):
                self.follower.state.log.append(entry(self.follower.state.log.last_index + 1, term))
            with self.assertRaises(Violation):
                self.cluster._world.messages.message_sent(self.follower, Envelope(self.follower.node_id, "node0", message))
        self.follower.state.role = Role.PRE_CANDIDATE
        with self.assertRaises(Violation):
            self.cluster._world.messages.message_sent(
                self.follower, Envelope(self.follower.node_id, "node0", PreVote(term + 1, 99, term))
            )

    def test_transfer_to_a_node_without_the_whole_log_is_detected(self) -> None:
        """A node without the whole log must not become the leader, unless its wiped disk is not known or the leader gave up."""
        world, leader = self.cluster._world, self.cluster._node()
        told = Envelope(leader.node_id, self.follower.node_id, TimeoutNow(leader.state.term))
        assert leader.state.leadership is not None
        leader.state.leadership.transfer = Transfer(self.follower.node_id)
        world.messages.message_sent(leader, told)
        self.disk.terms.clear()
        with self.assertRaisesRegex(Violation, "leadership is transferred to a node with the whole log on disk"):
            world.messages.message_sent(leader, told)
        self.follower.is_wiped = True
        world.messages.message_sent(leader, told)
        leader.state.leadership.progress[self.follower.node_id].is_wiped = True
        with self.assertRaisesRegex(Violation, "leadership is transferred to a node with the whole log on disk"):
            world.messages.message_sent(leader, told)
        leader.state.leadership.transfer = None
        world.messages.message_sent(leader, told)

    def test_permanent_rejection_without_a_reason_is_detected(self) -> None:
        """A joining node must not be rejected for good without a reason."""
        for member in self.cluster._world.up():
            member.service.join = lambda *_: fail(ChangeRefused("a whim"))  # type: ignore[method-assign,assignment]
        self.cluster.join()
        self.assertIn("a join is only rejected permanently after a removal or a wiped disk", self.violation())

    def test_node_that_continues_after_a_disk_failure_is_detected(self) -> None:
        """A node must stop after a disk failure (D1)."""
        self.follower.disk.has_failed = True
        with self.assertRaisesRegex(SafetyViolation, "continued after a disk failure"):
            self.cluster.close()

    def test_node_that_stops_without_a_disk_failure_is_detected(self) -> None:
        """A node may only stop itself after a disk failure."""
        self.follower.service.halt("a whim")
        self.assertIn("a node stopped without a disk failure", self.violation())

    def test_second_vote_in_a_term_is_detected(self) -> None:
        """A second vote in a term is detected, also after a long time."""
        world, node_id = self.cluster._world, self.follower.node_id
        self.disk.hard_state = HardState(50, "x")
        world.messages.message_sent(self.follower, Envelope(node_id, "x", RequestVoteResponse(50, True)))
        self.disk.hard_state = HardState(50, "y")
        with self.assertRaisesRegex(Violation, "one vote a term"):
            world.messages.message_sent(self.follower, Envelope(node_id, "y", RequestVoteResponse(50, True)))

    def test_vote_counts_after_a_later_term(self) -> None:
        """A vote that is sent after its voter has seen a later term still counts."""
        world, node_id = self.cluster._world, self.follower.node_id
        self.disk.hard_state = HardState(51, None)
        world.messages.message_sent(self.follower, Envelope(node_id, "x", RequestVoteResponse(50, True)))
        self.assertTrue(world.messages.has_voted(node_id, 50, "x"))
        with self.assertRaisesRegex(Violation, "one vote a term"):
            world.messages.message_sent(self.follower, Envelope(node_id, "y", RequestVoteResponse(50, True)))

    def test_lost_save_is_detected(self) -> None:
        """A save that is missing after a restart is detected."""
        self.cluster.crash(self.follower.node_id)
        self.disk.hard_state = HardState(99, None)
        with self.assertRaisesRegex(SafetyViolation, "the disk lost or changed what was saved"):
            self.cluster.restart()

    def test_join_reported_before_its_commit_is_detected(self) -> None:
        """A joining node must not be told that it is a voter before that is committed."""
        with patch("hraft.node.members.membership.JoinRequests._role_of", return_value="voter"):
            self.cluster.join()
            self.assertIn("a successful join is committed", self.violation())

    def test_unreadable_log_is_detected(self) -> None:
        """A start must be able to read the disk after a crash."""
        self.cluster.crash(self.follower.node_id)
        path, data = next((path, data) for path, data in self.follower.disk.contents().items() if "/log/" in path)
        self.follower.disk.put(path, b"junk" + data[4:])
        with self.assertRaisesRegex(SafetyViolation, "a start can read the disk after a crash"):
            self.cluster.restart()

    def test_different_states_are_detected(self) -> None:
        """Different states at the end are detected."""
        self.follower.state_machine._keyspace.table.remove(b"", b"")
        with self.assertRaisesRegex(SafetyViolation, "equal states"):
            self.cluster.close()

    def test_unhandled_error_of_a_deferred_is_detected(self) -> None:
        """The unhandled error of a Deferred is detected when it is garbage-collected (X4)."""
        self.cluster._world.clock.schedule(0.1, None, fail, (RuntimeError("lost"),))
        self.assertIn("unhandled error in a Deferred", self.violation())
