"""Three real `twist hraft` processes lose their leader. tests/system has the other failures of real nodes."""

from tests.support.processes import ProcessCluster


def test_three_real_nodes_survive_a_killed_leader(cluster: ProcessCluster) -> None:
    """This test takes seconds, but it stays among the fast tests: the README's command must show that a real cluster works."""
    cluster.start(3)
    cluster.write("before", "1")
    leader, followers = cluster.leader_and_followers()
    leader.kill()
    cluster.leader(among=followers)
    cluster.write("after", "2")
    for node in followers:
        node.wait_for_value("before", "1")
        node.wait_for_value("after", "2")
