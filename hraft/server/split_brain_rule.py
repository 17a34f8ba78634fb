"""The rule for split brain: what a node does when another cluster responds at an address in --join. This module does no I/O.

Each restore or recovery creates a new cluster, and the old one may still run or come back. The nodes cannot tell a necessary
recovery from a restore by mistake. **So hraft never chooses between two clusters that both have writes. The operator does.**

- Two clusters are *related* if they come from the same data.
- A cluster is *in use*, unless it is a restored node that no client has written to, and that no other node has joined.
- Two clusters *name each other* if each has seen a node of the other at an address in its --join.

A node only shuts down if its cluster has nothing to lose, or has not served since its start. A cluster that serves pauses at
most, and only for a cluster that pauses as well. So one outdated address cannot stop production. The rule compares no log
indexes and no clocks. docs/recovery.md#two-clusters has it as a table for operators.
"""

from __future__ import annotations

from collections.abc import Iterable
from enum import IntEnum

from hraft.client.routing.clusters import has_same_ids
from hraft.web.admin.cluster import ClusterClaim


class Action(IntEnum):
    """What a node does because of another cluster. If there are several other clusters, the highest action applies."""

    SERVE = 0
    #: Refuse clients for as long as the other cluster is there.
    PAUSE = 1
    SHUT_DOWN = 2


def is_related(own: ClusterClaim, other: ClusterClaim) -> bool:
    """Return whether two clusters come from the same data."""
    return has_same_ids(own.cluster, other.cluster)


def is_sole_voter(claim: ClusterClaim) -> bool:
    return claim.is_voter and claim.voters_count == 1


def is_other_cluster(own: ClusterClaim, other: ClusterClaim) -> bool:
    """Return whether a node belongs to another cluster. Two copies of a sole voter's directory are two clusters with one name."""
    if own.cluster != other.cluster:
        return True
    return own.life != other.life and is_sole_voter(own) and is_sole_voter(other)


def has_quorum(claim: ClusterClaim, all_claims: Iterable[ClusterClaim]) -> bool:
    """Return whether the cluster of a node has a leader, or enough running voters to elect one.

    The voters among `all_claims` count even if they are not connected to each other yet, as just after their start.
    """
    if claim.has_leader or claim.has_majority:
        return True
    running_voters = {each.life for each in all_claims if each.cluster == claim.cluster and each.is_voter}
    return 2 * len(running_voters) > claim.voters_count > 0


def action_for(own: ClusterClaim, other: ClusterClaim) -> Action:
    """Return what this node does because of another cluster. Do not call this for a related cluster without a quorum."""
    if not is_related(own, other):
        # A sole voter may have created its cluster only because --join was missing at its first start.
        if is_sole_voter(own) and not own.is_serving:
            return Action.SHUT_DOWN
        return Action.SERVE

    if not own.is_used:
        if other.is_used or _tie_break(other) > _tie_break(own):
            return Action.SHUT_DOWN
        # The other node shuts down when it sees this one. If it cannot see this one, it starts to serve, and then it wins.
        return Action.SERVE if own.is_serving else Action.PAUSE

    is_split_brain = other.is_used and other.is_serving and own.cluster in other.rivals
    if own.is_serving:
        return Action.PAUSE if is_split_brain else Action.SERVE
    if is_split_brain:
        return Action.SHUT_DOWN
    if other.is_used or is_sole_voter(own):
        return Action.PAUSE
    return Action.SERVE


def _tie_break(claim: ClusterClaim) -> tuple[bool, str, str]:
    """Order two restored nodes that are not in use.

    The value of a process only rises, and each node compares an earlier value of the other node with its own present one. So
    the two nodes never both find that they have lost.
    """
    return claim.is_serving, claim.cluster, claim.life
