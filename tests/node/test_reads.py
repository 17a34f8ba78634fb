"""Readers between their question and its answer."""

import pytest
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from hraft.errors import ReadFailed
from hraft.node.answers import ResponseScheduler
from hraft.node.reads import PendingReads
from hraft.raft.types import ReadReady
from tests.support.node_clusters import Outcome


class WaitingReadsTests(SynchronousTestCase):
    """A read is served at an index that was confirmed after it came, and is applied here."""

    def setUp(self) -> None:
        self.reads = PendingReads(ResponseScheduler(Clock()), timeout_seconds=5.0, count_limit=3)

    def wait(self, read_id: int, is_local: bool = True) -> Outcome:
        return Outcome(self.reads.wait(read_id, 0.0, is_local))

    @pytest.mark.scenario("R7")
    def test_waits_until_applied(self) -> None:
        """A confirmed leader that has not applied the read index would answer from the past."""
        self.reads.applied(4)
        read = self.wait(1)
        self.reads.confirmed((ReadReady(1, 5),))
        self.assertFalse(read.is_over)
        self.reads.applied(5)
        self.assertEqual(5, read.value)

    def test_a_read_for_a_follower_needs_only_the_index(self) -> None:
        """The follower applies it at its own place."""
        read = self.wait(1, is_local=False)
        self.reads.confirmed((ReadReady(1, 5),))
        self.assertEqual(5, read.value)

    @pytest.mark.scenario("R5")
    def test_unconfirmed_is_failed(self) -> None:
        """The leader or its term changed: the index may be old, so the client has to ask again."""
        read = self.wait(1)
        self.reads.confirmed((ReadReady(1, None),))
        self.assertIsInstance(read.error, ReadFailed)

    @pytest.mark.scenario("R4")
    def test_ids_are_never_used_again(self) -> None:
        """A late confirmation of an earlier read must not confirm a later one."""
        self.assertEqual([1, 2], [self.reads.next_id(), self.reads.next_id()])

    def test_a_read_times_out(self) -> None:
        """No quorum, no answer; but the client gets one."""
        unconfirmed, unapplied = self.wait(1), self.wait(2)
        self.reads.confirmed((ReadReady(2, 9),))
        self.reads.expire(5.0)
        self.assertIsInstance(unconfirmed.error, ReadFailed)
        self.assertIsInstance(unapplied.error, ReadFailed)
        self.reads.confirmed((ReadReady(1, 9),))
        self.reads.applied(9)
        self.assertEqual((1, 1, 0), (unconfirmed.count, unapplied.count, len(self.reads)))

    def test_pending_reads_are_limited(self) -> None:
        """Memory must not grow with reads that cannot be confirmed."""
        for read_id in range(1, 4):
            self.wait(read_id)
        self.assertRaises(ReadFailed, self.reads.next_id)
        self.reads.expire(5.0)
        self.reads.next_id()

    @pytest.mark.scenario("C7")
    def test_a_reader_that_hangs_up_is_forgotten(self) -> None:
        """Confirmations for it change nothing."""
        read = self.wait(1)
        read.deferred.cancel()
        self.reads.confirmed((ReadReady(1, 0),))
        self.reads.expire(0.0)
        self.assertEqual((1, 0), (read.count, len(self.reads)))


def test_answered_reads_do_not_count_as_pending() -> None:
    """One read that waits for a slow answer, followed by many quick ones, must not use up the limit."""
    reads = PendingReads(ResponseScheduler(Clock()), timeout_seconds=5.0, count_limit=3)
    slow = Outcome(reads.wait(reads.next_id(), 0.0))
    for _ in range(10):
        read_id = reads.next_id()
        quick = Outcome(reads.wait(read_id, 0.0))
        reads.confirm(read_id, 0)
        assert quick.is_over
    assert (1, False) == (len(reads), slow.is_over)


def test_cancelled_and_expired_reads_do_not_count_as_pending() -> None:
    """A node that cannot apply anything for minutes still takes new reads, and keeps nothing of those that are over."""
    reads = PendingReads(ResponseScheduler(Clock()), timeout_seconds=5.0, count_limit=3)
    for turn in range(10):
        now = 5.0 * turn
        reads.expire(now)
        outcomes = [Outcome(reads.at(9, now)) for _ in range(3)]
        outcomes[1].deferred.cancel()
        assert 2 == len(reads)
    reads.expire(50.0)
    assert (0, []) == (len(reads), reads._unapplied)
