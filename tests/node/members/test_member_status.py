"""What the leader says of the other members."""

import pytest

from hraft.node.health import DATA_LOST
from hraft.peers.interface import MemberChange
from hraft.storage.files import MemoryFileSystem
from hraft.storage.storage import Storage
from tests.support.node_clusters import CLUSTER_ID, Cluster

pytestmark = pytest.mark.slow


def test_the_lag_of_a_dead_member_is_unknown_after_a_change_of_the_leader() -> None:
    """The new leader has never heard from it. A lag of the whole log would raise an alert about nothing."""
    cluster = Cluster().bootstrap(5)
    cluster.write_many(50)
    cluster.settle()
    dead = cluster.followers()[0]
    dead.crash()
    cluster.write("a", "1")
    old = cluster.the_leader()
    old.crash()
    leader = cluster.elect(other_than=old)
    cluster.run(1.0)
    views = leader.service.member_views()
    assert (None, None) == (views[dead.node_id].match_index, views[dead.node_id].lag_entries)
    alive = cluster.followers()[0]
    assert 0 == views[alive.node_id].lag_entries
    assert not leader.service.status().followers[dead.node_id].is_match_known
    dead.start()
    cluster.settle()
    cluster.run(1.0)
    assert 0 == leader.service.member_views()[dead.node_id].lag_entries


@pytest.mark.scenario("D20")
def test_a_member_that_has_lost_its_log_is_an_alarm() -> None:
    """It responds, so it looks healthy, but it does not count for the quorum. The alarm ends when it was replaced."""
    cluster = Cluster().bootstrap(3)
    member = cluster.followers()[0]
    member.crash()
    member.storage = Storage(MemoryFileSystem(), "node", CLUSTER_ID, segment_bytes=1, padding_bytes=0)
    member.start()
    alarms = cluster.the_leader().service.alarms
    cluster.run(1.0)
    assert alarms.get(DATA_LOST) is None
    cluster.run(10.0)
    alarm = alarms.get(DATA_LOST)
    assert alarm is not None
    assert (member.node_id,) == alarm.members
    member.crash()
    cluster.wait_for(cluster.the_leader().service.change_member(MemberChange.REPLACE, member.node_id))
    cluster.run(0.1)
    assert alarms.get(DATA_LOST) is None
