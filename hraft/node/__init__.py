"""A Raft node that runs as a Twisted service and replicates any state machine.

The main class of the public interface is `NodeService` in `service.py`.
"""

from hraft.node.interface import ReadLevel
from hraft.node.proposals import Applied
from hraft.node.service import LeaderHint, NodeService

__all__ = ["Applied", "LeaderHint", "NodeService", "ReadLevel"]
