"""The probes of a late renewal: how many are sent, and which connection they use."""

from math import inf
from unittest.mock import Mock, call

import pytest

from hraft.client.routing.endpoints import EndpointList
from hraft.client.routing.probes import Probes, Wait
from hraft.client.wire.messages import Request

URL = "http://node0:11000"


@pytest.mark.parametrize("is_streamed", [True, False], ids=["after a watch", "after a call"])
def test_a_probe_only_uses_an_idle_connection_if_a_later_call_has_left_one(is_streamed):
    """A firewall has dropped all connections. A watch that works since then has left no connection for other requests."""
    scope = Mock(reason=None)
    probes = Probes(scope, EndpointList(URL, scope.driver.seconds), lambda url, seconds: None)
    renewal = Wait(probes, URL, 0.0, 1.0, 3.0, Request("POST", "/v1/leases/1/keepalive", is_renewal=True), True, None)
    scope.driver.seconds.return_value = 0.5
    Wait(probes, URL, 0.4, 1.0, 3.0, Request("GET", "/", is_streamed=is_streamed), True, None).responded()
    scope.driver.seconds.return_value = 1.0
    renewal.more_seconds()
    assert (1, is_streamed) == (scope.driver.start.call_count, scope.driver.close_idle_connections.called)


def probed_urls(scheme="https", is_renewal=True, has_connection=False, has_watch=False, is_overloaded=False, connects_at=inf):
    """Return the nodes that a request probes in the first eight seconds of its ten, if no new connection is accepted."""
    scope, urls = Mock(reason=None), [f"{scheme}://node{number}:11000" for number in range(3)]
    clock = scope.driver.seconds
    clock.return_value = 3.3
    probes = Probes(scope, EndpointList(urls, clock), lambda url, seconds: None)
    if has_connection:
        probes.connection_kept_at[urls[0]] = -5.0
    if has_watch:
        probes.heard_at[urls[0]] = 1.0
    if is_overloaded:
        probes.overloaded_until = 30.0
    wait = Wait(probes, urls[0], 0.0, 3.3, 10.0, Request("POST", "/", is_renewal=is_renewal), True, None)
    while clock.return_value < 8:
        clock.return_value += wait.more_seconds()
        if clock.return_value > connects_at:  # Another call has got a connection, which no probe may close.
            probes.connection_kept_at[urls[0]] = connects_at
            assert call(urls[0]) not in scope.driver.close_idle_connections.call_args_list
    return [started.args[0].args[0].url for started in scope.driver.start.call_args_list]


@pytest.mark.parametrize("case", [{}, {"has_watch": True}, {"is_overloaded": True}, {"connects_at": 4}], ids=str)
def test_a_renewal_that_needs_a_tls_connection_tries_about_once_a_second(case):
    """Its node has failed, and newer connections overtake its own in the queues of the other nodes."""
    urls = probed_urls(**case)
    assert 5 <= len(urls) <= 9
    assert max(map(urls.count, urls)) <= 3, "any one node may be silent"


@pytest.mark.parametrize("case", [{"scheme": "http"}, {"is_renewal": False}, {"has_connection": True}], ids=str)
def test_other_late_requests_open_few_connections(case):
    assert 3 == len(probed_urls(**case))
