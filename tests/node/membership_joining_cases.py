"""What test_membership_joining.py shares with its slow tests in tests/slow/node."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from tests.support.node_clusters import Cluster, Member, Outcome


class JoiningCase(SynchronousTestCase):
    def setUp(self) -> None:
        self.cluster = Cluster().bootstrap(2)
        self.node0, self.node1 = self.cluster.members.values()

    def newcomer(self, node_id: str = "node2") -> Member:
        member = self.cluster.member(node_id)
        member.start()
        return member

    def finished(self, outcome: Outcome, within_seconds: float = 30.0) -> Outcome:
        self.cluster.run_until(lambda: outcome.is_over, "an answer", within_seconds)
        return outcome

    def voters(self) -> list[str]:
        return list(self.cluster.the_leader().service.status().configuration.voters)
