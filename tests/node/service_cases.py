"""What test_service.py shares with its slow tests in tests/slow/node."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from tests.support.node_clusters import Cluster, Member


class ThreeNodes(SynchronousTestCase):
    """A settled cluster of three; `leader` and two followers."""

    def setUp(self) -> None:
        self.cluster = Cluster().bootstrap(3)
        self.leader = self.cluster.the_leader()
        self.follower, self.other = self.cluster.followers()

    def isolate(self, member: Member) -> None:
        self.cluster.network.isolate(member.node_id, self.cluster.members)
