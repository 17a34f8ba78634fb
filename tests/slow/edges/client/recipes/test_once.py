"""The slow tests that belong to tests/client/recipes/test_once.py."""

from __future__ import annotations

from twisted.internet.task import deferLater

from hraft.client.errors import LockLost
from tests.client.recipes.once_cases import OnceCase
from tests.support.fake_cluster import Response


class OnceTests(OnceCase):
    def refuse_marks(self):
        """Let the store be full, and return a function that makes room."""
        answer, full = self.cluster.answer, Response(507, {"code": "quota_exceeded", "detail": "full", "outcome": "not done"})
        self.cluster.answer = lambda received: full if received.path == "/v1/txn" else answer(received)
        return lambda: delattr(self.cluster, "answer")

    def test_the_others_wait_until_the_period_is_done(self):
        """One key remains."""
        first, *others = (self.begin(self.job("2027-03")) for _ in range(20))
        self.cluster.advance(100)
        self.assertNoResult(others[0])
        # Otherwise the fake cluster would run all clients within each other.
        self.cluster.faults.extend([lambda received: deferLater(self.cluster.clock, 0, self.cluster.answer, received)] * 200)
        self.runs[0][1].callback(None)
        self.cluster.advance(0)
        self.assertEqual([True] + [False] * 19, [self.successResultOf(each) for each in (first, *others)])
        self.assertEqual([(b"mail/once", b"2027-03")], [(key, record.value) for key, record in self.cluster.store.range()])
        self.assertEqual((0, []), (self.cluster.store.leases_count, self.cluster.clock.getDelayedCalls()))

    def test_the_mark_is_repeated_while_the_lock_is_held(self):
        first, second = (self.begin(self.job("1")) for _ in range(2))
        make_room = self.refuse_marks()
        self.runs[0][1].callback(None)
        self.cluster.advance(100)
        self.assertNoResult(first)
        make_room()
        self.cluster.advance(2)
        self.assertEqual([True, False], [self.successResultOf(each) for each in (first, second)])

    def test_a_mark_that_fails_for_good_says_that_the_job_has_run(self):
        first = self.begin(self.job("1"))
        self.cluster.down.update(self.cluster.nodes)
        self.runs[0][1].callback(None)
        self.cluster.advance(30)
        self.assertIn("the job has run", str(self.failureResultOf(first, LockLost).value))
