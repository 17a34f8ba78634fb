"""Which connection the probe of a late renewal uses."""

from unittest.mock import Mock

import pytest

from hraft.client.drivers.blocking import run
from hraft.client.drivers.interface import NotSent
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


@pytest.mark.parametrize("has_node_responded", [True, False])
@pytest.mark.parametrize("is_renewal", [True, False])
def test_only_the_probes_of_a_renewal_are_urgent(is_renewal, has_node_responded):
    """If its node is silent, the renewal gets its next connection from a probe."""

    async def send(method, url, headers, body, timeout_seconds, scope, patience=None, is_urgent=False):
        are_urgent.append(is_urgent)
        raise NotSent("no handshake", has_timed_out=True)

    scope, are_urgent = Mock(reason=None, driver=Mock(send=send, start=lambda task: run(task()), seconds=lambda: 1.0)), []
    probes = Probes(scope, EndpointList(URL, scope.driver.seconds), lambda url, seconds: None)
    if has_node_responded:
        probes.heard_at[URL] = 0.5
    Wait(probes, URL, 0.0, 1.0, 3.0, Request("POST", "/", is_renewal=is_renewal), True, None).more_seconds()
    assert [is_renewal] == are_urgent


@pytest.mark.parametrize(("url", "is_shared"), [(URL, True), ("https://node0:11000", False)])
def test_a_renewal_does_not_wait_for_the_handshake_of_an_ordinary_probe(url, is_shared):
    scope = Mock(reason=None, driver=Mock(seconds=lambda: 1.0))
    probes = Probes(scope, EndpointList(url, scope.driver.seconds), lambda url, seconds: None)
    ordinary, urgent, *later = (
        probes.probe(url, 0.0, [], is_fresh=False, lost_until=0.0, is_urgent=is_urgent)
        for is_urgent in (False, True, True, False)
    )
    assert is_shared == (urgent is ordinary)
    assert [urgent, urgent] == later
