"""What test_membership_changes.py shares with its slow tests in tests/slow/node."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from hraft.peers.interface import MemberChange
from tests.support.node_clusters import Cluster, Member, Outcome


class MembershipChangeCase(SynchronousTestCase):
    def setUp(self) -> None:
        self.cluster = Cluster().bootstrap(3)
        self.node0, self.node1, self.node2 = self.cluster.members.values()

    def change(self, change: MemberChange, node_id: str, by: Member | None = None) -> Outcome:
        return self.cluster.wait_for((by or self.node1).service.change_member(change, node_id))

    def voters(self) -> list[str]:
        return sorted(self.cluster.the_leader().service.status().configuration.voters)

    def newcomer(self, **options: bool) -> Member:
        member = self.cluster.member("node3")
        member.start()
        outcome = self.cluster.wait_for(self.node1.service.join("node3", member.address, True, **options))
        assert outcome.error is None, outcome
        self.role = outcome.value.role
        return member
