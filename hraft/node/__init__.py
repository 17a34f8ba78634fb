"""A Raft node that runs as a Twisted service and replicates any state machine.

This package gives the pure core in `hraft.raft` a clock, a disk and a network. This table lists the main modules:

    service.py            `NodeService`: the requests of clients and of other nodes
    interface.py          what an application implements, such as `StateMachine`
    runtime.py            passes events to the Raft core, and executes the core's output
    loop.py               when the runtime runs
    proposals.py          writes that wait for their log entry to be applied
    forwarding.py         writes that a follower sends to the leader
    log_writer.py         saves entries to disk
    state_machine.py      applies committed entries, and takes snapshots
    captures.py           reads the state for a snapshot before commands can change it
    reads.py              linearizable reads and the leader's lease
    snapshot_transfer.py  sends snapshots to followers, and receives them
    membership.py         adds, promotes and removes members
    upgrade.py            raises the feature level after a rolling upgrade
    health.py             alarms, and the checks behind /livez and /readyz
    capacity.py           rejects writes if a disk or the quota is full
    corruption_check.py   compares the states of the members
"""

from hraft.node.interface import ReadLevel
from hraft.node.proposals import Applied
from hraft.node.service import LeaderHint, NodeService

__all__ = ["Applied", "LeaderHint", "NodeService", "ReadLevel"]
