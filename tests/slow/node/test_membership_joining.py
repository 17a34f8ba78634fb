"""The slow tests that belong to tests/node/test_membership_joining.py."""

from __future__ import annotations

from hraft import limits
from hraft.errors import PeerUnreachable
from hraft.peers.interface import JoinOutcome
from hraft.storage.files import MemoryFileSystem
from hraft.storage.storage import Storage
from tests.node.membership_joining_cases import JoiningCase
from tests.support.node_clusters import CLUSTER_ID, ELECTION_TIMEOUT_SECONDS, Cluster


class JoiningTests(JoiningCase):
    def test_a_learner_that_cannot_catch_up_in_time(self) -> None:
        """It is a member all the same, and is promoted later without being asked again."""
        newcomer = self.newcomer()
        self.cluster.network.cut("node2", "node0")
        joined = self.cluster.join(newcomer)
        self.assertIsInstance(self.finished(joined).error, PeerUnreachable)
        self.cluster.network.heal()
        joined = self.cluster.join(newcomer)
        self.cluster.run(0.001)
        newcomer.writer.hang()
        outcome = self.finished(joined, limits.JOIN_TIMEOUT_SECONDS + 1)
        self.assertEqual(JoinOutcome("learner"), outcome.value)
        newcomer.writer.resume()
        self.cluster.run_until(lambda: len(self.voters()) == 3, "promoted")

    def test_a_join_is_not_confirmed_before_it_is_committed(self) -> None:
        """A configuration that is appended but not committed can still be rolled back."""
        newcomer = self.newcomer()
        self.cluster.join(newcomer)
        self.cluster.run_until(lambda: len(self.voters()) == 3, "promoted")
        self.cluster.network.isolate("node0", self.cluster.members)
        self.assertFalse(self.node0.service.status().configuration_committed)
        again = self.cluster.join(newcomer, by=self.node0, empty_log=False)
        self.cluster.run(ELECTION_TIMEOUT_SECONDS / 2)
        self.assertFalse(again.is_over, again)


def test_a_replica_with_a_new_disk_is_fed_again() -> None:
    """A replica that joins again with an empty disk receives the log again, without a change of the leader."""
    cluster = Cluster().bootstrap(3)
    replica = cluster.member("replica")
    replica.start()
    join = cluster.the_leader().service.join
    assert JoinOutcome("learner") == cluster.wait_for(join("replica", replica.address, True, True)).value
    cluster.write("a", "1")
    cluster.settle()
    cluster.run(1.0)  # The leader knows what the replica has.
    replica.crash()
    replica.storage = Storage(MemoryFileSystem(), "node", CLUSTER_ID, segment_bytes=1, padding_bytes=0)
    replica.start()
    assert JoinOutcome("learner") == cluster.wait_for(join("replica", replica.address, True, True)).value
    cluster.run_until(lambda: replica.get("a") == "1", "the replica has the data")
