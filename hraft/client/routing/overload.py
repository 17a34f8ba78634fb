"""The rules that spare connections. An overloaded node serves its open connections, but lets new ones wait.

1. While the nodes are busy, a background call waits for the open connection, behind any lease renewal (`wait_for_connection`).
2. A background check begins when no other call is running (`wait_until_idle`).
3. A background call whose connection fails stays at its node if that node still responds (`no_response`).
4. A watch always needs a new connection. Its failure or success does not move the other calls (`no_response`, `watch_served`).
   `Probes.spares_connection` has the condition, because probes follow this rule, too.
5. A background watch waits longer for its connection (`watch_seconds`).
6. The member list gets more time or is read later, because a timeout closes the connection (`member_list_seconds`).
7. While all nodes return errors, connections are not replaced for each retry (`reconnect`).
"""

from math import inf
from typing import Protocol

from hraft.client.drivers.interface import IDLE_SECONDS, NoResponse, NotSent
from hraft.client.routing.endpoints import CLIENT_MEMBER_CHECK_SECONDS, CLIENT_MEMBERS_INTERVAL_SECONDS, EndpointList, Round
from hraft.client.routing.probes import Probes
from hraft.client.routing.scope import Scope
from hraft.client.routing.timeouts import ResponseTimes
from hraft.client.wire.messages import Request
from hraft.limits import CLIENT_TIMEOUT_SECONDS

#: While all endpoints return errors, a client with several endpoints waits this long before it replaces its connections. The time
#: is enough for a leader election.
_RECONNECT_SECONDS = 2.0
#: If a node has responded within this time, but is slow to accept the connection of a background watch, the node is assumed to be
#: busy and not down.
_RECENT_RESPONSE_SECONDS = 10.0
#: The nodes count as busy if their responses can take longer than this.
_BUSY_RESPONSE_SECONDS = 0.3
#: The longest waits of rules 1 and 2, and the interval at which they check whether the connection has become free.
_CONNECTION_WAIT_SECONDS, _CHECK_WAIT_SECONDS, _POLL_SECONDS = 8.0, 30.0, 0.1
#: While the nodes are busy, a background watch waits this many times as long for its connection. An overloaded node starts
#: its newest connections first, so each retry of a watch would overtake the connections for which programs are waiting.
#: A larger factor would leave a mirror outdated for too long if the request of its watch is lost.
_BUSY_WATCH_FACTOR = 1.5
#: The longest time by which reading the member list from a slow node may delay the result of a call.
_LONGEST_MEMBERS_READ_SECONDS = 5.0
#: A client with more concurrent calls than this already has several connections, so a call need not wait for a free connection.
_FEW_CALLS_COUNT = 6


class CallInProgress(Protocol):
    """What the rules need to know about a call."""

    request: Request
    scope: Scope
    started_at: float
    uses_shared_connection: bool


class OverloadRules:
    """The state of the rules above for one client."""

    def __init__(self, probes: Probes, endpoints: EndpointList, calls: set[CallInProgress]) -> None:
        self._probes = probes
        self._endpoints = endpoints
        self._calls = calls
        self._driver = probes.scope.driver
        self.response_times = ResponseTimes()
        #: When a response last took longer than the usual timeout for reading the member list.
        self._overlong_response_at = -inf
        #: When idle connections are replaced with new ones, unless a node has served a request by then.
        self._reconnect_at = inf
        #: When the client's idle second connection closes. It is opened when a background call overlaps another call.
        self._has_spare_until = -inf

    @property
    def _are_nodes_busy(self) -> bool:
        return (self.response_times.longest_seconds or 0.0) > _BUSY_RESPONSE_SECONDS

    def responded(self, request: Request, sent_at: float, has_used_spare: bool) -> None:
        """Record the final response to a request. `has_used_spare` means that it has come over a second connection."""
        now = self._driver.seconds()
        self._reconnect_at = inf
        if has_used_spare:
            self._has_spare_until = now + IDLE_SECONDS
        if not request.is_long_running:
            self.response_times.add(now - sent_at)
            if now - sent_at > CLIENT_MEMBER_CHECK_SECONDS:
                self._overlong_response_at = now

    async def wait_for_connection(self, call: CallInProgress, deadline: float) -> bool:
        """Wait until other calls have finished with the client's only connection. Return True if `call` needs a second one."""
        if len(self._calls) > _FEW_CALLS_COUNT:
            return True
        seconds, times = deadline - call.started_at, self.response_times
        # Wait for at most a third of this call's time, because the call that occupies the connection may never get a response.
        # Extend the wait, up to half of the time, only if responses usually take that long.
        share_seconds = max(seconds / 3, min(seconds / 2, times.longest_seconds or 0.0))
        until = call.started_at + min(_CONNECTION_WAIT_SECONDS, share_seconds, seconds - 1.5 * (times.mean_seconds or 0.0))
        while (count := sum(each.uses_shared_connection for each in set(self._calls))) or self._yields_to_renewal(call):
            may_wait = self._are_nodes_busy and self._has_spare_until <= self._driver.seconds() < until
            if count > 1 or not may_wait or call.scope.reason is not None:
                return True
            await call.scope.pause(_POLL_SECONDS)
        return False

    def _yields_to_renewal(self, call: CallInProgress) -> bool:
        return not call.request.is_renewal and any(each.request.is_renewal for each in set(self._calls))

    async def wait_until_idle(self, scope: Scope) -> None:
        """Wait for a moment without calls. A program that is starting makes one call after another on its only connection."""
        until = self._driver.seconds() + _CHECK_WAIT_SECONDS
        while scope.reason is None and self._driver.seconds() < until:
            if all(call.request.is_streamed for call in set(self._calls)):
                break
            await scope.pause(_POLL_SECONDS)

    def no_response(self, call: CallInProgress, routes: Round, error: NoResponse, sent_at: float, is_first: bool) -> bool:
        """Decide whether a call stays at the node that has not responded, tell `routes`, and return True if the call stays.

        `is_first` means that no earlier attempt of the call has timed out.
        """
        probes, request, url = self._probes, call.request, routes.url
        is_sent, is_reached = not isinstance(error, NotSent), probes.has_reached(url, sent_at)
        if (is_sent or error.has_timed_out) and probes.spares_connection(request, url, sent_at):
            return False  # The watch tries the next node, and the other calls stay where they are.
        if is_sent:
            # If the node has passed a health probe, only the connection was lost. Trying the nodes that have not responded to
            # their probes would use up the time left on the lease.
            others = (probes.has_reached(other, call.started_at) for other in self._endpoints.in_order() if other != url)
            stays = (request.is_renewal or request.is_hedged) and is_first and probes.can_serve(url, sent_at) and not any(others)
        else:
            # If the node still responds on its open connections, failing over would force all calls to open new connections.
            stays = call.scope.is_background and (is_reached or probes.has_responded(url, sent_at))
        if stays:
            routes.repeat()
        else:
            # A node that has responded to a probe during this call is more likely waiting for another node, such as the leader.
            is_unresponsive = error.has_timed_out and not probes.has_reached(url, call.started_at)
            routes.failed(is_unreachable=not is_sent, is_unresponsive=is_unresponsive)
        if is_sent and not is_reached:
            # If a load balancer or a network change has silently dropped this connection, it has dropped the idle ones as well.
            self._driver.close_idle_connections(url)
        return stays

    def watch_served(self, request: Request, routes: Round, url: str) -> None:
        """Record the success of a watch, unless that could move the other calls from their working connection back to `url`."""
        first = self._endpoints.in_order()[0]
        if url == first or not self._probes.spares_connection(request, first, self._driver.seconds()):
            routes.served()

    def watch_seconds(self, url: str, now: float, deadline: float) -> float | None:
        """Return a long timeout for a background watch if the nodes are busy rather than down, and otherwise None.

        Failing over would gain nothing, because a watch needs a new connection at any other node as well. And a probe could
        occupy the connection that the next lease renewal needs.
        """
        seconds, since = max(0.001, min(deadline - now, CLIENT_TIMEOUT_SECONDS)), now - _RECENT_RESPONSE_SECONDS
        if self._probes.has_responded(url, since):
            return seconds * _BUSY_WATCH_FACTOR if self._are_nodes_busy else seconds
        if self._are_nodes_busy and self._probes.has_responded(self._endpoints.in_order()[0], since):
            return seconds
        return None

    @property
    def side_request_seconds(self) -> float:
        """The time that a request about the cluster needs, judging by the recent responses."""
        return min(2 * (self.response_times.longest_seconds or 0.0), _LONGEST_MEMBERS_READ_SECONDS)

    def member_list_seconds(self, deadline: float) -> float:
        """Return the timeout for reading the member list within a call, or 0 to leave that read to a later call."""
        now = self._driver.seconds()
        needed_seconds, spare_seconds = self.side_request_seconds, (deadline - now) / 2
        was_overlong = now < self._overlong_response_at + CLIENT_MEMBERS_INTERVAL_SECONDS
        if was_overlong and needed_seconds > spare_seconds and self._endpoints.has_member_list:
            return 0.0
        return min(max(needed_seconds, CLIENT_MEMBER_CHECK_SECONDS), spare_seconds)

    def reconnect(self) -> None:
        """Close the idle connections: at once with a single endpoint, and every `_RECONNECT_SECONDS` with several.

        Behind a load balancer or an outdated DNS name, a reused connection would reach the same failing node on every retry.
        """
        now = self._driver.seconds()
        self._reconnect_at = min(self._reconnect_at, now + _RECONNECT_SECONDS)
        if len(self._endpoints) == 1 or now >= self._reconnect_at:
            self._reconnect_at = now + _RECONNECT_SECONDS
            self._driver.close_idle_connections()
