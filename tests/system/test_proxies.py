"""Real nginx and haproxy before a node: as in the manual, and with common mistakes."""

import asyncio
import json
import subprocess
from concurrent.futures import ThreadPoolExecutor
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import pytest

from hraft import AsyncioClient, BlockingClient
from hraft.client.errors import BadKey, OutcomeUnknown
from hraft.client.transactions import Put
from tests.support import certificates
from tests.support.client_threads import in_thread
from tests.support.documented_proxies import KINDS, documented_proxy
from tests.support.etcdctl import command, etcdctl, needs_etcd
from tests.support.key_shapes import check_keys
from tests.support.processes import PATIENCE_SECONDS, wait_until
from tests.support.proxies import needs_haproxy, needs_nginx, nginx, plain_nginx

pytestmark = pytest.mark.long


@needs_etcd
@pytest.mark.parametrize("kind", KINDS)
@in_thread
def test_the_configurations_of_the_manual(cluster, kind):
    with documented_proxy(cluster, kind) as proxy:
        url, ca = f"https://{proxy.address}", certificates.ca()

        def opened(path, body=None):
            request = Request(url + path, body, {"Origin": url})
            return urlopen(request, timeout=PATIENCE_SECONDS, context=cluster.context)

        with BlockingClient(url, cacert=ca) as client:
            check_keys(client)
            client.put("/large", largest := b"x" * 2**20)  # No batch has room for it.
            assert largest == client.get("/large").value
            assert () == client.get_many(start=b"\xfd" * 1024, end=b"\xff" * 1024, after=b"\xfe" * 1024).pairs
            with client.watch("w") as watch, opened("/v3/watch", b'{"create_request":{"key":"dw=="}}') as stream:
                assert json.loads(stream.readline())["result"]["created"]
                etcdctl(url, "--cacert", ca, "put", "w", "1")
                change = next(watch)
                assert b"1" == change.events[0].record.value
                assert json.loads(stream.readline())["result"]["events"]
            assert not client._wrapped._caller.endpoints.reaches_members, "the client has not gone past the proxy"
        words = command(url, "--cacert", ca, "watch", "--rev", str(change.revision + 1), "w")
        with subprocess.Popen(words, stdout=subprocess.PIPE) as watching:
            try:
                assert b"PUT\n" == watching.stdout.readline()
            finally:
                watching.kill()
        assert "held\n" == etcdctl(url, "--cacert", ca, "lock", "l", "echo", "held")
        with opened("/v1/events") as events:
            assert b"event: figures\n" in events


def below_a_path(node, more=""):
    """Return an nginx configuration that serves the node below a path.

    nginx normalizes paths if `proxy_pass` has a path. Clients never bypass an endpoint with a path.
    """
    return f"server {{ listen {{address}}; location /store/ {{ proxy_pass http://127.0.0.1:{node.http_port}/; }} {more} }}"


@needs_nginx
@in_thread
def test_calls_reach_their_own_keys_although_paths_are_tidied(cluster):
    async def count(url):
        async with AsyncioClient(url) as client:
            sums = await asyncio.gather(*(client.increment("hits//login") for _ in range(20)))
            return [*sorted(sums), await client.increment("hits//login")]

    [node] = cluster.start(1, "--inmem")
    with nginx(cluster, below_a_path(node)) as proxy, BlockingClient(f"{proxy.url}/store") as client:
        check_keys(client)
        assert list(range(1, 22)) == asyncio.run(count(f"{proxy.url}/store"))
        client.txn(then=[Put("a//b", large := b"x" * 600_000)])
        for call in (lambda: client.get("a//b"), lambda: client.put("a//b", large)):
            with pytest.raises(BadKey, match=r"proxy .* 'a//b', and the value is too large"):
                call()
        with pytest.raises(OutcomeUnknown, match="proxy"):
            client.delete("a//b", want_previous=True)
        assert b"100" == client.get("a/b").value


@needs_nginx
@in_thread
def test_without_batches_only_the_keys_that_would_change_are_refused(cluster):
    [node] = cluster.start(1, "--inmem")
    configuration = below_a_path(node, "merge_slashes off; location /store/v1/batch { return 404; }")
    with nginx(cluster, configuration) as proxy, BlockingClient(f"{proxy.url}/store") as client:
        check_keys(client, [b"/a", b"a//b", b"a/"])
        for call in (client.get, client.ttl, client.increment, client.delete):
            with pytest.raises(BadKey, match="a batch is refused with status 404"):
                call("a/./b")
        assert b"100" == client.get("a/b").value


@needs_haproxy
def test_haproxy_forwards_connections_although_all_health_checks_fail(cluster):
    """In an overload, the checks time out, while the nodes still serve renewals. Here, they fail for lack of a quorum."""
    with documented_proxy(cluster, "haproxy", nodes_count=2) as proxy:
        cluster.nodes[1].kill()
        wait_until(lambda: " 0 active and " in proxy.log(), "haproxy has no healthy node")
        with urlopen(f"https://{proxy.address}/livez", timeout=PATIENCE_SECONDS, context=cluster.context) as response:
            assert 200 == response.status


@needs_nginx
def test_the_refusal_of_a_page_behind_a_proxy_names_both_remedies(cluster):
    [node] = cluster.start(1, "--inmem", "--allowed-hosts", "allowed.example")
    with nginx(cluster, plain_nginx(node)) as proxy:
        with pytest.raises(HTTPError) as raised:
            urlopen(Request(f"{proxy.url}/v1/status", headers={"Origin": proxy.url}))
        with raised.value as refusal:
            detail = json.load(refusal)["detail"]
        assert f"pass Host on instead of '127.0.0.1:{node.http_port}', or add its name to --allowed-hosts" in detail
        urlopen(Request(f"{proxy.url}/v1/status", headers={"Origin": "http://allowed.example"})).close()


@needs_nginx
@pytest.mark.parametrize("status", [404, 200])
@in_thread
def test_a_page_of_a_proxy_without_a_node_is_an_outage(cluster, status):
    """A new mirror uses its cache, and a watch and the waiter for a lock go on."""
    [node] = cluster.start(1)
    page = f"error_page 502 = @down; location @down {{ default_type text/html; return {status} maintenance; }}"
    with nginx(cluster, below_a_path(node, page)) as proxy, ThreadPoolExecutor() as threads:
        url, cache = f"{proxy.url}/store", cluster.folder / "web.cache"

        async def from_cache():
            async with AsyncioClient(url) as client, client.mirror("web/", cache=cache) as mirror:
                return dict(mirror)

        with BlockingClient(url) as client:
            client.put("web/colour", "red")
            with client.mirror("web/", cache=cache) as mirror:
                expected = dict(mirror)
                wait_until(cache.exists, "the cache is written")
        with BlockingClient(url, deadline_seconds=120) as client, client.watch("w") as watch:
            holder, waiter = (client.lock("l", ttl_seconds=600) for _ in range(2))
            holder.acquire()
            turn, change = threads.submit(waiter.acquire), threads.submit(next, watch)
            wait_until(lambda: client.count("l/") == 2, "the waiter has joined")
            node.kill()
            odd_write = threads.submit(client.put, "a//b", "1")
            with BlockingClient(url) as new, new.mirror("web/", cache=cache) as mirror:
                assert expected == dict(mirror)
                assert expected == dict(new.mirror("web/", cache=cache))
            assert expected == asyncio.run(from_cache())
            for sent in ("watch?key=w", "watch?key=l", "batch"):
                wait_until(lambda sent=sent: f'upstream: "http://127.0.0.1:{node.http_port}/v1/{sent}' in proxy.log(), sent)
            node.start().wait_until_started()
            client.put("w", "1")
            holder.release()
            assert b"w" == change.result(PATIENCE_SECONDS).events[0].key
            assert turn.result(PATIENCE_SECONDS) == waiter.fence
            assert b"a//b" == odd_write.result(PATIENCE_SECONDS).key
