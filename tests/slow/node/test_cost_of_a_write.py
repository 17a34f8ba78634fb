"""The slow tests that belong to tests/node/test_cost_of_a_write.py."""

from __future__ import annotations

from tests.node.cost_of_a_write_cases import WRITES_COUNT, WriteCase
from tests.support.counted_calls import calls_in
from tests.support.node_clusters import Outcome, set_command


class WriteTests(WriteCase):
    def write_one_by_one(self) -> None:
        """As from a single client."""
        for number in range(WRITES_COUNT):
            outcome = Outcome(self.leader.service.propose(set_command(f"k{number}", "v")))
            self.cluster.run_until(lambda outcome=outcome: outcome.is_over, "written")

    def test_calls_of_a_single_write(self) -> None:
        """Here, a turn and a save of each node serve one write only."""
        self.write_one_by_one()
        self.assertLess(calls_in(self.write_one_by_one) / WRITES_COUNT, 475)
