"""States of a Raft node, and arbitrary things that can happen to it."""

from hraft.errors import HraftError
from hraft.raft.types import (
    EntryId,
    HardState,
    Snapshot,
)
from hraft.study.cluster import voters
from tests.support.isolated_raft_node import IsolatedRaftNode, command, log_of

BEGINNINGS = ("new", "follower", "learner", "behind a snapshot", "candidate", "leader", "alone", "leader of many")


def begin(how: str) -> IsolatedRaftNode:
    """A node in one of the situations that messages come in."""
    if how == "new":
        return IsolatedRaftNode(())
    if how == "behind a snapshot":
        return IsolatedRaftNode(
            (command(4, 1), command(5, 2)), HardState(3, "n2"), Snapshot(4, 1, voters("n1", "n2", "n3")), EntryId(1, 3)
        )
    if how == "learner":
        return IsolatedRaftNode(log_of(1, configuration=voters("n2", "n3").with_learner("n1", "n1:1")))
    if how == "alone":
        return IsolatedRaftNode(log_of(1, configuration=voters("n1")))
    solo = IsolatedRaftNode(log_of(1, 1, 2))
    if how == "candidate":
        solo.stand()
    elif how.startswith("leader"):
        solo.reign()
        if how == "leader of many":
            solo.act(lambda: solo.node.add_learner("n4", "n4:1"))
    return solo


def act(solo: IsolatedRaftNode, verb: str) -> None:
    """What the node's own service may ask, at any time."""
    node = solo.node
    try:
        if verb == "tick":
            node.tick()
        elif verb == "time out":
            solo.state.election_ticks += 30
            node.tick()
        elif verb == "propose":
            node.propose(b"{}")
        elif verb == "read":
            node.read_index(1)
        elif verb == "add":
            node.add_learner("n4", "n4:1")
        elif verb == "remove":
            node.remove("n3")
        elif verb == "transfer":
            node.transfer(None)
        elif verb == "snapshot failed":
            node.snapshot_failed("n2")
        elif verb == "compact":
            index = solo.state.applied_index
            if index > solo.state.snapshot_index:
                node.compacted(Snapshot(index, node.term_at(index), node.state.configurations.at(index)), index + 1)
        elif verb == "saved" and solo.saving is not None:
            save, solo.saving = solo.saving, None
            node.saved(save.number)
    except HraftError:
        return
