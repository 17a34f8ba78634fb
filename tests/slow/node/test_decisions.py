"""The slow tests that belong to tests/node/test_decisions.py."""

from twisted.logger import capturedLogs, formatEvent

from tests.support.node_clusters import ELECTION_TIMEOUT_SECONDS, Cluster


def test_a_node_that_hears_no_leader_does_not_flood_the_logs_of_the_others():
    cluster = Cluster().bootstrap(3)
    cluster.network.cut(cluster.the_leader().node_id, cluster.followers()[0].node_id)
    with capturedLogs() as events:
        for number in range(30):
            cluster.write("a", str(number))
            cluster.run(ELECTION_TIMEOUT_SECONDS)
    assert sum("refused" in formatEvent(event) for event in events) == 2
