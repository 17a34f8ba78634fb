"""Proxies with a real browser, and with a node that fails."""

import http.client

import pytest

from tests.support.browser import DashboardTab, chromium
from tests.support.dashboard_steps import try_keys
from tests.support.documented_proxies import KINDS, documented_proxy
from tests.support.processes import PATIENCE_SECONDS, wait_until

pytestmark = pytest.mark.long


@pytest.mark.parametrize("kind", KINDS)
def test_the_dashboard(cluster, kind):
    with documented_proxy(cluster, kind) as proxy, chromium() as browser:
        tab = DashboardTab(browser, proxy.address, "https", ignore_https_errors=True)
        tab.wait_for("#state", "Healthy")
        try_keys(cluster, tab)
        assert ([], []) == (tab.complaints, tab.foreign)


@pytest.mark.parametrize("kind", KINDS)
def test_the_proxy_avoids_a_dead_node(cluster, kind):
    def is_written():
        connection = http.client.HTTPSConnection(proxy.address, timeout=PATIENCE_SECONDS, context=cluster.context)
        try:
            connection.request("PUT", "/v1/kv/a", b"1")
            return connection.getresponse().status == 200
        except OSError:
            return False
        finally:
            connection.close()

    with documented_proxy(cluster, kind, 3) as proxy:
        cluster.leader().kill()
        wait_until(lambda: all(is_written() for _ in range(9)), "nine writes in a row succeed")
