"""The six rules for voters with --avoid-leadership, on simulated nodes with the default timing."""

import pytest
from twisted.logger import capturedLogs, formatEvent

from hraft.errors import ChangeRefused
from hraft.node.health import STATE_DIFFERS, Alarm
from hraft.node.interface import Timing
from hraft.raft.avoidance import pause_ticks
from hraft.testing import Cluster
from tests.support.node_clusters import set_command

pytestmark = pytest.mark.slow


def cluster_with(*avoiders, nodes_count=3, seed=1):
    """Return a cluster in which node2 leads. Without the option, node0 would win each election, because its id comes first."""
    cluster = Cluster(nodes_count=nodes_count, seed=seed, timing=Timing())
    for number in range(nodes_count):
        set_disk(cluster, f"node{number}", 0.002)
    cluster.transfer("node2")
    cluster.advance(1)
    for name in avoiders:
        cluster.crash(name, power=False)
        cluster._node(name).avoids_leadership = True
        cluster.restart(name)
        cluster.advance(1)
    return cluster


def set_disk(cluster, name, seconds):
    cluster._node(name).disk_seconds = (seconds, seconds)


def term_of(cluster):
    return max(node.state.term for node in cluster._world.up())


def leader_after(cluster, seconds):
    cluster.advance(seconds)
    return cluster.leader()


def restart_node2(cluster):
    cluster.crash("node2")
    cluster.advance(2)
    cluster.restart()


@pytest.mark.parametrize("seed", range(6))
def test_rule_1_an_avoider_campaigns_later_if_the_leader_is_unresponsive(seed):
    cluster = cluster_with("node0", seed=seed)
    cluster.partition(["node2"], ["node0", "node1"])
    assert "node1" == leader_after(cluster, 2)


def test_rule_1_a_preferred_voter_does_not_wait_for_the_turns_of_avoiders():
    cluster = cluster_with("node0", "node1", "node3", nodes_count=5)
    cluster.crash("node2")
    cluster.advance(0.1)
    assert Timing().election_timeout_ticks + 1 == cluster._node("node4").state.randomized_election_timeout_ticks
    assert "node4" == cluster.leader()


def test_rule_1_an_avoider_does_not_wait_for_voters_that_are_down():
    cluster = cluster_with("node0", "node1")
    cluster.crash("node2")
    cluster.advance(0.6)
    assert cluster._world.leader() is not None


def test_an_avoider_leads_if_it_alone_has_the_newest_entry():
    cluster = cluster_with("node0")
    cluster.crash("node1")
    cluster.propose(set_command("a", "1"))
    cluster.crash("node2")
    cluster.restart("node1")
    assert "node0" == leader_after(cluster, 2)
    assert "node1" == leader_after(cluster, 11)


@pytest.mark.parametrize(("disk_seconds", "expected"), [(0.002, "node1"), (1.0, "node0")])
def test_rule_2_a_transfer_prefers_a_voter_without_the_option_unless_it_lags(disk_seconds, expected):
    cluster = cluster_with("node0")
    set_disk(cluster, "node1", disk_seconds)
    cluster.propose(set_command("a", "1"))
    cluster.advance(0.3)
    cluster.transfer()
    assert expected == leader_after(cluster, 1)


def test_rule_3_a_transfer_to_an_avoider_is_refused_unless_only_avoiders_are_ready():
    cluster = cluster_with("node0", "node1")
    with pytest.raises(ChangeRefused, match="--avoid-leadership"):
        cluster.transfer("node0")
    cluster.crash("node2")
    assert "node0" == leader_after(cluster, 2)
    cluster.transfer("node1")
    cluster.advance(1)
    cluster.restart()
    assert "node1" == leader_after(cluster, 1)
    with pytest.raises(ChangeRefused, match="--avoid-leadership"):
        cluster.transfer("node0")


def test_rule_4_an_avoider_hands_over_after_a_pause_that_doubles():
    cluster = cluster_with("node0", "node1")
    cluster._world.network.distances_seconds["node2"] = 0.05
    for pause_seconds in (10, 20):
        with capturedLogs() as events:
            restart_node2(cluster)
            assert "node0" == leader_after(cluster, pause_seconds - 1)
            assert "node2" == leader_after(cluster, 3)
        assert [
            "node0: leads despite --avoid-leadership, because no voter without the option is ready",
            f"node0: leads despite --avoid-leadership until node2 has been ready for {pause_seconds} s",
            "node0: hands the leadership over to node2, which is ready and runs without --avoid-leadership",
        ] == [line for line in map(formatEvent, events) if "--avoid-leadership" in line]
    state = cluster._node("node0").state
    state.avoidance.hand_overs_count = 100
    assert 320 == pause_ticks(state) * Timing().tick_seconds


def test_rule_4_the_pause_begins_anew_if_the_target_fails():
    cluster = cluster_with("node0", "node1")
    for _ in range(2):
        restart_node2(cluster)
        assert "node0" == leader_after(cluster, 8)


def test_rule_4_a_voter_with_a_wrong_state_is_not_ready(monkeypatch):
    monkeypatch.setattr("hraft.node.corruption_check.CorruptionCheck.tick", lambda check: None)
    cluster = cluster_with("node0", "node1")
    for node in cluster._world.up():
        node.service.alarms._active[STATE_DIFFERS] = Alarm(STATE_DIFFERS, ("node2",), "")
    cluster._world.observers.clear()
    cluster.advance(0.1)
    cluster.transfer("node0")
    assert "node0" == leader_after(cluster, 15)


@pytest.mark.parametrize("slow_nodes", [["node2"], ["node1", "node3", "node4"]])
def test_rule_5_slow_disks_prevent_the_hand_over(slow_nodes):
    cluster = cluster_with("node0", "node1", "node3", "node4", nodes_count=5)
    restart_node2(cluster)
    term = term_of(cluster)
    for name in slow_nodes:
        set_disk(cluster, name, 0.3)
    with capturedLogs() as events:
        cluster.advance(23)
    assert term == term_of(cluster)
    assert 1 == sum("did not save an entry" in formatEvent(event) for event in events)
    for name in slow_nodes:
        set_disk(cluster, name, 0.002)
    assert "node2" == leader_after(cluster, 11)


def test_rule_6_elections_ignore_the_option_until_a_term_has_lasted():
    cluster = cluster_with("node0")
    cluster.advance(10)
    leaders = []
    for _ in range(4):
        cluster.crash()
        cluster.advance(2)
        cluster.restart()
        leaders.append(leader_after(cluster, 1))
    assert ["node1", "node2", "node1", "node0"] == leaders
    cluster.advance(21)
    assert "node0" != cluster.crash()
    assert "node0" != leader_after(cluster, 2)


def test_a_cluster_of_avoiders_keeps_its_leader():
    cluster = cluster_with("node0", "node1", "node2")
    cluster.leader()
    term = term_of(cluster)
    cluster.advance(15)
    assert term == term_of(cluster)
