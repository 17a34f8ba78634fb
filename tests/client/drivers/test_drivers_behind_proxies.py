"""Each real driver finds its way to a working cluster, through proxies that refuse, stall and forget connections.

The simulator has only a model of the drivers' pools of connections.
"""

import asyncio
import ssl
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest
from pytest_twisted import ensureDeferred

from hraft import AsyncioClient, BlockingClient, TwistedClient
from hraft.client.drivers.blocking import run
from tests.support import certificates
from tests.support.processes import PATIENCE_SECONDS, PATIENT, ProcessCluster, wait_until
from tests.support.tcp_proxy import TcpProxy

pytestmark = pytest.mark.edge

POOL_COUNT = 10
#: Too short to wait for a timeout on each connection of the pool.
DEADLINE_SECONDS = 15


class Site:
    """A leader and a follower, each of which advertises the address of its proxy."""

    def __init__(self, cluster, has_tls):
        self.scheme, self.options = "http", {"deadline_seconds": DEADLINE_SECONDS}
        if has_tls:
            made = certificates.node("localhost")
            files = [f"--cert={made.certificate}", f"--key={made.key}", f"--cacert={certificates.ca()}"]
            cluster.certificates_of = lambda node: files
            cluster.context = ssl.create_default_context(cafile=certificates.ca())
            self.scheme, self.options["cacert"] = "https", certificates.ca()
        self.first, self.second = TcpProxy(), TcpProxy()
        self.leader = self._start(cluster, self.first, [])
        self.synchronizer = self._start(cluster, self.second, [self.leader])

    def _start(self, cluster, proxy, join):
        node = cluster.node("--inmem", *PATIENT, "--haddr-adv", f"localhost:{proxy.port}", join=join).start()
        proxy.serve(node.http_port)
        node.wait_for_log("hraft started successfully")
        return node

    def reset(self):
        for proxy, node in ((self.first, self.leader), (self.second, self.synchronizer)):
            proxy.refuse()
            wait_until(lambda proxy=proxy: not proxy.open, "the connections have ended")
            proxy.serve(node.http_port)


@pytest.fixture(scope="module", params=[False, True], ids=["plain", "tls"])
def site(request, tmp_path_factory, fork_server):
    cluster = ProcessCluster(tmp_path_factory.mktemp("nodes"), fork_server=fork_server)
    try:
        made = Site(cluster, request.param)
        yield made
        made.first.refuse()
        made.second.refuse()
    finally:
        cluster.close()


async def until(client, condition, what):
    driver = client._caller.driver
    deadline = driver.seconds() + PATIENCE_SECONDS / 4
    while not condition():
        assert driver.seconds() < deadline, what
        await driver.latch().wait(0.01)


async def count_once(client):
    before = await client.increment("counter")
    assert before + 1 == await client.increment("counter")


async def the_balancer_forgets_a_pool(client, site):
    site.second.refuse()
    before, read = await client.increment("counter"), []

    async def get():
        read.append(await client.get("counter"))

    site.first.gather(POOL_COUNT)
    for _ in range(POOL_COUNT):
        client._caller.driver.start(get)
    await until(client, lambda: len(read) == POOL_COUNT, "the pool is filled")
    site.first.forget()
    assert before + 1 == await client.increment("counter")
    # With TLS, asyncio keeps the connection that has timed out for half a minute, to wait for the other end.
    await until(client, lambda: len(site.first.forgotten) <= 1, "the client closes its idle connections")


async def the_proxy_of_the_leader_refuses(client, site):
    await count_once(client)
    site.first.refuse()
    await count_once(client)


async def the_proxy_of_the_leader_stalls(client, site):
    await count_once(client)
    site.first.serve(None)
    site.first.forget()
    await count_once(client)


async def the_address_of_the_leader_leads_to_a_follower(client, site):
    site.first.serve(site.synchronizer.http_port)
    site.second.refuse()
    await count_once(client)


async def in_twisted(scenario, urls, options):
    async with TwistedClient(urls, **options) as client:
        await scenario(client)


async def in_asyncio(scenario, urls, options):
    async def main():
        async with AsyncioClient(urls, **options) as client:
            await scenario(client)

    with ThreadPoolExecutor(1) as thread:
        thread.submit(asyncio.run, main()).result()


async def in_threads(scenario, urls, options):
    def main():
        with BlockingClient(urls, **options) as client:
            run(scenario(client._wrapped))

    with ThreadPoolExecutor(1) as thread:
        thread.submit(main).result()


@pytest.mark.parametrize("running", [in_twisted, in_asyncio, in_threads])
@pytest.mark.parametrize(
    ("scenario", "listed_count"),
    [
        (the_balancer_forgets_a_pool, 1),
        (the_proxy_of_the_leader_refuses, 2),
        (the_proxy_of_the_leader_stalls, 2),
        (the_address_of_the_leader_leads_to_a_follower, 1),
    ],
)
@ensureDeferred
async def test_writes_succeed_exactly_once(site, scenario, listed_count, running):
    site.reset()
    urls = [f"{site.scheme}://localhost:{proxy.port}" for proxy in (site.first, site.second)[:listed_count]]
    await running(partial(scenario, site=site), urls, site.options)
