"""Chooses the founder: the one node that creates the cluster when several nodes start with --bootstrap-expect.

Each node polls all addresses in --join, including its own, in repeated rounds. Its `DiscoveryReply` to the other nodes lists the
nodes that it saw in its last round. After each round, the node applies these rules:

- If a reply is from a member of an existing cluster, the node joins that cluster.
- Otherwise, if all expected nodes have replied, the node accepts the node with the lowest id as the founder.
- If the node itself is the founder, and all other nodes see the same set of nodes, it creates the cluster and saves it to disk.
  From then on, it replies that it is a member.

Two nodes never both create a cluster, for these reasons:

1. Before the founder creates the cluster, the process at every other address has accepted it as the founder.
2. A process accepts only one founder for as long as it runs.
3. A restarted process accepts a founder only after every address has replied that there is no cluster. A founder that has created
   its cluster never sends such a reply.

If the founder fails before the other nodes have joined, they wait for it. If its disk is lost, the operator must restart the
others, so that they stop waiting.
"""

from collections.abc import Sequence
from enum import Enum

import msgspec


class DiscoveryReply(msgspec.Struct, frozen=True):
    """A node's reply to a discovery request.

    `life` is a random id of the node's process, which changes with each restart. `sees` contains the sorted ids of all nodes that
    replied in this node's last round of polling. It is empty unless this node accepted the founder (the node that creates the
    cluster) in that round, which requires a reply from every expected node.
    """

    node_id: str
    life: str
    is_member: bool = False
    expected_count: int | None = None
    sees: tuple[str, ...] = ()
    requires_auth: bool = False


class Decision(Enum):
    """What a node does after it has polled all addresses in --join once."""

    WAIT = "wait"
    JOIN = "join"
    BOOTSTRAP = "bootstrap"


class Bootstrap:
    """The state of one process that forms a new cluster together with other nodes (--bootstrap-expect).

    `reason` is a text for the log that explains what the process is waiting for.
    """

    def __init__(self, node_id: str, life: str, expected_count: int, requires_auth: bool = False) -> None:
        self._me = DiscoveryReply(node_id, life, expected_count=expected_count, requires_auth=requires_auth)
        self._expected_count = expected_count
        self._sees: tuple[str, ...] = ()
        self._founder: str | None = None
        self._has_founded = False
        self.reason = "no node has replied yet"
        #: Whether a member of an existing cluster has replied. If so, this process joins that cluster.
        self.has_found_cluster = False

    def reply(self) -> DiscoveryReply:
        """Return this node's reply to the discovery requests of other nodes."""
        return msgspec.structs.replace(self._me, is_member=self._has_founded, sees=self._sees)

    def evaluate(self, answers: Sequence[DiscoveryReply | None]) -> Decision:
        """Decide what to do after one round of polling. `answers` has the reply of each address, or None if it sent none."""
        self._sees = ()
        views = [view for view in answers if view is not None]
        if any(view.is_member for view in views):
            self.has_found_cluster = True
            return Decision.JOIN
        self.reason = self._what_is_missing(answers, views)
        if self.reason:
            return Decision.WAIT
        ids = tuple(sorted(view.node_id for view in views))
        if self._founder not in (None, ids[0]):
            # This process has already accepted a different node as the founder, and must never switch to a new one. The first
            # founder may have created the cluster, and may just be down at the moment.
            self.reason = (
                f"{self._founder} was selected to start the cluster before and may already have done so: restart that node"
            )
            return Decision.WAIT
        self._founder, self._sees = ids[0], ids
        if ids[0] != self._me.node_id:
            self.reason = f"waiting for {ids[0]} to start the cluster"
            return Decision.WAIT
        doubtful = sorted(view.node_id for view in views if view.node_id != self._me.node_id and view.sees != ids)
        if doubtful:
            self.reason = f"these nodes do not see all the others yet: {', '.join(doubtful)}"
            return Decision.WAIT
        self._has_founded = True
        return Decision.BOOTSTRAP

    def _what_is_missing(self, answers: Sequence[DiscoveryReply | None], views: list[DiscoveryReply]) -> str:
        ids = {view.node_id for view in views}
        responding = f"{len(views)} of {self._expected_count} nodes respond{': ' if ids else ''}{', '.join(sorted(ids))}"
        if not any((view.node_id, view.life) == (self._me.node_id, self._me.life) for view in views):
            # None of the replies is from this node. That proves a wrong --join only if all addresses replied, because this node
            # may be at an address that does not work yet.
            is_certain = len(views) == len(answers)
            return f"the addresses in --join do not include this node, {self._me.node_id!r}" if is_certain else responding
        if len(ids) < len(views):
            return (
                f"two of the addresses in --join belong to the same node, or two nodes have the same id: {', '.join(sorted(ids))}"
            )
        differing = sorted(view.node_id for view in views if view.expected_count != self._expected_count)
        if differing:
            return f"{', '.join(differing)} were not started with --bootstrap-expect {self._expected_count}"
        if len(views) < len(answers) or len(views) != self._expected_count:
            return responding
        return ""
