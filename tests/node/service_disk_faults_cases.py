"""What test_service_disk_faults.py shares with its slow tests in tests/slow/node."""

from __future__ import annotations

from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from hraft.node.interface import BackgroundChecks
from hraft.storage.files import DiskUse
from tests.support.node_clusters import Cluster, Member


class DiskFaults(SynchronousTestCase):
    """A settled cluster of three; `leader` and one of its followers."""

    def setUp(self) -> None:
        self.cluster = Cluster().bootstrap(3)
        self.leader = self.cluster.the_leader()
        self.follower = self.cluster.followers()[0]

    def break_save(self, member: Member, error: Exception) -> Any:
        """Let every save of a node fail; returns what repairs it."""
        save = member.storage.save

        def broken(_: object) -> None:
            raise error

        member.storage.save = broken

        def repair() -> None:
            member.storage.save = save

        return repair


class ShortDiskCase(SynchronousTestCase):
    def setUp(self) -> None:
        self.free_bytes = {f"node{number}": 1000 for number in range(3)}
        self.cluster = Cluster()
        self.member("node0").start(bootstrap=True)
        self.cluster.elect()

    def member(self, node_id: str) -> Member:
        precautions = BackgroundChecks(disk_reserve_bytes=100, disk_use=lambda: DiskUse(self.free_bytes[node_id]))
        return self.cluster.member(node_id, precautions=precautions)

    def join_others(self) -> None:
        for node_id in ("node1", "node2"):
            member = self.member(node_id)
            member.start()
            joined = self.cluster.join(member)
            self.cluster.run_until(lambda joined=joined: joined.is_over, "joined")
            self.assertEqual("voter", joined.value.role)
        self.cluster.settle()
