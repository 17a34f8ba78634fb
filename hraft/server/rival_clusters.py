"""Lets only one cluster serve if the addresses in --join lead to several, as after a restore on more than one node.

A node asks each address for its claim (`ClusterClaim`), again and again, until the address answers for the node's own cluster.
Another cluster is a *rival*. It is *related* if both come from the same data, by a restore or a recovery.

- A node that has started *alone*, as the only voter, serves when each address has answered or failed once, and no rival is there.
  It gives way to a rival with a higher rank. It also gives way to a lower one that goes on serving, and so does not ask.
- A leader of several voters only gives way to a related rival with a higher rank that has seen this cluster in its own --join.
  One outdated address must not stop a working cluster.
- A related rival without a majority is ignored until it has one. Usually that is what is left of the old cluster.

Two rivals do not both give way to the other's rank: ranks only rise, and a node compares a claim with its own present rank.
A node only gives way to an address from its own command line, so no request can stop it.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING
from uuid import uuid4

from twisted.internet.defer import Deferred, FirstError, gatherResults
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater
from twisted.logger import Logger

from hraft.client.routing.clusters import has_same_ids
from hraft.errors import WrongPeer
from hraft.http.messages import cluster_name
from hraft.net.addresses import Address
from hraft.node import NodeService
from hraft.web.admin.cluster import ClusterClaim

if TYPE_CHECKING:
    from hraft.server.join_client import JoinClient

ASK_INTERVAL_SECONDS = 1.0
#: A rival that asks this node has seen it after this time, even if one of its requests has run into its timeout.
PATIENCE_SECONDS = 4.5
MANUAL = "docs/recovery.md#two-clusters"

_log = Logger()


def rank(claim: ClusterClaim) -> tuple[int, int, bool, str, str]:
    """Return what decides between rivals. More voters win. Of sole voters, more entries win, and then the one that serves."""
    if claim.voters_count > 1:
        # All members must come to the same result. A restore takes its indexes from the clock, so the later cluster wins.
        return claim.voters_count, claim.last_index, True, claim.cluster, ""
    return claim.voters_count, claim.entries_count, claim.is_serving, claim.cluster, claim.life


class RivalClusters:
    """The claim of one node, and those of the rivals at its --join."""

    def __init__(self, clock: IReactorTime, node: NodeService, superseded: Callable[[str], None]) -> None:
        """`superseded` gets the reason before this node gives way to a related sole voter, which may not win a second time."""
        self._clock = clock
        self._node = node
        self._superseded = superseded
        self._cluster = cluster_name(node.cluster_id).decode()
        self._life = uuid4().hex
        self._has_started_alone = self._is_sole_voter
        self._has_met_member = False
        self._first_index = node.status().first_index
        self.is_serving = False
        #: The last outcome for each address: the claim of a rival, or None.
        self._claims: dict[Address, ClusterClaim | None] = {}
        #: How messages refer to each rival that was ever seen, by its name. A rival can go on without the node that was seen.
        self._descriptions: dict[str, str] = {}
        #: Since when a rival with a lower rank serves at an address.
        self._served_since_seconds: dict[Address, float] = {}

    def claim(self) -> ClusterClaim:
        """Return what this node tells the nodes that ask."""
        status = self._node.status()
        is_voter = status.node_id in status.configuration.voters
        entries_count = status.last.index + 1 - self._first_index if is_voter else 0
        return ClusterClaim(
            self._cluster,
            self._life,
            len(status.configuration.voters),
            is_voter,
            self._node.can_reach_leader,
            self.is_serving,
            entries_count,
            status.last.index,
            sorted(self._descriptions),
        )

    async def watch(self, client: JoinClient, when_unopposed: Callable[[], None]) -> None:
        """Ask the addresses in --join. Raises WrongPeer if this node must give way.

        Calls `when_unopposed` if the node does not serve yet, as soon as it may.
        """

        async def watch_one(target: Address) -> None:
            while True:
                is_settled = await self._ask(client, target)
                if not self.is_serving and len(self._claims) == len(targets) and not self._is_opposed:
                    when_unopposed()
                if is_settled or self._node.removal is not None:
                    return
                await deferLater(self._clock, ASK_INTERVAL_SECONDS)

        targets = dict.fromkeys(client.targets)
        watching = [Deferred.fromCoroutine(watch_one(target)) for target in targets]
        try:
            await gatherResults(watching, consumeErrors=True)
        except FirstError as error:
            for each in watching:
                each.cancel()
            error.subFailure.raiseException()

    async def _ask(self, client: JoinClient, target: Address) -> bool:
        """Ask one address, and return whether it need not be asked again. Raises WrongPeer."""
        claim = await client.claim_of(target)
        if claim is None or not self._is_rival(claim):
            self._claims[target] = None
            self._served_since_seconds.pop(target, None)
            if claim is not None and claim.life not in ("", self._life):
                self._has_met_member = True
            # A load balancer may lead to this node now, and to a rival later.
            return claim is not None and (not self._is_alone or str(target) == self._node.http_address)
        is_new = claim.cluster not in self._descriptions
        if is_new:
            self._descriptions[claim.cluster] = self._describe(await client.cluster_id_at(target))
        self._claims[target] = claim
        if self._can_serve(claim) and self._must_give_way(target, claim):
            raise self._give_way(target, claim)
        if is_new:
            _log.warn(
                "{node}: {target} in --join belongs to {rival}, and clients must not use both clusters: {manual}",
                node=self._node.node_id,
                target=str(target),
                rival=self._descriptions[claim.cluster],
                manual=MANUAL,
            )
        return not self._is_alone and not self._is_related(claim)

    def _describe(self, cluster_id: str) -> str:
        if cluster_id == self._node.cluster_id:
            return "a copy of this cluster"
        return f"cluster {cluster_id}" if cluster_id else "another cluster"

    # --- the decision ----------------------------------------------------------------------------

    @property
    def _is_sole_voter(self) -> bool:
        status = self._node.status()
        return tuple(status.configuration.voters) == (status.node_id,)

    @property
    def _is_alone(self) -> bool:
        return self._has_started_alone and self._is_sole_voter and not self._has_met_member

    @property
    def _is_opposed(self) -> bool:
        return self._is_alone and any(claim is not None and self._can_serve(claim) for claim in self._claims.values())

    def _is_rival(self, claim: ClusterClaim) -> bool:
        """Return whether a claim is that of another cluster, or of a copy of this sole voter's directory."""
        if claim.cluster != self._cluster:
            return True
        return claim.life != self._life and claim.is_voter and claim.voters_count == 1 and self._is_sole_voter

    def _is_related(self, claim: ClusterClaim) -> bool:
        return has_same_ids(claim.cluster, self._cluster)

    def _can_serve(self, claim: ClusterClaim) -> bool:
        """Return whether a rival counts. An unrelated one always does: the operator has named it in --join."""
        if claim.has_leader or not self._is_related(claim):
            return True
        voters = {each.life for each in self._claims.values() if each and each.cluster == claim.cluster and each.is_voter}
        return 2 * len(voters) > claim.voters_count > 0

    def _must_give_way(self, target: Address, claim: ClusterClaim) -> bool:
        is_outranked = not claim.life or rank(claim) > rank(self.claim())
        if not self._is_alone:
            is_leader = self._node.leader_id == self._node.node_id
            return is_leader and is_outranked and self._is_related(claim) and self._cluster in claim.rivals
        if is_outranked or not claim.is_serving:
            return is_outranked
        now = self._clock.seconds()
        return now - self._served_since_seconds.setdefault(target, now) >= PATIENCE_SECONDS

    def _give_way(self, target: Address, claim: ClusterClaim) -> WrongPeer:
        """Return the error that ends this node."""
        problem = (
            f"{target} in --join belongs to {self._descriptions[claim.cluster]}, but the data directory of this node belongs to "
            f"cluster {self._node.cluster_id}"
        )
        if self._is_related(claim):
            if claim.voters_count == 1:
                self._superseded(f"the cluster at {target}")
            advice = (
                "both come from the same data, and only one may serve. If the other one should not run, stop all its nodes. "
                "Otherwise, move this directory away, and start the node with an empty data directory, so that it joins: "
                f"{MANUAL}"
            )
        else:
            advice = (
                "to continue with that cluster, correct or omit --join, or stop the other node if it was started without --join "
                "by mistake; to join the other one, use an empty data directory and a new --id"
            )
        return WrongPeer(f"{problem}; {advice} (keep the directory if clients have written to this node)")
