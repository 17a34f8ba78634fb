"""How a node becomes a member of its cluster, finds the other members again after a restart, and leaves it."""

from __future__ import annotations

from typing import TYPE_CHECKING

from twisted.internet.defer import Deferred
from twisted.internet.defer import TimeoutError as Late
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater
from twisted.logger import Logger

from hraft.errors import ChangeRefused, HraftError, WrongPeer
from hraft.node import NodeService
from hraft.peers.interface import MemberChange

if TYPE_CHECKING:
    from hraft.server.join_client import JoinClient

SECONDS_BETWEEN_LOOKS = 0.05
#: A node that waits for a leader logs a warning after this time. The time doubles with each warning.
SILENCE_SECONDS = 10.0
#: A join request is repeated after this time, because the first one may have been lost. It has no effect on a member.
SECONDS_BETWEEN_ASKING = 20.0

#: While there is no leader, the nodes at --join are asked so often where the members are.
SECONDS_BETWEEN_SEARCHES = 1.0
#: A node whose address is out of date in the configuration asks the leader so often to change it.
SECONDS_BETWEEN_REPORTS = 1.0
#: After a rejection, it asks less often: the reason may be gone some time.
SECONDS_AFTER_REJECTION = 30.0
#: A leader with such an address first leads for so long, and then lets another node lead, which can check the address.
HAND_OVER_SECONDS = 5.0
#: How long a stopping node waits until it has left its cluster (--leave-on-stop).
LEAVE_TIMEOUT_SECONDS = 8.0

_log = Logger()


class ClusterJoin:
    """Makes a started node a member of its cluster, and keeps its address there up to date.

    Each method returns early if the node learns that it was removed from the cluster.
    """

    def __init__(self, clock: IReactorTime, node: NodeService, client: JoinClient | None, is_learner: bool) -> None:
        """`client` asks the nodes at --join; None without that option. `is_learner`: the node is to join as a learner."""
        self._clock = clock
        self._node = node
        self._client = client
        self._is_learner = is_learner
        #: Since when this node has led with an address that no other leader has checked, and how long it waits.
        self._led_from_seconds: float | None = None
        self._hand_over_seconds = HAND_OVER_SECONDS
        #: Why the address could not be reported: logged once.
        self._last_error = ""

    # --- becoming a member -----------------------------------------------------------------------

    async def become_member(self) -> None:
        """Send join requests if the node is not a member yet. Otherwise ask --join where the members are.

        Raises ChangeRefused or WrongPeer.
        """
        node, client = self._node, self._client
        if client is None or node.removal is not None:
            return
        # Entries in its log do not prove that it is a member: the change that added it may have been rolled back.
        configuration = node.status().configuration
        is_replica = self._is_learner and node.node_id in configuration.replicas
        if not node.has_empty_log and (node.node_id in configuration.voters or is_replica):
            await self._check_members(client)
            return
        if node.has_empty_log or not configuration.is_member(node.node_id):
            await client.check_cluster(node.cluster_id)
        member = self._when_member()
        while not member.called and node.removal is None:
            await client.ask_to_join(lambda: node.has_empty_log, node.cluster_id)
            deadline = self._clock.seconds() + SECONDS_BETWEEN_ASKING
            while not member.called and self._clock.seconds() < deadline:
                await deferLater(self._clock, SECONDS_BETWEEN_LOOKS)

    async def _check_members(self, client: JoinClient) -> None:
        """Ask the nodes at --join for the members' addresses, and warn if they are not those of this cluster."""
        node = self._node
        found = await client.find_members(node.cluster_id)
        self._suggest_addresses(found.addresses)
        await node._pause.when_decided()
        if (found.other_clusters or not found.is_ours) and not node._pause.reason:
            _log.warn(
                "{node}: continuing as a member of cluster {cluster}; could not check --join: {reasons}",
                node=node.node_id,
                cluster=node.cluster_id,
                reasons="; ".join(filter(None, (found.other_clusters, *found.problems)))
                or "it contains only the address of this node",
            )

    def _suggest_addresses(self, addresses: dict[str, str]) -> None:
        """Try these addresses, too, because all that are in the configuration may be out of date."""
        for node_id, address in addresses.items():
            self._node.suggest_address(node_id, address)

    def _when_member(self) -> Deferred[None]:
        """Fire when the node is a member. A node that joined as a learner may be a replica by now."""
        is_replica = self._node.node_id in self._node.status().configuration.replicas
        return self._node.when_member(as_learner=self._is_learner or is_replica)

    # --- waiting for a leader --------------------------------------------------------------------

    async def wait_until_led(self) -> None:
        """Wait until the node is a member and has found the leader. Meanwhile, ask the nodes at --join where the members are."""
        node, clock = self._node, self._clock
        member, silence_seconds = self._when_member(), SILENCE_SECONDS
        next_log_seconds = clock.seconds() + silence_seconds
        next_search = clock.seconds() + SECONDS_BETWEEN_SEARCHES
        while (not member.called or node.leader() is None) and node.removal is None:
            await deferLater(clock, SECONDS_BETWEEN_LOOKS)
            if self._client is not None and clock.seconds() >= next_search:
                found = await self._client.find_members(node.cluster_id)
                self._suggest_addresses(found.addresses)
                next_search = clock.seconds() + SECONDS_BETWEEN_SEARCHES
            if clock.seconds() >= next_log_seconds:
                silence_seconds *= 2
                next_log_seconds = clock.seconds() + silence_seconds
                self._log_missing_voters()

    async def wait_until_serving(self) -> None:
        """Wait until no other cluster keeps the node from serving clients."""
        while self._node._pause.reason and self._node.removal is None:
            await deferLater(self._clock, SECONDS_BETWEEN_LOOKS)

    def _log_missing_voters(self) -> None:
        """Name the voters without which there is no leader."""
        node = self._node
        unreachable = node.unreachable_voters()
        if not unreachable:
            _log.warn("{node}: startup is waiting for a leader", node=node.node_id)
            return
        advice = (
            "start the other members; if their addresses have changed, start this node with --join and the HTTP address of "
            "one of them"
        )
        _log.warn(
            "{node}: startup is waiting for a leader, no connection to {voters}: {advice}",
            node=node.node_id,
            voters=", ".join(f"{voter} at {address}" for voter, address in unreachable.items()),
            advice=advice,
        )

    # --- a new address ---------------------------------------------------------------------------

    async def keep_address_known(self) -> None:
        """Call `report_address` regularly until the node is removed. Another member that moves can take the address away."""
        while self._node.removal is None:
            await deferLater(self._clock, await self.report_address())

    async def report_address(self) -> float:
        """Have the leader put this node's address into the configuration if it has a different one.

        Return after how many seconds to call this again. The leader first checks that it reaches this node there.
        """
        node = self._node
        configuration = node.status().configuration
        known = configuration.members.get(node.node_id)
        if node.removal is not None or known is None or known == node.raft_address:
            return SECONDS_BETWEEN_REPORTS
        fields = {"node": node.node_id, "known": known, "raft_address": node.raft_address}
        leader = node.leader()
        if leader is None:
            return SECONDS_BETWEEN_REPORTS
        try:
            if leader.node_id == node.node_id and len(configuration.voters) > 1:
                if self._is_time_to_hand_over():
                    await node.change_member(MemberChange.TRANSFER, "")
                return SECONDS_BETWEEN_REPORTS
            self._led_from_seconds = None
            is_replica = node.node_id in configuration.replicas
            await node.join(node.node_id, node.raft_address, False, is_replica or None)
        except (ChangeRefused, WrongPeer) as error:
            if not error.temporary:
                if self._is_new(error):
                    _log.error("{node}: continuing without the new address {raft_address}: {reason}", reason=str(error), **fields)
                return SECONDS_AFTER_REJECTION
        except HraftError as error:
            if self._is_new(error):
                _log.warn(
                    "{node}: could not update its address to {raft_address} yet, retrying: {reason}", reason=str(error), **fields
                )
        else:
            _log.info("{node}: updated its address in the configuration from {known} to {raft_address}", **fields)
        return SECONDS_BETWEEN_REPORTS

    def _is_new(self, error: HraftError) -> bool:
        """Return whether this is another error than the last one."""
        last_error, self._last_error = self._last_error, str(error)
        return last_error != self._last_error

    def _is_time_to_hand_over(self) -> bool:
        """Whether this leader should let another node lead, which can check whether it reaches this one.

        Not at once: members that have moved, too, first report their addresses to this leader. Each time it waits twice as long.
        """
        now = self._clock.seconds()
        if self._led_from_seconds is None:
            self._led_from_seconds = now
        if now - self._led_from_seconds < self._hand_over_seconds:
            return False
        self._led_from_seconds = None
        self._hand_over_seconds *= 2
        return True


async def leave(node: NodeService, clock: IReactorTime) -> bool:
    """Remove this node from its cluster. Return whether it is no longer a member; if it still is, log the reason."""
    node_id = node.node_id
    if node.removal is not None or not node.status().configuration.is_member(node_id):
        return True
    try:
        await node.change_member(MemberChange.REMOVE, node_id).addTimeout(LEAVE_TIMEOUT_SECONDS, clock)
    except (HraftError, Late) as error:
        if node.removal is not None:
            return True
        reason = str(error) if isinstance(error, HraftError) else f"no response within {LEAVE_TIMEOUT_SECONDS:g} s"
        _log.warn("{node}: could not leave the cluster and remains a member: {reason}", node=node_id, reason=reason)
        return False
    _log.info("{node}: left the cluster", node=node_id)
    return True
