"""Clients of this release and the previous one list the keys of both kinds of node, also through a cache."""

import json
import subprocess
import sys

import pytest

from hraft import BlockingClient, Put
from tests.releases import PREVIOUS, unpack_source
from tests.support.client_threads import in_thread
from tests.support.proxies import needs_nginx, nginx

pytestmark = pytest.mark.integration

VALUES = {b"k/%04d\xff" % number: b"\xfe%d" % number for number in range(1200)}
READER = """
import json, sys
from hraft import BlockingClient
with BlockingClient(sys.argv[1]) as client, client.mirror("k/") as mirror:
    listings = client.items("k/"), client.get_many("k/", limit=2000).pairs, mirror.values()
    print(json.dumps([[[pair.key.hex(), pair.value.hex()] for pair in pairs] for pairs in listings]))
"""
#: Clients never bypass an endpoint with a path.
CACHE = """
proxy_cache_path cache keys_zone=pages:1m;
log_format cached $upstream_cache_status;
server {
    listen {address};
    location /store/ { proxy_pass http://NODE/; proxy_buffering off; }
    location = /store/v1/kv {
        proxy_pass http://NODE/v1/kv;
        proxy_cache pages;
        proxy_cache_valid 1h;
        proxy_ignore_headers IGNORED;
        access_log pages.log cached;
    }
}
"""


@needs_nginx
@pytest.mark.parametrize("ignored", ["Cache-Control", "Expires"])
@pytest.mark.parametrize("is_node_old", [False, True])
@in_thread
def test_each_client_reads_each_node(cluster, tmp_path, is_node_old, ignored):
    previous = unpack_source(PREVIOUS, tmp_path / "release")
    cluster.release = previous if is_node_old else None
    [node] = cluster.start(1, "--inmem")
    address = f"127.0.0.1:{node.http_port}"
    puts = [Put(key, value) for key, value in VALUES.items()]
    with BlockingClient(address) as client:
        for start in range(0, len(puts), 100):
            client.txn(then=puts[start : start + 100])
    expected = [[key.hex(), value.hex()] for key, value in VALUES.items()]
    new, old = cluster.environment, {**cluster.environment, "PYTHONPATH": str(previous)}
    with nginx(cluster, CACHE.replace("NODE", address).replace("IGNORED", ignored)) as proxy:
        # The new client comes first, so that the old one would find the new format in the cache.
        for url in (address, f"{proxy.url}/store"):
            for environment in (new, old, new):
                words = [sys.executable, "-c", READER, url]
                done = subprocess.run(words, env=environment, cwd=tmp_path, capture_output=True, text=True, timeout=120)
                assert 0 == done.returncode, done.stderr
                assert [expected] * 3 == json.loads(done.stdout)
    assert (ignored == "Cache-Control") == ("HIT" in (cluster.folder / "pages.log").read_text())
