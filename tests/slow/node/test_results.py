"""The slow tests that belong to tests/node/test_results.py."""

from __future__ import annotations

from hraft.errors import OutcomeUnknown
from tests.node.results_cases import EXACT, POLICY, ResultCase


class ResultTests(ResultCase):
    def test_a_result_that_json_preserves_does_not_wait_for_the_follower(self) -> None:
        self.lag()
        for name, result in EXACT.items():
            self.assertEqual(result, self.finished(self.submit(name), 0.01).value.result)

    def test_a_follower_that_receives_a_snapshot_instead_reports_that_at_once(self) -> None:
        self.lag()
        outcome = self.submit("keys")
        self.until_committed()
        self.cluster.run(1)  # The leader keeps entries for a follower that responds.
        for _ in range(3 * POLICY.entries_count):
            self.cluster.wait_for(self.leader.service.submit(b'"none"'))
        self.cluster.network.lets_pass = lambda envelope: True
        self.assertIsInstance(self.finished(outcome).error, OutcomeUnknown)
        self.assertIn("too far behind", str(outcome.error))
