"""A full store with real nodes: at every door, and under a limit of memory."""

import asyncio
import json
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from itertools import count

import pytest

import hraft
from tests.support.browser import DashboardTab, chromium
from tests.support.etcdctl import needs_etcd
from tests.support.processes import PATIENT, wait_until
from tests.support.requirements import needs

pytestmark = pytest.mark.long

TWISTED_PROGRAM = """
import hraft
from twisted.internet import task

async def main(reactor):
    client = hraft.TwistedClient()
    try:
        await client.put("new", "1")
    except hraft.LimitReached as error:
        print(error.code)
    await client.close()

task.react(main)
"""


def fill(node, value, name="k"):
    """Write new keys until the store is full. Return how many were written."""
    for number in count():
        reply = node.ask("PUT", f"/v1/kv/{name}/{number}", value, seconds=60)
        if reply.status == 507:
            assert ("quota_exceeded", "not done") == (reply.json()["code"], reply.json()["outcome"])
            return number
        assert reply.status in (200, 503), reply
        assert number < 5000


def run(cluster, node, *command):
    environment = {**cluster.environment, "HRAFT_ENDPOINTS": node.http_address, "ETCDCTL_ENDPOINTS": node.http_address}
    return subprocess.run(command, env=environment, capture_output=True, text=True, timeout=120)


def test_a_full_store_at_every_door(cluster):
    """At a follower. A client that holds a lock keeps it and releases it, and a new client deletes."""
    with ThreadPoolExecutor(1) as pool:  # pytest-twisted runs tests in the reactor, where BlockingClient refuses to block.
        pool.submit(try_every_door, cluster).result()


def try_every_door(cluster):
    leader, node, _ = cluster.start(3, *PATIENT, "--quota-mib", "1")
    with hraft.BlockingClient(node.http_address) as client:
        lock = client.lock("job")
        with lock:
            assert fill(leader, b"x" * 100_000) == 11
            with pytest.raises(hraft.LimitReached, match=r"the store is full: it has 1\.1 MiB, and its quota is 1 MiB"):
                client.put("new", "1")
            lock.put("k/0", "y" * 100_000)
            lease = node.ask("POST", "/v1/leases", {"ttl": 60}).json()["id"]
            assert node.ask("POST", f"/v1/leases/{lease}/keepalive").status == 200
            assert node.ask("DELETE", f"/v1/leases/{lease}").status == 200
        assert node.ask("GET", "/v1/kv?count_only").json()["count"] == 11
        with pytest.raises(hraft.LimitReached), client.lock("job"):
            pass

    async def put():
        async with hraft.AsyncioClient(node.http_address) as client:
            await client.put("new", "1")

    with pytest.raises(hraft.LimitReached):
        asyncio.run(put())
    assert run(cluster, node, sys.executable, "-c", TWISTED_PROGRAM).stdout == "quota_exceeded\n"
    refused = node.set("new", "1")
    assert (507, "not done") == (refused.status, refused.json()["outcome"])
    refused = node.ask("POST", "/v3/kv/put", {"key": "YQ=="})
    assert (429, "etcdserver: mvcc: database space exceeded") == (refused.status, refused.json()["error"])
    done = run(cluster, node, sys.executable, "-m", "hraft", "put", "new", "1")
    assert (True, True) == (done.returncode > 0, "the store is full" in done.stderr)
    done = run(cluster, node, sys.executable, "-m", "hraft", "--json", "doctor")
    findings = [json.loads(line) for line in done.stdout.splitlines()]
    assert ["problem"] * 3 == [finding["level"] for finding in findings if finding["check"] == "quota"]
    assert [200] * 3 == [node.ask("GET", path).status for path in ("/livez", "/readyz", "/health")]
    assert run(cluster, node, sys.executable, "-m", "hraft", "del", "k/0").returncode == 0
    assert node.set("new", "1").status == 200
    wait_until(lambda: not any(each.ask("GET", "/v1/cluster").json()["alarms"] for each in cluster.nodes), "the alarm ends")


@needs_etcd
def test_etcdctl_reports_a_full_store(cluster):
    leader, node, _ = cluster.start(3, *PATIENT, "--quota-mib", "1")
    fill(leader, b"x" * 100_000)
    assert "database space exceeded" in run(cluster, node, "etcdctl", "put", "new", "1").stderr
    wait_until(lambda: "alarm:NOSPACE" in run(cluster, node, "etcdctl", "alarm", "list").stdout, "the alarm is listed")


def test_the_dashboard_shows_the_size(cluster):
    """And the alarm, which ends by itself."""
    [node] = cluster.start(1, "--quota-mib", "1")
    with chromium() as browser:
        tab = DashboardTab(browser, node.http_address)
        tab.wait_for("#quota", "0 % of 1.0 MiB quota")
        fill(node, b"x" * 100_000)
        tab.wait_for("#state", "Degraded: quota exceeded")
        tab.wait_for("#store-size", "1.1 MiB")
        tab.picture("quota")
        node.ask("DELETE", "/v1/kv/k/0")
        tab.wait_for("#state", "Healthy")
        assert [] == tab.complaints


@needs("linux", sys.platform == "linux", "other systems do not enforce ulimit -v")
def test_nodes_with_little_memory_survive_a_program_that_keeps_writing(cluster):
    """Without any option. They also start again with a full store, and deletes make room."""
    cluster.twist = ["sh", "-c", 'ulimit -v 409600 && exec "$@"', "sh", *cluster.twist]
    nodes = cluster.start(3, *PATIENT)
    with ThreadPoolExecutor(12) as pool:
        list(pool.map(lambda number: fill(nodes[number % 3], b"x" * 10_000, f"k{number}"), range(12)))
    for node in nodes:
        node.kill()
    for node in nodes:
        node.start()
    for node in nodes:
        node.wait_until_started()
    fill(nodes[0], b"1")
    status = nodes[0].ask("GET", "/v1/status").json()
    assert status["quota_bytes"] <= status["size_bytes"] < status["quota_bytes"] + 11_000
    assert nodes[1].ask("DELETE", "/v1/kv?prefix=k1/").status == 200
    assert nodes[2].set("new", "1").status == 200
    assert [] == [node.name for node in nodes if "MemoryError" in node.log()]


@needs("linux", sys.platform == "linux", "other systems do not enforce ulimit -v")
def test_a_store_above_the_default_quota_names_a_quota_that_is_enough(cluster):
    """As after an upgrade from 0.2, which has no quota. The node is killed, so that it has to replay its log."""
    [node] = cluster.start(1, "--quota-mib", "40")
    fill(node, b"x" * 1_000_000)
    node.kill()
    cluster.twist = ["sh", "-c", 'ulimit -v 409600 && exec "$@"', "sh", *cluster.twist]
    node.options = ()
    node.start().wait_for_log(
        "the store has 40.1 MiB, and the default quota for 400 MiB of memory is 35 MiB, so new keys may be rejected; "
        "restart with --quota-mib 51,"
    )
    node.kill()
    node.options = ("--quota-mib", "51")
    node.start().wait_until_started()
    assert 200 == node.set("new", "1").status
    assert "default quota" not in node.log_of_process()
