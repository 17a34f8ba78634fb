"""The order in which a call tries the nodes. This module does no I/O.

**What the client remembers only orders the ways. It never removes one.** A `Round` lets each listed endpoint forward the request,
whatever has happened before, and follows at most one redirect. Only safety excludes an address: a member that has not shown that
it belongs to this cluster, and HTTP in place of HTTPS.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable
from contextlib import suppress
from urllib.parse import urlsplit

from msgspec import Struct

from hraft.client.routing.clusters import has_same_ids
from hraft.client.routing.urls import parse_endpoint
from hraft.errors import BadAddress
from hraft.net.addresses import check_no_user

#: A client with one endpoint reads the list of members after its first call, and then at most once in this time.
CLIENT_MEMBERS_INTERVAL_SECONDS = 60.0
#: The timeout for that list, and for the check of a member. A member is checked at most once in this time.
CLIENT_MEMBER_CHECK_SECONDS = 1.0
#: How many members a client keeps.
CLIENT_MEMBERS_COUNT = 8
#: How long the client asks for no redirects after one that has failed. The leader's address may only work between nodes.
REDIRECT_PAUSE_SECONDS = 30.0
#: That time doubles up to this one until a redirect succeeds, because each try can delay a call by seconds.
_LONGEST_REDIRECT_PAUSE_SECONDS = 3600.0
#: A second connection, to the leader, is worth its cost for a client that writes so often within this time.
FREQUENT_WRITES_COUNT, _FREQUENT_WRITES_SECONDS = 8, 10.0


class Way(Struct, frozen=True):
    """An address, and whether the node there should redirect a write to the leader instead of forwarding it."""

    url: str
    may_redirect: bool = False


class EndpointList:
    """The listed endpoints, and what the client has learned about them, the other members and the leader. Threads can share it.

    While a single listed endpoint fails, the other members replace it. Their addresses may only work between nodes, or lead to
    another program on the client's network. So a member is only used after it has responded with the name of this cluster.

    `seconds` is the clock. `chance`, in [0, 1), selects the order of the endpoints and members, to spread the clients.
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
        self._chance = chance
        self._order = _shuffled(self.urls, chance)
        self._written_at: deque[float] = deque(maxlen=FREQUENT_WRITES_COUNT)
        #: The endpoints and members that have not served their last request, the earliest first, and whether each was silent.
        self._failures: dict[str, bool] = {}
        #: Whether any node has served a request, so that the endpoints are known to be right.
        self.has_served = False
        self.leader: str | None = None
        self._redirects_paused_until = float("-inf")
        self._redirect_pause_seconds = REDIRECT_PAUSE_SECONDS
        #: The cluster of this client as in X-Hraft-Cluster, and where each endpoint was seen last. None: not known yet.
        self.cluster: str | None = None
        self._clusters: dict[str, str] = {}
        #: The other members, and when each is checked again. Threads share this, so it is replaced when members change.
        self.members: dict[str, float] = {}
        self._members_due_at = float("-inf")
        #: The members that have passed their check, and have not been unreachable since.
        self._checked: set[str] = set()

    def __len__(self) -> int:
        return len(self.urls)

    # --- the order -------------------------------------------------------------------------------

    def in_order(self) -> tuple[str, ...]:
        """Return all listed endpoints and checked members. Those that have failed come last, and the silent ones at the end."""
        urls = self._order
        if self._checked:
            urls += tuple(url for url in self.members if url in self._checked)
        if not self._failures:
            return urls
        ranks = {url: (1 + is_silent, place) for place, (url, is_silent) in enumerate(self._failures.copy().items())}
        return tuple(sorted(urls, key=lambda url: ranks.get(url, (0, 0))))

    def served(self, url: str) -> None:
        """Note that this node has served a request."""
        self.has_served = True
        self._failures.pop(url, None)

    def prefer(self, url: str) -> None:
        """Try this node first from now on."""
        self._failures.pop(url, None)
        self._order = tuple(sorted(self._order, key=url.__ne__))

    def failed(self, url: str, is_unreachable: bool = False, is_silent: bool = False) -> None:
        """Try the other nodes before this one. `is_silent` means that it did not respond in time."""
        self._failures.pop(url, None)
        if url in self.urls or url in self.members:
            self._failures[url] = is_silent
        if is_unreachable:  # Another program may get its address.
            self._checked.discard(url)
        if url == self.leader:
            self.leader = None

    # --- the leader ------------------------------------------------------------------------------

    def note_write(self) -> bool:
        """Note that a write begins. Return whether it should look for the leader; a rare one lets any node forward it."""
        times, now = self._written_at, self._seconds()
        times.append(now)
        return self.leader is not None or (len(times) == times.maxlen and now - times[0] < _FREQUENT_WRITES_SECONDS)

    @property
    def follows_leader(self) -> bool:
        """Whether the first node of a call should redirect a write to the leader instead of forwarding it."""
        return not self._is_mounted and self._seconds() >= self._redirects_paused_until

    def safe_url(self, address: str | None, by: str) -> str | None:
        """Return the URL for an address that the node `by` has reported, unless it is invalid or leads from HTTPS to HTTP."""
        with suppress(BadAddress):
            url = parse_endpoint(address or "")
            if not self._is_mounted and (url.startswith("https:") or not by.startswith("https:")):
                return url
        return None

    def is_downgrade(self, url: str) -> bool:
        """Return whether this node has no TLS although all listed endpoints have it."""
        return not url.startswith("https:") and all(named.startswith("https:") for named in self.urls)

    def redirect_succeeded(self, url: str) -> None:
        """Send the next writes to this node first."""
        self.leader = url
        self._redirects_paused_until, self._redirect_pause_seconds = float("-inf"), REDIRECT_PAUSE_SECONDS

    def redirect_failed(self) -> None:
        """Let the nodes forward writes for a while."""
        self.leader = None
        if self.follows_leader:  # Calls that were under way together count once.
            self._redirects_paused_until = self._seconds() + self._redirect_pause_seconds
            self._redirect_pause_seconds = min(2 * self._redirect_pause_seconds, _LONGEST_REDIRECT_PAUSE_SECONDS)

    # --- the cluster and its other members -------------------------------------------------------

    def is_in_cluster(self, url: str, cluster: str | None) -> bool:
        """Return whether a node that reports this cluster belongs to the cluster of this client.

        If that cluster has replaced the one of this client, the client changes to it. Nodes of earlier releases report None.
        """
        if cluster is None:
            return True
        if not self.may_use(url, cluster):
            return False
        if cluster != self.cluster:
            self.cluster = cluster
            self._keep_members([])
            self._members_due_at = float("-inf")
        return True

    def may_use(self, url: str, cluster: str) -> bool:
        """Note the cluster of a node, and return whether it is the cluster of this client or has replaced that one.

        A cluster counts as replaced if no other endpoint was last seen in it. Nodes that fail do not prevent this if the new
        cluster was created from the data of the old one: `hraft recover` is for clusters whose other nodes are lost.
        """
        if url in self.urls:
            self._clusters[url] = cluster
        if cluster != self.cluster:
            others = {other for other, known in list(self._clusters.items()) if known == self.cluster and other != url}
            if others.difference(self._failures) if has_same_ids(self.cluster, cluster) else others:
                self._checked.discard(url)
                return False
        return True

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
        """Keep the members that the node `by` has reported."""
        urls = [url for address in addresses if (url := self.safe_url(address, by)) and url not in self.urls]
        self._keep_members(list(_shuffled(tuple(urls[:CLIENT_MEMBERS_COUNT]), self._chance)))

    def _keep_members(self, urls: list[str]) -> None:
        for url in self.members.keys() - urls:
            self._failures.pop(url, None)
        self.members = {url: self.members.get(url, float("-inf")) for url in urls}
        self._checked.intersection_update(urls)

    def begin_checking_members(self, failed_url: str) -> list[str]:
        """Return the members that the caller should check now. Only a failure of the listed endpoint begins this."""
        if failed_url not in self.urls:
            return []
        now, members = self._seconds(), self.members
        due = [url for url, due_at in members.items() if due_at <= now]
        members.update(dict.fromkeys(due, now + CLIENT_MEMBER_CHECK_SECONDS))
        return due

    def member_checked(self, url: str, cluster: str | None) -> bool:
        """Note the cluster that a member has reported, or None without a response. Return whether it is that of this client."""
        if cluster != self.cluster or url not in self.members:
            self._checked.discard(url)
            return False
        self._checked.add(url)
        self._failures.pop(url, None)
        return True

    @property
    def reaches_members(self) -> bool:
        """Whether another member was reachable when it was last tried."""
        return bool(self._checked)


def _shuffled(urls: tuple[str, ...], chance: float) -> tuple[str, ...]:
    """Return one of all orders. With a mere rotation, all clients of a failed node would go to the same other one."""
    rest, order = list(urls), []
    while rest:
        place, chance = divmod(chance * len(rest), 1)
        order.append(rest.pop(int(place)))
    return tuple(order)


class Round:
    """The ways of one call between two pauses. Report what became of each way before you ask for the next one.

    A write begins at the last known leader. With `may_redirect`, the first node is asked for a redirect, which makes the later
    calls faster. The order of the other nodes is looked up at each step, so that calls learn from each other.
    """

    __slots__ = ("_endpoints", "_next", "_postponed", "_reported", "_tried", "_way")

    def __init__(self, endpoints: EndpointList, is_write: bool, may_redirect: bool = False) -> None:
        self._endpoints = endpoints
        url = (is_write and endpoints.leader) or endpoints.in_order()[0]
        self._way = Way(url, may_redirect and endpoints.follows_leader)
        self._next: Way | None = self._way
        #: The nodes that have had their turn. One that has redirected the request because it was asked to has not.
        self._tried: set[str] = set()
        #: The target of this round's redirect, and whether the other nodes come first.
        self._reported: str | None = None
        self._postponed = False

    def next(self) -> Way | None:
        """Return the next way, or None at the end of the round."""
        way, self._next = self._next, None
        if way is None:
            last = (self._reported,) if self._postponed and self._reported else ()
            way = next((Way(url) for url in (*self._endpoints.in_order(), *last) if url not in self._tried), None)
        if way is not None:
            self._way = way
            self._tried.add(way.url)
        return way

    def served(self) -> None:
        """The node has given a final response."""
        self._endpoints.served(self._way.url)
        if self._is_following:
            self._endpoints.redirect_succeeded(self._way.url)

    def failed(self, is_unreachable: bool = False, is_silent: bool = False) -> None:
        """The node has not served the request. The arguments are those of `EndpointList.failed`."""
        self._endpoints.failed(self._way.url, is_unreachable, is_silent)
        if self._is_following:
            self._endpoints.redirect_failed()

    def switch(self, url: str) -> None:
        """A copy of the request has gone to this node. What is reported next is about that."""
        self._way = Way(url)

    def repeat(self) -> None:
        """The same way should be tried again."""
        self._next = self._way

    def redirected(self, address: str | None) -> bool:
        """The node has named the leader, perhaps without an address. Return whether that is the next way.

        Nodes with --no-forward do this without being asked.
        """
        endpoints, way = self._endpoints, self._way
        if way.may_redirect:
            self._tried.discard(way.url)
        url = endpoints.safe_url(address, way.url)
        if url is None or url == way.url or self._reported is not None:
            endpoints.redirect_failed()
            return False
        self._reported = url
        self._postponed = url in self._tried or not endpoints.follows_leader
        endpoints.leader = None
        if not self._postponed:
            self._next = Way(url, way.may_redirect)
        return not self._postponed

    @property
    def _is_following(self) -> bool:
        return self._way.url == self._reported
