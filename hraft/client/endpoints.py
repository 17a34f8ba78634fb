"""The order in which a call tries the nodes."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import suppress
from urllib.parse import urlsplit

from hraft.client.clusters import has_same_ids
from hraft.client.urls import parse_endpoint
from hraft.errors import BadAddress
from hraft.net.addresses import check_no_user

#: A node that did not respond is tried after all others for this time.
CLIENT_UNRESPONSIVE_SECONDS = 10.0
#: A client with one endpoint reads the list of members after its first call, and then at most once in this time.
CLIENT_MEMBERS_INTERVAL_SECONDS = 60.0
#: The timeout for that list, and for the check of a member. A member is checked at most once in this time.
CLIENT_MEMBER_CHECK_SECONDS = 1.0
#: How many members a client keeps.
CLIENT_MEMBERS_COUNT = 8
#: How long the nodes forward requests if the client cannot reach the leader. Its address may only work between nodes.
LEADER_DISTRUST_SECONDS = 30.0
#: That time doubles up to this one until a leader is reached, because each try can delay a call by seconds.
_LONGEST_DISTRUST_SECONDS = 3600.0


class EndpointList:
    """The configured endpoints, the current one, and the last known leader.

    While a single configured endpoint fails, the other members replace it. Their addresses may only work between nodes, or lead
    to another program on the client's network. So a member is only used after it has responded with the name of this cluster.

    `seconds` is the clock. `chance`, in [0, 1), selects the first endpoint, to spread the clients.
    """

    def __init__(self, endpoints: str | Iterable[str], seconds: Callable[[], float], chance: float = 0.0) -> None:
        if isinstance(endpoints, str):
            check_no_user(endpoints)
        named = endpoints.split(",") if isinstance(endpoints, str) else list(endpoints)
        self.urls = tuple(dict.fromkeys(parse_endpoint(text) for text in named if not isinstance(text, str) or text.strip()))
        if not self.urls:
            raise BadAddress("no endpoint given: write http://host:port, and separate several with commas")
        #: An application or a proxy serves the API. Nodes only know the addresses of their own ports, which would bypass it.
        self._is_mounted = any(urlsplit(url).path for url in self.urls)
        self._seconds = seconds
        self._current = int(chance * len(self.urls))
        self.leader: str | None = None
        self._distrusted_until = float("-inf")
        self._distrust_seconds = LEADER_DISTRUST_SECONDS
        #: Nodes that did not respond, and until when the others are preferred.
        self._unresponsive_until: dict[str, float] = {}
        #: The cluster of this client as in X-Hraft-Cluster, and where each endpoint was seen last. None: not known yet.
        self.cluster: str | None = None
        self._clusters: dict[str, str] = {}
        #: The nodes that have not served their last request.
        self._failing: set[str] = set()
        #: The other members, and when each is checked again. Threads share this, so it is replaced when members change.
        self.members: dict[str, float] = {}
        self._members_due_at = float("-inf")
        #: The members that have passed their check, and have not been unreachable since.
        self._reachable: set[str] = set()

    def __len__(self) -> int:
        return len(self.urls)

    @property
    def follows_leader(self) -> bool:
        """Whether nodes should redirect requests to the leader instead of forwarding them."""
        return not self._is_mounted and self._seconds() >= self._distrusted_until

    def is_downgrade(self, url: str) -> bool:
        """Return whether this node has no TLS although all configured endpoints have it."""
        return not url.startswith("https:") and all(named.startswith("https:") for named in self.urls)

    def is_in_cluster(self, url: str, cluster: str | None) -> bool:
        """Return whether a node that reports this cluster belongs to the cluster of this client.

        If no other endpoint was last seen in the cluster of this client, a new one has replaced it, and the client changes to
        that one. Nodes that fail do not prevent this if the new cluster was created from the data of the old one: `hraft recover`
        is for clusters whose other nodes are lost. Nodes of earlier releases report None.
        """
        self._failing.discard(url)
        if cluster is None:
            return True
        if url in self.urls:
            self._clusters[url] = cluster
        if cluster != self.cluster:
            others = {other for other, known in list(self._clusters.items()) if known == self.cluster and other != url}
            if others - self._failing if has_same_ids(self.cluster, cluster) else others:
                self._reachable.discard(url)
                return False
            self.cluster = cluster
            self.members, self._reachable, self._members_due_at = {}, set(), float("-inf")
        return True

    def choose(self, to_leader: bool) -> str:
        """Return the URL of the node for the next request."""
        leader = self.leader  # Another thread may reset it.
        if to_leader and leader is not None:
            return leader
        url = self.urls[self._current]
        if url in self._failing:
            return next((each for each in self.members if each in self._reachable and each not in self._failing), url)
        return url

    @property
    def are_members_due(self) -> bool:
        """Whether the caller should read the list of members now."""
        may_use_members = len(self.urls) == 1 and not self._is_mounted and self.cluster is not None
        return may_use_members and self._seconds() >= self._members_due_at

    def begin_reading_members(self) -> bool:
        """Return `are_members_due`. If they are, they are not due again for a while."""
        if not self.are_members_due:
            return False
        self._members_due_at = self._seconds() + CLIENT_MEMBERS_INTERVAL_SECONDS
        return True

    def members_reported(self, addresses: Iterable[str], by: str) -> None:
        """Keep the members that the node `by` has reported. As with the leader, none may lead from HTTPS to HTTP."""
        urls = []
        for address in addresses:
            with suppress(BadAddress):
                url = parse_endpoint(address)
                if url not in self.urls and (url.startswith("https:") or not by.startswith("https:")):
                    urls.append(url)
        self.members = {url: self.members.get(url, float("-inf")) for url in urls[:CLIENT_MEMBERS_COUNT]}
        self._reachable.intersection_update(self.members)

    def begin_checking_members(self, failed_url: str) -> list[str]:
        """Return the members that the caller should check now.

        Only a failure of the configured endpoint begins this. So it has its turn again after all members have failed.
        """
        if failed_url not in self.urls:
            return []
        now, members = self._seconds(), self.members
        due = [url for url, due_at in members.items() if due_at <= now]
        members.update(dict.fromkeys(due, now + CLIENT_MEMBER_CHECK_SECONDS))
        return due

    def member_checked(self, url: str, cluster: str | None) -> bool:
        """Note the cluster that a member has reported, or None without a response. Return whether it is that of this client."""
        if cluster != self.cluster or url not in self.members:
            self._reachable.discard(url)
            return False
        self._reachable.add(url)
        self._failing.discard(url)
        return True

    @property
    def reaches_members(self) -> bool:
        """Whether another member was reachable when it was last tried."""
        return bool(self._reachable)

    def leader_reported(self, location: str | None, by: str) -> bool:
        """Use a leader that the node `by` has reported. Return whether that is possible.

        If there is no address, or none that the client can use, the nodes forward requests for a while.
        """
        try:
            leader = parse_endpoint(location) if location and not self._is_mounted else None
        except BadAddress:
            leader = None
        if leader is not None and (until := self._unresponsive_until.get(leader, 0.0)) > self._seconds():
            # It has stopped, or only nodes can reach it. Nodes know a new leader before this client does, so they forward.
            self.leader = None
            self._distrusted_until = max(self._distrusted_until, until)
            return False
        # A redirect must not lead from HTTPS to HTTP.
        if leader is None or (by.startswith("https:") and not leader.startswith("https:")):
            self.leader = None
            self._distrusted_until = self._seconds() + LEADER_DISTRUST_SECONDS
            return False
        self.leader = leader
        return True

    def served(self, url: str) -> None:
        """Note that this node has served a request."""
        if url == self.leader:
            self._distrust_seconds = LEADER_DISTRUST_SECONDS

    def failed(self, url: str, is_unreachable: bool = False, is_unresponsive: bool = False) -> None:
        """Choose another node next time. `is_unresponsive` means that this one did not respond in time."""
        self._failing.add(url)
        if is_unreachable:
            self._reachable.discard(url)
        if is_unresponsive:
            self._unresponsive_until[url] = self._seconds() + CLIENT_UNRESPONSIVE_SECONDS
        if url == self.leader:
            self.leader = None
            # Calls that were under way together count once.
            if is_unreachable and url not in self.urls and self.follows_leader:
                self._distrusted_until = self._seconds() + self._distrust_seconds
                self._distrust_seconds = min(2 * self._distrust_seconds, _LONGEST_DISTRUST_SECONDS)
        if url == self.urls[self._current]:
            count, now = len(self.urls), self._seconds()
            following = [(self._current + step) % count for step in range(1, count + 1)]
            responsive = (each for each in following if self._unresponsive_until.get(self.urls[each], now) <= now)
            self._current = next(responsive, following[0])
