"""The log lines of a node are few and readable. Details have the level debug."""

from __future__ import annotations

from twisted.logger import LogLevel, capturedLogs, formatEvent

from hraft.node.events import EventLog
from hraft.raft.types import Configuration, Role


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
        events.configuration_committed(Configuration({"n0": "a:1", "n2": "a:2"}, {"n1": "a:3"}), 7, 4)
    assert [
        "n0: no contact with a leader, starting an election (pre-candidate in term 2)",
        "n0: this node became the leader in term 3",
        "n0: n2 became the leader in term 4",
    ] == [formatEvent(line) for line in lines if line["log_level"] is LogLevel.info]
    assert "n0: the members are n0, n2, n1 (learner)" == formatEvent(lines[-1])
