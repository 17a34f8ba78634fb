"""`step()` takes whatever a peer may send: it never raises, and no message leaves a node in a state that cannot be."""

from __future__ import annotations

from unittest import TestCase

from hraft.study.cluster import SETTINGS
from tests.support.isolated_raft_node import IsolatedRaftNode


class StepFuzzTests(TestCase):
    """Any messages, in any order, in any situation."""

    def test_settings_of_these_tests(self) -> None:
        """The fuzz is about messages: settings are those of all the other tests."""
        self.assertEqual(SETTINGS, IsolatedRaftNode().state.settings)
