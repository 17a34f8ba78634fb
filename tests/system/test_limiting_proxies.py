"""Real nginx that limits the rate of requests, or loses responses. Each write takes effect exactly once."""

import json
import re
from concurrent.futures import ThreadPoolExecutor

import pytest

from hraft import BlockingClient, OutcomeUnknown
from tests.support.client_threads import in_thread
from tests.support.processes import PATIENCE_SECONDS, wait_until
from tests.support.programs import Program
from tests.support.proxies import needs_nginx, nginx

pytestmark = [pytest.mark.long, needs_nginx]

ASYNCIO = """
import asyncio
from hraft import AsyncioClient

async def main():
    async with AsyncioClient(deadline_seconds=120) as client:
        async with client.watch("count") as watch:
            for number in range(1, 11):
                assert number == await client.increment("count")
                assert str(number) == (await anext(watch)).events[0].record.text
        for expected in (True, False):
            async with client.once("job", "2027") as is_mine:
                assert expected == bool(is_mine)
        sums = await asyncio.gather(*(client.increment("count") for _ in range(30)))
        assert list(range(11, 41)) == sorted(sums)

asyncio.run(main())
"""
PROGRAMS = {
    "asyncio": ASYNCIO,
    "blocking": re.sub(r"async |await |asyncio\.run", "", ASYNCIO)
    .replace("AsyncioClient", "BlockingClient")
    .replace("anext", "next")
    .replace("asyncio.gather(*", "list("),
    "twisted": ASYNCIO.replace("AsyncioClient", "TwistedClient")
    .replace("import asyncio", "from twisted.internet import defer, task")
    .replace('asyncio.gather(*(client.increment("count")', 'defer.gatherResults((defer.ensureDeferred(client.increment("count"))')
    .replace("asyncio.run(main())", "task.react(lambda reactor: defer.ensureDeferred(main()))"),
}


def limiting(node, status, rate="10r/s"):
    """Return an nginx configuration that limits the request rate.

    It serves the node below a path, because clients never bypass an endpoint with a path.
    """
    return f"""
        limit_req_zone $binary_remote_addr zone=all:1m rate={rate};
        server {{ listen {{address}}; location /store/ {{
            limit_req zone=all burst=3 nodelay; limit_req_status {status}; add_header Retry-After 1 always;
            proxy_pass http://127.0.0.1:{node.http_port}/; proxy_buffering off;
        }} }}"""


def run(cluster, proxy, *words):
    with Program(cluster, "program", *words, url=f"{proxy.url}/store") as program:
        assert 0 == program.process.wait(4 * PATIENCE_SECONDS), program.log()


@pytest.mark.parametrize(("kind", "status"), [*((kind, 429) for kind in PROGRAMS), ("asyncio", 503)])
def test_a_program_is_slowed_down(cluster, kind, status):
    [node] = cluster.start(1, "--inmem")
    (cluster.folder / "program.py").write_text(PROGRAMS[kind])
    with nginx(cluster, limiting(node, status)) as proxy:
        run(cluster, proxy, "program")
        assert f'" {status} ' in proxy.log()
    assert "40" == node.get("count")


@in_thread
def test_an_import_is_slowed_down(cluster):
    [node] = cluster.start(1, "--inmem")
    (cluster.folder / "keys.json").write_text(json.dumps({f"key{number}": "1" for number in range(1000)}))
    with nginx(cluster, limiting(node, 429, "2r/s")) as proxy:
        run(cluster, proxy, "hraft", "import", "keys.json")
        assert '" 429 ' in proxy.log()
    with BlockingClient(node.http_address) as client:
        assert [1] * 1000 == [pair.version for pair in client.items("key")]


@pytest.mark.parametrize("status", [502, 503, 504])
@in_thread
def test_an_error_page_replaces_the_response_to_an_executed_write(cluster, status):
    """While a file exists, nginx passes each increment on, and then responds with an error."""
    [node] = cluster.start(1, "--inmem")
    broken, target = cluster.folder / "broken", f"http://127.0.0.1:{node.http_port}"
    configuration = f"""
        server {{ listen {{address}}; location /store/ {{ proxy_pass http://{{inner_address}}/; }} }}
        server {{ listen {{inner_address}};
            location / {{ if (-f {broken}) {{ rewrite ^ /broken$uri last; }} proxy_pass {target}; }}
            location /broken/ {{ mirror /copy; proxy_pass http://{{refusing_address}}; }}
            location /copy {{ internal; proxy_pass {target}$request_uri; }}
        }}
        server {{ listen {{refusing_address}}; add_header Retry-After 1 always; return {status}; }}"""
    with nginx(cluster, configuration) as proxy, ThreadPoolExecutor(1) as thread:
        with BlockingClient(f"{proxy.url}/store") as client:
            assert 1 == client.increment("count")
            broken.touch()
            second = thread.submit(client.increment, "count")
            wait_until(lambda: len(re.findall(f'/store/.*" {status} ', proxy.log())) >= 2, "the write is repeated")
            node.wait_for_value("count", "2")
            broken.unlink()
            assert 2 == second.result()
        with BlockingClient(f"{proxy.url}/store", idempotent=False) as client:
            broken.touch()
            with pytest.raises(OutcomeUnknown):
                client.increment("count")
        node.wait_for_value("count", "3")
