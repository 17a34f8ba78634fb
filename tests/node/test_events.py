"""The log lines of a node are few and readable. Details have the level debug."""

from twisted.logger import LogLevel, capturedLogs, formatEvent

from hraft.node.events import EventLog
from hraft.peers.interface import MemberChange
from hraft.raft.types import Configuration, Role
from tests.support.node_clusters import Cluster, Outcome, set_command


def test_an_election_logs_only_the_lost_and_the_new_leader() -> None:
    """A node reports that it has lost the leader and which one is new, but not each step between them."""
    events = EventLog("n0")
    with capturedLogs() as lines:
        events.leadership(Role.FOLLOWER, 2, "n1", 5)
        events.leadership(Role.PRE_CANDIDATE, 2, None, 5)
        events.leadership(Role.CANDIDATE, 3, None, 5)
        events.leadership(Role.LEADER, 3, "n0", 6)
        events.leadership(Role.FOLLOWER, 4, None, 6)
        events.leadership(Role.FOLLOWER, 4, "n2", 6)
        events.configuration_committed(Configuration({"n0": "a:1", "n2": "a:2"}, {"n1": "a:3"}), 7, 4, is_member=True)
    assert [
        "n0: no contact with a leader, starting an election (pre-candidate in term 2)",
        "n0: this node became the leader in term 3",
        "n0: n2 became the leader in term 4",
    ] == [formatEvent(line) for line in lines if line["log_level"] is LogLevel.info]
    assert "n0: the members are n0, n2, n1 (learner)" == formatEvent(lines[-1])


def warnings_of_a_leader(disturb):
    """Return the warnings about stepping down."""
    cluster = Cluster().bootstrap(3)
    leader = cluster.the_leader()
    term = leader.service._runtime.node.current_term
    with capturedLogs() as lines:
        disturb(cluster, leader)
        cluster.run_until(lambda: leader.role is not Role.LEADER, "the leader has stepped down")
    warnings = [formatEvent(line) for line in lines if line["log_level"] is LogLevel.warn]
    return [line.replace(f"term {term}", "its term") for line in warnings if "stepped down" in line]


def test_a_leader_says_that_its_disk_has_stalled() -> None:
    def stall(cluster, leader):
        leader.writer.hang()
        Outcome(leader.service.propose(set_command("a", "1")))

    expected = "node0: this node stepped down in its term: its disk has not completed a write for an election timeout"
    assert [expected] == warnings_of_a_leader(stall)


def test_a_leader_says_that_it_has_lost_the_majority() -> None:
    expected = "node0: this node stepped down in its term: no majority has responded for an election timeout"
    assert [expected] == warnings_of_a_leader(lambda cluster, _: [each.crash() for each in cluster.followers()])


def test_a_stalled_leader_names_the_majority_if_that_made_it_step_down() -> None:
    """With one follower, it keeps leading in spite of its disk."""

    def stall_and_crash(cluster, leader):
        first, second = cluster.followers()
        first.crash()
        cluster.run(1)
        leader.writer.hang()
        Outcome(leader.service.propose(set_command("a", "1")))
        cluster.run(1)
        second.crash()

    [warning] = warnings_of_a_leader(stall_and_crash)
    assert "no majority" in warning


def test_a_leader_that_is_removed_does_not_warn() -> None:
    assert [] == warnings_of_a_leader(lambda _, leader: Outcome(leader.service.change_member(MemberChange.REMOVE, "node0")))


def member_events(member):
    return [event.words for event in member.service.event_history.after(0) if event.words.startswith("the members are")]


def test_a_restarted_node_shows_only_new_changes_of_the_members() -> None:
    """The dashboard would show the changes in its log with the time of the restart."""
    cluster = Cluster().bootstrap(3)
    node1 = cluster.members["node1"]
    node1.crash()
    node1.start()
    cluster.settle()
    assert [] == member_events(node1)
    cluster.wait_for(cluster.the_leader().service.change_member(MemberChange.REMOVE, "node2"))
    cluster.run_until(lambda: member_events(node1) == ["the members are node0, node1"], "the removal is shown")


def test_a_new_node_shows_the_changes_from_its_join_on() -> None:
    cluster = Cluster().bootstrap(3)
    assert "the members are node0" == member_events(cluster.members["node0"])[0]
    assert "the members are node0, node1, node2 (learner)" == member_events(cluster.members["node2"])[0]
