"""Which connection the probe of a late renewal uses."""

from unittest.mock import Mock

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
