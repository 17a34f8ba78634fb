"""Checks that the client's cluster is really gone before the client switches to a related cluster.

A related cluster stems from the same data, by `hraft restore` or `hraft recover`. It may have been restored by mistake, and then
it lacks the client's writes although its revision is higher. Errors from the client's own nodes do not prove that their cluster
is gone, because an election causes the same errors as a lost majority. So the client asks its other nodes whether they still have
a majority.

The check runs in the background, and always gives each node its full timeout. So a call with a short deadline cannot mistake a
slow node for a lost node, and a later call can use the result. All nodes are asked at once, because they may all be unreachable
from behind a load balancer, and their timeouts could then add up to more than the deadline of a call.

If the client cannot start a thread, the calling thread asks the nodes one after another. The call may then exceed its deadline,
because a check that ended at a short deadline would never find that unresponsive nodes are lost.

The check takes up to a second, or up to five seconds if the recent responses were slow. Calls with a shorter deadline fail until
the check has finished. Without threads, it takes that time for each unresponsive node.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from math import inf

from hraft.client.drivers.interface import Latch, NoResponse, NoThread
from hraft.client.errors import BadResponse
from hraft.client.routing.endpoints import CLIENT_MEMBER_CHECK_SECONDS, EndpointList
from hraft.client.routing.scope import Scope
from hraft.client.wire.messages import Response
from hraft.cluster_identity import read_claim


class ClusterLoss:
    """Checks whether a client's cluster is gone. Thread-safe: at worst, two threads start the same check."""

    def __init__(self, scope: Scope, endpoints: EndpointList, discover: Callable[[str], Awaitable[Response]]) -> None:
        """`discover(url)` must request /v1/discovery from `url`, with a timeout of at least CLIENT_MEMBER_CHECK_SECONDS."""
        self._scope = scope
        self._endpoints = endpoints
        self._discover = discover
        #: The id of the cluster that a check has found to be gone. `Caller` resets it whenever a call gets its final response.
        self.lost_cluster: str | None = None
        #: Set when the most recent check has finished.
        self._ended: Latch | None = None
        #: The time by which the most recent check should have finished.
        self._running_until = -inf

    async def is_lost(self, other_url: str, deadline: float, scope: Scope) -> bool:
        """Return whether the client's cluster is known to be gone. Start a check if needed.

        Wait for a check in the background at most until `deadline`. A check in the calling thread always runs to its end.

        `other_url` is the node that has responded from the related cluster. The check skips that node.
        """
        driver, endpoints, cluster = scope.driver, self._endpoints, self._endpoints.cluster
        urls = [url for url in dict.fromkeys((*endpoints.in_order(), *endpoints.members)) if url != other_url]
        if not urls or self.lost_cluster == cluster:
            return True
        ended = self._ended
        if ended is None or ended.is_set() or driver.seconds() > self._running_until:
            ended = driver.latch()
            possibly_alive = set(urls)
            for url in urls:
                check = partial(self._check_node, cluster, url, possibly_alive, ended)
                try:
                    driver.start(check)
                except NoThread:
                    if not ended.is_set():  # Once a node has reported a majority, the other nodes need not be asked.
                        await check()
            self._ended, self._running_until = ended, driver.seconds() + CLIENT_MEMBER_CHECK_SECONDS
        await scope.pause(min(deadline, self._running_until + CLIENT_MEMBER_CHECK_SECONDS) - driver.seconds(), ended)
        return self.lost_cluster == cluster

    async def _check_node(self, cluster: str | None, url: str, possibly_alive: set[str], ended: Latch) -> None:
        """Ask one node. `possibly_alive` is shared by all requests of one check, and the cluster is gone when it becomes empty.

        A node that reports a majority stays in the set, and ends the check at once.
        """
        with suppress(NoResponse, BadResponse):
            if _has_majority(await self._discover(url), cluster):
                ended.set()
                return
        possibly_alive.discard(url)
        if not possibly_alive:
            if self._scope.reason is None:
                self.lost_cluster = cluster
            ended.set()


def _has_majority(response: Response, cluster: str | None) -> bool:
    """Return whether a /v1/discovery response comes from `cluster`, and reports a leader or a majority to elect one."""
    claim = read_claim(response.body, response.cluster)
    if response.cluster != cluster or claim is None:
        return False
    # A node that is paused and not serving does not count. Typically, it has started with old data, and is waiting because
    # another cluster has replaced its cluster.
    is_waiting = claim.is_paused and not claim.is_serving
    return bool(claim.has_leader or claim.has_majority) and not is_waiting
