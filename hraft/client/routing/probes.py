"""Tells a slow node from a silent one, so that retries do not add to an overload.

An attempt whose response is late stays open. Meanwhile a *probe* asks another node a question that costs it nearly nothing. The
attempt is only given up if that node responds first, although it was asked later. If all nodes are slow, nothing is closed or
repeated. Calls share their probes, and the next attempt uses the connection of the probe.

That connection is a cost, too. So after signs of an overload, the first probe comes after half of the attempt's time.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from math import inf

from hraft import limits
from hraft.client.drivers.interface import NoResponse, NoThread
from hraft.client.errors import ClientError
from hraft.client.routing.endpoints import CLIENT_MEMBER_CHECK_SECONDS, EndpointList
from hraft.client.routing.hedges import Hedge
from hraft.client.routing.scope import Scope
from hraft.client.wire.messages import Request

ANONYMOUS = {"User-Agent": "hraft-client"}
PROBE_PATH = "/readyz/quorum"
#: With the lowest priority, a full node refuses a probe, as it would refuse the call.
_PROBE_HEADERS = {**ANONYMOUS, "Priority": "u=7"}
#: Probes of one attempt, without refused ones. Behind a balancer, the first ones may reach the silent node, too.
_PROBES_COUNT = 3
#: For so long, a probe without a response also stands for later attempts.
_SHARED_SECONDS = 3.0
#: An attempt gets this much more time if the other node cannot serve either. Perhaps both wait for an election.
_NOT_READY_SECONDS = 0.5
#: A probe that takes longer than this shows an overload.
_SLOW_SECONDS = 0.5
#: How long the client expects an overload to last.
_OVERLOAD_SECONDS = 30.0
#: The watches of a node end when it has not responded for so long, although another one has.
_WATCH_SECONDS = 3.0
#: A timer that is later than this shows that the program itself is busy. Then it causes the delay, because a request on a
#: new connection needs so many turns of its event loop.
BUSY_SECONDS, _LAGS_COUNT = 0.1, 8
#: The intervals at which an attempt looks at its probes.
_FIRST_LOOK_SECONDS, _LAST_LOOK_SECONDS = 0.02, 0.5
#: A renewal looks again after at most this share of its remaining time, which its hedge may need.
_LOOK_SHARE = 0.07


class _Probe:
    def __init__(self, url: str, began_at: float) -> None:
        self.url = url
        self.began_at = began_at
        self.has_ended = self.is_refused = self.is_slow = self.is_full = False
        #: After a response: from when on it shows that this way is better than that of an earlier attempt.
        self.wins_at = inf
        #: How long it has taken, if its node can serve requests.
        self.served_seconds = inf


class Probes:
    """The requests with which one client finds out which nodes respond. They have no credentials."""

    def __init__(self, scope: Scope, endpoints: EndpointList, on_late: Callable[[str, float], None]) -> None:
        """`on_late` gets the address and the duration of each attempt whose response is late."""
        self.on_late = on_late
        self.scope = scope
        self.endpoints = endpoints
        self._driver = scope.driver
        self._latest: dict[str, _Probe] = {}
        #: When each address has last responded to an attempt.
        self.heard_at: dict[str, float] = {}
        #: When each address has last responded over a connection that later requests can use. A watch has its own connection.
        self.connection_kept_at: dict[str, float] = {}
        self._checked_at: dict[str, float] = {}
        self.overloaded_until = -inf
        #: For each watch: its node, and what to call with the time since when that node is silent.
        self.watches: dict[object, tuple[str, Callable[[float], object]]] = {}

    def has_heard(self, url: str, since: float) -> bool:
        """Return whether this address has responded to an attempt after that time."""
        return self.heard_at.get(url, -inf) > since

    def has_reached(self, url: str, since: float) -> bool:
        """Return whether this address has responded to a probe that began after that time."""
        probe = self._latest.get(url)
        return probe is not None and probe.began_at >= since and probe.wins_at < inf

    def can_serve(self, url: str, since: float) -> bool:
        """Like `has_reached`, but the response must also say that the node has a quorum."""
        return self.has_reached(url, since) and self._latest[url].served_seconds < inf

    def probe(self, url: str, since: float, known: list[_Probe], is_fresh: bool, lost_until: float = -inf) -> _Probe:
        """Return a probe that is recent or began after `since`, and is not among the known ones. Raises NoThread.

        With `is_fresh`, it has a new connection: what has ended one without notice, such as a firewall, may have ended all.
        A probe without a response is not shared if it began before `lost_until`.
        """
        now, probe = self._driver.seconds(), self._latest.get(url)
        lost_until = max(lost_until, now - _SHARED_SECONDS)
        if probe is None or probe in known or probe.began_at < (since if probe.has_ended else lost_until):
            if is_fresh:
                self._driver.close_idle_connections(url)
            probe = _Probe(url, now)
            self._driver.start(partial(self._send, probe))
            self._latest[url] = probe
        return probe

    async def _send(self, probe: _Probe, seconds: float = limits.CLIENT_TIMEOUT_SECONDS) -> None:
        try:
            stream = await self._driver.send("GET", probe.url + PROBE_PATH, _PROBE_HEADERS, None, seconds, self.scope)
            try:
                if await stream.read(seconds):  # Only a connection whose response was read to its end is kept.
                    await stream.read(seconds)
            finally:
                stream.close()
            now, probe.is_refused = self._driver.seconds(), stream.status in (502, 504)
            probe.is_full = "retry-after" in stream.headers and "x-hraft-cluster" not in stream.headers
            if probe.is_full or now - probe.began_at > _SLOW_SECONDS:
                probe.is_slow, self.overloaded_until = True, now + _OVERLOAD_SECONDS
            if probe.is_full or probe.is_refused:
                return
            # Among nodes that are all slow, one can be faster by chance. So the attempt gets the time of the probe once more.
            probe.wins_at = now + (now - probe.began_at) + (_NOT_READY_SECONDS if stream.status >= 500 else 0.0)
            if stream.status < 500:
                probe.served_seconds = now - probe.began_at
        except ClientError as error:
            probe.is_refused = not (isinstance(error, NoResponse) and error.has_timed_out)
        finally:
            probe.has_ended = True

    def check_watches(self, url: str, since: float) -> None:
        """Let the watches of a node go elsewhere, unless it is only slow. A request has had no response from it `since` then."""

        async def check() -> None:
            if (seconds := since + _WATCH_SECONDS - probe.began_at) > 0 and not is_reached:
                await self._send(probe, seconds)
            # After a quick response, the old connections may have ended without notice, and new ones do no harm.
            for watched_url, leave in () if probe.is_slow else self.watches.copy().values():
                if watched_url == url:
                    leave(since)

        is_watched = any(watched_url == url for watched_url, _ in self.watches.copy().values())
        if is_watched and self.scope.reason is None and self._checked_at.get(url, -inf) < since:
            probe, is_reached = _Probe(url, self._driver.seconds()), self.has_reached(url, since)
            self._checked_at[url] = probe.began_at
            with suppress(NoThread):
                self._driver.start(check)

    def check_members(self, failed_url: str) -> None:
        """Look for a member to replace the endpoint. This runs in the background, so unreachable members delay no call."""
        if self.scope.reason is None:
            for url in self.endpoints.begin_checking_members(failed_url):
                with suppress(NoThread):
                    self._driver.start(partial(self._check_member, url))

    async def _check_member(self, url: str) -> None:
        """Request the name of a member's cluster."""
        cluster, reason, endpoints = None, "it does not belong to this cluster", self.endpoints
        try:
            stream = await self._driver.send("GET", f"{url}/livez", ANONYMOUS, None, CLIENT_MEMBER_CHECK_SECONDS, self.scope)
            stream.close()
            cluster = stream.headers.get("x-hraft-cluster")
        except ClientError as error:
            reason = str(error)
        if not endpoints.member_checked(url, cluster) and self.scope.reason is None:
            self.log_failure(url, f"{url}: {reason}")

    def log_failure(self, url: str, reason: str) -> None:
        """Note why a node did not serve a request. There is a warning if none does."""
        self.scope.log.failed(url, reason, (*self.endpoints.urls, *self.endpoints.members))


class Wait:
    """The wait of one attempt for the first byte of its response."""

    __slots__ = (
        "_deadline",
        "_hedge",
        "_is_background",
        "_look_at",
        "_own",
        "_probe_at",
        "_probes",
        "_request",
        "_sent_at",
        "_silence_seconds",
        "_url",
    )

    def __init__(
        self,
        probes: Probes,
        url: str,
        sent_at: float,
        silence_seconds: float,
        deadline: float,
        request: Request,
        is_background: bool,
        hedge: Hedge | None,
    ) -> None:
        """`is_background` means that the program does not wait for the request."""
        self._probes = probes
        self._request = request
        self._hedge = hedge
        self._is_background = is_background
        self._url = url
        self._sent_at = sent_at
        self._silence_seconds = silence_seconds
        self._deadline = deadline
        self._own: list[_Probe] = []
        #: When the next probe, and the next call of `more_seconds`, are due.
        self._probe_at = self._look_at = sent_at + silence_seconds

    def more_seconds(self) -> float:
        """Return how much longer to wait before asking again, or 0 to give the attempt up."""
        probes, now = self._probes, self._probes.scope.driver.seconds()
        if now >= self._deadline - 0.001 or probes.scope.reason is not None:
            return 0.0
        if self._look_at == self._sent_at + self._silence_seconds:
            probes.on_late(self._url, self._silence_seconds)
        late_seconds, lag_seconds = now - self._sent_at - self._silence_seconds, now - self._look_at
        if self._hedge is not None and self._hedge.response is not None:
            probes.endpoints.prefer(self._hedge.response.url)
            return 0.0
        if self._is_hedged(now):
            return self._look_again(now, late_seconds / 2)
        for probe in self._own:
            if probe.wins_at <= now or (probe.is_full and probe.url != self._url and self._takes_full_node(now)):
                probes.endpoints.prefer(probe.url)
                return 0.0
            if probe.url == self._url and probe.is_refused:  # It takes no connections anymore.
                return 0.0
        try:
            if lag_seconds < BUSY_SECONDS or now - self._probe_at > _LAGS_COUNT * lag_seconds:
                self._probe_if_due(now, self._probe_at)
        except NoThread:
            return 0.0
        return self._look_again(now, late_seconds / 2)

    def _look_again(self, now: float, wanted_seconds: float) -> float:
        if self._hedge is not None:
            wanted_seconds = min(wanted_seconds, (self._deadline - now) * _LOOK_SHARE)
        seconds = min(max(wanted_seconds, _FIRST_LOOK_SECONDS), _LAST_LOOK_SECONDS, self._deadline - now)
        self._look_at = now + seconds
        return seconds

    def responded(self) -> float:
        """Return how long the response has taken. If even a probe is still waiting, the nodes are overloaded."""
        now = self._probes.heard_at[self._url] = self._probes.scope.driver.seconds()
        if not self._request.is_streamed:
            self._probes.connection_kept_at[self._url] = now
        for probe in self._own:
            if not probe.has_ended and now - probe.began_at > _SLOW_SECONDS:
                self._probes.overloaded_until = now + _OVERLOAD_SECONDS
        return now - self._sent_at

    def _is_hedged(self, now: float) -> bool:
        """Start the hedge if a retry after the win of a probe might come too late. Return whether it may still succeed."""
        if (hedge := self._hedge) is None:
            return False
        for probe in self._own:
            seconds = probe.served_seconds
            if not hedge.has_started and now + seconds < self._deadline < max(now, probe.wins_at) + 2 * seconds:
                hedge.start(probe.url)
        return hedge.has_started and not hedge.has_failed

    def _takes_full_node(self, now: float) -> bool:
        """A full node serves a renewal, too, but needs a new connection for each. So that is the last resort."""
        since = now - self._span_seconds / 2
        return self._request.is_renewal and self._sent_at <= since and not self._probes.has_heard(self._url, since)

    @property
    def _span_seconds(self) -> float:
        return min(self._deadline - self._sent_at, limits.CLIENT_TIMEOUT_SECONDS)

    def _probe_if_due(self, now: float, due_at: float) -> None:
        """Probe the other nodes in turn, and then the address of the attempt itself, on another connection."""
        own, endpoints = self._own, self._probes.endpoints
        may_stay = self._is_background and not self._request.is_streamed
        # What has lost this attempt may have lost a probe of that time, too. A renewal has no time to find that out.
        # The price is that the renewals of a client with many leases share fewer probes.
        lost_until = self._sent_at + self._span_seconds / 4 if self._hedge is not None else -inf
        if not own and may_stay and self._probes.has_heard(self._url, self._sent_at):
            # Another call has left a connection that works, while this one may still wait for its handshake.
            # If only a watch has had a response, the idle connections are as old as that of this call, and may be dead, too.
            is_fresh = self._probes.connection_kept_at.get(self._url, -inf) <= self._sent_at
            own.append(self._probes.probe(self._url, self._sent_at, own, is_fresh=is_fresh, lost_until=lost_until))
            self._probe_at = now + self._silence_seconds
            return
        if any(probe.wins_at < inf for probe in own) or sum(not probe.is_refused for probe in own) >= _PROBES_COUNT:
            return
        if now < self._probes.overloaded_until:
            due_at = max(due_at, self._sent_at + self._span_seconds * (2 + sum(not probe.is_refused for probe in own)) / 4)
        # A node that has refused a probe, but has answered another call since, is worth a new probe.
        asked = [probe.url for probe in own if not (probe.is_refused and self._probes.has_heard(probe.url, probe.began_at))]
        url = next((url for url in endpoints.in_order() if url != self._url and url not in asked), self._url)
        has_found_member = asked == [self._url] and url not in endpoints.urls
        if now >= due_at or has_found_member or (own and own[-1].is_refused):
            if not own:
                self._probes.check_members(self._url)
            own.append(self._probes.probe(url, self._sent_at, own, is_fresh=bool(own) or url == self._url, lost_until=lost_until))
            self._probe_at = now + max(_SLOW_SECONDS, min(self._deadline - now, limits.CLIENT_TIMEOUT_SECONDS) / 3)
