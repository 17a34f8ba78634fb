"""The tools that search for planted bugs find some examples."""

from __future__ import annotations

import sys
import tempfile
from pathlib import Path
from unittest import TestCase

from tests.release.planted.finders import found_by_tests, run_planted
from tests.release.planted.planted_bug import plant
from tests.release.planted.table import BY_RULE


class FinderTests(TestCase):
    """One example for each tool that searches for bugs."""

    def test_simulated_cores_find_a_bug(self) -> None:
        """Reads that join an earlier confirmation round are stale sooner or later."""
        with tempfile.TemporaryDirectory() as folder:
            plant(BY_RULE["R2"], Path(folder))
            command = [sys.executable, "-m", "tests.raft.raft_worlds", "0", "60"]
            self.assertIn("a stale read", run_planted(Path(folder), command, 60)[1])

    def test_unit_tests_find_a_bug(self) -> None:
        """The test with the name of the rule detects a vote that is sent before it is durable."""
        with tempfile.TemporaryDirectory() as folder:
            plant(BY_RULE["E1a"], Path(folder))
            self.assertIn("test_e1_vote_is_on_disk_before_the_answer", found_by_tests(Path(folder), "raft"))
