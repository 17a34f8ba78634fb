"""Proxies with a real browser, with a node that fails, and with the nodes of earlier releases."""

from __future__ import annotations

import http.client

import pytest

from hraft import BlockingClient
from hraft.client.errors import BadKey
from tests.releases import RELEASES, unpack_source
from tests.support.browser import DashboardTab, chromium
from tests.support.client_threads import in_thread
from tests.support.dashboard_steps import try_keys
from tests.support.documented_proxies import KINDS, documented_proxy
from tests.support.key_shapes import check_keys
from tests.support.processes import PATIENCE_SECONDS, wait_until
from tests.support.proxies import needs_nginx, nginx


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


@needs_nginx
@pytest.mark.parametrize("release", RELEASES)
@in_thread
def test_keys_of_every_shape_with_earlier_nodes(cluster, tmp_path, release):
    cluster.release = unpack_source(release, tmp_path / "release")
    [node] = cluster.start(1, "--inmem")
    with BlockingClient(node.http_address) as client:
        check_keys(client, ttl_seconds=None)
    tidying = f"server {{ listen {{address}}; location / {{ proxy_pass http://127.0.0.1:{node.http_port}/; }} }}"
    with nginx(cluster, tidying) as proxy, BlockingClient(proxy.url) as client:
        if release in ("0.1.0", "0.2.0", "0.3.0"):
            with pytest.raises(BadKey, match="a batch is refused"):
                client.delete("a//b")
        else:
            check_keys(client)
        assert b"100" == client.get("a/b").value
