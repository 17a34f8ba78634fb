"""A majority goes back to earlier disks, while the third node has applied later writes (D25)."""

from copy import deepcopy

import pytest

from hraft.errors import ProposalDropped, ReadFailed
from hraft.storage.storage import Storage
from tests.support.node_clusters import CLUSTER_ID, Cluster, set_command

pytestmark = pytest.mark.slow


def restart(cluster, members, disks=None):
    for member in members:
        files = member.storage._file_system if disks is None else disks[member]
        member.storage = Storage(files, "node", CLUSTER_ID, padding_bytes=0)
        member.start()
    cluster.elect()
    cluster.run(1)


@pytest.mark.scenario("D25")
@pytest.mark.parametrize("writes_count", [0, 2, 20])
@pytest.mark.parametrize("is_same_term", [True, False])
def test_the_node_with_the_lost_writes_serves_nothing_and_keeps_its_log(is_same_term, writes_count):
    cluster = Cluster().bootstrap(3)
    *others, good = members = cluster.running()
    for member in members:
        member.crash()
    earlier = {member: deepcopy(member.storage._file_system) for member in others}
    restart(cluster, members)
    cluster.write_many(10, "lost")
    cluster.run(2)
    term, last = good.service.term, good.service.status().last
    for member in members:
        member.crash()
    restart(cluster, others, earlier)
    if not is_same_term:
        for member in others:
            member.crash()
        restart(cluster, others)
    assert is_same_term == (term == cluster.the_leader().service.term)
    cluster.write_many(writes_count, "other")

    restart(cluster, [good])
    assert isinstance(cluster.wait_for(good.service.confirm_read()).error, ReadFailed)
    assert isinstance(cluster.wait_for(good.service.submit(set_command("a", "1"))).error, ProposalDropped)
    cluster.write_many(20, "later")
    cluster.run(3)
    assert (last, "9") == (good.service.status().last, good.get("lost9"))
    for member in (good, cluster.the_leader()):
        assert [("state_differs", (good.node_id,))] == [(alarm.kind, alarm.members) for alarm in member.service.alarms.active]
    cluster.stop()
