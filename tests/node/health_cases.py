"""What test_health.py shares with its slow tests in tests/slow/node."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from unittest import TestCase

from hraft.kv.commands import (
    frees_room,
)
from hraft.node.interface import BackgroundChecks
from hraft.node.member_status import VIEW_FRESH_SECONDS
from hraft.storage.files import DiskUse
from tests.support.node_clusters import Cluster

MIB = 1024 * 1024


def precautions(disk_use: Callable[[], DiskUse]) -> BackgroundChecks:
    """A reserve of 64 MiB on this disk."""
    return BackgroundChecks(disk_reserve_bytes=64 * MIB, disk_use=disk_use, frees_room=frees_room)


class MemberStatusCase(TestCase):
    def setUp(self) -> None:
        self.free_bytes = {f"node{number}": 100 * MIB for number in range(3)}
        self.cluster = Cluster(seed=4).bootstrap(3)
        for node_id, member in self.cluster.members.items():
            member.crash()
            member.start(precautions=precautions(partial(self.disk_use, node_id)))
        self.cluster.elect()
        self.cluster.run(VIEW_FRESH_SECONDS + 1.0)  # The response to the first report is no longer used.
        self.addCleanup(self.cluster.stop)
        self.leader = self.cluster.the_leader().service

    def disk_use(self, node_id: str) -> DiskUse:
        return DiskUse(self.free_bytes[node_id])
