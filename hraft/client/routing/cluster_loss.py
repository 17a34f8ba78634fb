"""`ClusterLoss`: finds out whether the cluster of a client is gone, before the client moves to a related one.

Errors of the own nodes do not show that, because an election causes the same errors as a lost majority. The related cluster may
be a restore by mistake, which lacks the client's writes although its revision is higher. So the client asks its other nodes
whether they still have a majority.

The check runs in the background, and always gives each node its full time. A call that ends earlier cannot take a slow node for
a lost one, and a later call can use the result.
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
from hraft.client.wire.messages import Response, problem_document


class ClusterLoss:
    """The check of one client. Threads can share it; at worst, two of them start the same check."""

    def __init__(self, scope: Scope, endpoints: EndpointList, discover: Callable[[str], Awaitable[Response]]) -> None:
        """`discover` requests /v1/discovery from an address, and gives up after CLIENT_MEMBER_CHECK_SECONDS."""
        self._scope = scope
        self._endpoints = endpoints
        self._discover = discover
        #: The cluster that a check has found to be gone. The caller resets this whenever a node serves a request.
        self.lost_cluster: str | None = None
        #: The end of the last check, and the time by which it must have ended.
        self._ended: Latch | None = None
        self._running_until = -inf

    async def is_lost(self, other_url: str, deadline: float, scope: Scope) -> bool:
        """Return whether the cluster of the client is known to be gone. `other_url` belongs to the related cluster."""
        driver, endpoints, cluster = scope.driver, self._endpoints, self._endpoints.cluster
        urls = [url for url in dict.fromkeys((*endpoints.in_order(), *endpoints.members)) if url != other_url]
        if not urls or self.lost_cluster == cluster:
            return True
        ended = self._ended
        with suppress(NoThread):
            if ended is None or ended.is_set() or driver.seconds() > self._running_until:
                ended = driver.latch()
                driver.start(partial(self._check, cluster, urls, ended))
                self._ended, self._running_until = ended, driver.seconds() + len(urls) * CLIENT_MEMBER_CHECK_SECONDS
            await scope.pause(min(deadline, self._running_until + CLIENT_MEMBER_CHECK_SECONDS) - driver.seconds(), ended)
        return self.lost_cluster == cluster

    async def _check(self, cluster: str | None, urls: list[str], ended: Latch) -> None:
        try:
            for url in urls:
                with suppress(NoResponse, BadResponse):
                    if _has_majority(await self._discover(url), cluster):
                        return
            if self._scope.reason is None:
                self.lost_cluster = cluster
        finally:
            ended.set()


def _has_majority(response: Response, cluster: str | None) -> bool:
    """Return whether a node belongs to this cluster, and reports a leader or a majority that will elect one."""
    claim = problem_document(response).get("claim")
    if response.cluster != cluster or not isinstance(claim, dict):
        return False
    # Such a node has started with old data, and waits because the other cluster has replaced its own.
    is_waiting = claim.get("is_paused") and not claim.get("is_serving")
    return bool(claim.get("has_leader") or claim.get("has_majority")) and not is_waiting
