"""The line of clients that wait for their entry."""

import pytest
from twisted.internet.defer import CancelledError
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from hraft.errors import OutcomeUnknown, ProposalDropped
from hraft.node.answers import ResponseScheduler
from hraft.node.proposals import Applied, Proposals
from hraft.raft.types import EntryId
from tests.support.node_clusters import Outcome


class ProposalsTests(SynchronousTestCase):
    """Each proposal succeeds or fails exactly once, and an error states whether a retry is safe."""

    def setUp(self) -> None:
        self.proposals = Proposals(ResponseScheduler(Clock()), timeout_seconds=10.0)

    def wait(self, term: int, index: int, now: float = 0.0) -> Outcome:
        return Outcome(self.proposals.wait(EntryId(term, index), now))

    def test_answered_when_applied(self) -> None:
        """The answer is the state machine's, for that very entry."""
        first, second = self.wait(1, 5), self.wait(1, 6)
        self.proposals.applied(EntryId(1, 5), "five")
        self.assertEqual(Applied(5, "five"), first.value)
        self.assertFalse(second.is_over)

    @pytest.mark.scenario("C4")
    def test_another_term_at_its_index_means_certainly_not_done(self) -> None:
        """Committed entries never change, so a proposal can never commit once another entry is committed at its index."""
        lost, other = self.wait(1, 5), self.wait(1, 6)
        self.proposals.applied(EntryId(2, 5), None)
        self.assertIsInstance(lost.error, ProposalDropped)
        self.assertFalse(other.is_over)

    @pytest.mark.scenario("C5")
    def test_leadership_lost_fails_only_what_is_not_committed(self) -> None:
        """Committed entries are still applied and return their results. The outcome of the others is unknown."""
        committed, open_one, open_two = self.wait(1, 5), self.wait(1, 6), self.wait(1, 7)
        self.proposals.fail_after(5, "stopped leading")
        self.assertFalse(committed.is_over)
        self.assertIsInstance(open_one.error, OutcomeUnknown)
        self.assertIsInstance(open_two.error, OutcomeUnknown)
        self.proposals.applied(EntryId(1, 5), "five")
        self.assertEqual(Applied(5, "five"), committed.value)
        self.assertEqual([1, 1, 1], [outcome.count for outcome in (committed, open_one, open_two)])

    def test_an_entry_covered_by_a_snapshot_has_an_unknown_outcome(self) -> None:
        """A snapshot does not say which entries it is made of."""
        waiting = self.wait(1, 5)
        self.proposals.fail_until(5, "a snapshot")
        self.assertIsInstance(waiting.error, OutcomeUnknown)

    def test_a_proposal_times_out(self) -> None:
        """One sweep ends all whose deadline has passed and no other."""
        early, late = self.wait(1, 5, now=0.0), self.wait(1, 6, now=1.0)
        self.proposals.expire(10.5)
        self.assertIsInstance(early.error, OutcomeUnknown)
        self.assertFalse(late.is_over)
        self.proposals.applied(EntryId(1, 5), "five")
        self.proposals.applied(EntryId(1, 6), "six")
        self.assertEqual((1, Applied(6, "six")), (early.count, late.value))

    @pytest.mark.scenario("C7")
    def test_hanging_up_detaches_and_leaks_nothing(self) -> None:
        """The entry is still processed. No callback fires twice, and the place in the queue is released."""
        gone = self.wait(1, 5)
        gone.deferred.cancel()
        self.assertIsInstance(gone.error, CancelledError)
        self.proposals.applied(EntryId(1, 5), "five")
        self.assertEqual((1, 0), (gone.count, len(self.proposals.pending)))

    def test_a_client_may_call_back_in(self) -> None:
        """An answer that proposes the next command at once must not upset the line."""
        first = self.proposals.wait(EntryId(1, 1), 0.0)
        inner: list[Outcome] = []
        first.addCallback(lambda _: inner.append(self.wait(1, 3)))
        second = self.wait(1, 2)
        self.proposals.applied(EntryId(1, 1), None)
        self.proposals.applied(EntryId(1, 2), None)
        self.proposals.applied(EntryId(1, 3), "three")
        self.assertTrue(second.is_over)
        self.assertEqual(Applied(3, "three"), inner[0].value)
