"""What test_cost_of_a_write.py shares with its slow tests in tests/slow/node."""

from __future__ import annotations

from unittest import TestCase
from unittest.mock import patch

from hraft.storage.storage import Storage
from tests.support.node_clusters import Cluster

WRITES_COUNT = 256


class WriteCase(TestCase):
    def setUp(self) -> None:
        # Segments of the real size: the nodes of this cluster would otherwise begin a new one with each save.
        with patch("tests.support.node_clusters.Storage", lambda *arguments, **_: Storage(*arguments)):
            self.cluster = Cluster(seed=5).bootstrap(3)
        self.leader = self.cluster.the_leader()
        self.cluster.settle()

    def tearDown(self) -> None:
        self.cluster.stop()
