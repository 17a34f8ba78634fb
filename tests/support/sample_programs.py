"""Programs that use hraft as an application would. They are not printed in the manual, but tests run them like its examples."""

RUN_UNLESS_BUSY = '''\
from hraft import LockTimeout


async def run_unless_busy(client, name, work):
    """Call `work`, unless it is still running on any machine. Return whether it was called."""
    lock = client.lock(name, timeout_seconds=0)
    try:
        await lock.acquire()
    except LockTimeout:
        return False
    try:
        await work()
    finally:
        await lock.release()
    return True
'''

#: Sells the seat twice. With the default of `raise_if_lost`, the former holder would report a failure, although it has written.
SALE = '''\
import asyncio

import hraft
import pytest


async def buy(client, name):
    """Return whether this customer gets the last seat."""
    try:
        async with client.lock("sale", ttl_seconds=10, raise_if_lost=False):
            if await client.get("seat") is not None:
                return False
            await asyncio.sleep(30)  # The customer confirms the price.
            await client.put("seat", name)
            return True
    except hraft.HraftError:
        return False


@pytest.mark.parametrize("seed", range(8))
def test_the_seat_is_sold_once(hraft_cluster, seed):
    cluster = hraft_cluster(seed=seed)

    async def main():
        first, second = cluster.client(), cluster.client()
        sales = asyncio.gather(buy(first, "ann"), buy(second, "bob"))
        await asyncio.sleep(5)
        cluster.crash(cluster.leader())
        cluster.disconnect(first)
        await asyncio.sleep(20)
        cluster.heal()
        return await sales

    assert cluster.run(main()).count(True) == 1
'''

FENCED_SALE = '''\
async def buy(client, name):
    """Return whether this customer gets the last seat."""
    lock = client.lock("sale", ttl_seconds=10, raise_if_lost=False)
    try:
        async with lock:
            if await client.get("seat") is not None:
                return False
            await asyncio.sleep(30)  # The customer confirms the price.
            await lock.put("seat", name)
            return True
    except hraft.HraftError:
        return False
'''

MOUNTED_API = """\
import sys

from twisted.internet import reactor
from twisted.python.log import startLogging
from twisted.web.resource import Resource
from twisted.web.server import Site

from hraft import HraftService, parse_options

startLogging(sys.stderr, setStdout=False)
port, *arguments = sys.argv[1:]
hraft = HraftService(reactor, parse_options(arguments))
root = Resource()
root.putChild(b"store", hraft.resource())
reactor.listenTCP(int(port), Site(root), interface="127.0.0.1")
reactor.addSystemEventTrigger("before", "shutdown", hraft.stopService)
hraft.startService()
reactor.run()
"""

IS_LEADER = """\
def is_leader(hraft):
    return hraft.node is not None and hraft.node.status().leader_id == hraft.node.node_id
"""

CRASH_TEST = """\
from tally import Tally


def test_votes_survive_a_crash(hraft_cluster):
    cluster = hraft_cluster(seed=1, state_machine=Tally)
    assert cluster.propose(b'{"for": "ada"}') == 1
    cluster.crash(cluster.leader())
    assert cluster.propose(b'{"drop": "bob"}') == {"error": "bob has no votes"}
    assert cluster.read().votes == {"ada": 1}
"""

IDEMPOTENT_COUNTER = """\
import json


class Counter:
    def __init__(self, total=0, results=()):
        self.total, self.results = total, dict(results)

    def apply(self, index, command):
        command = json.loads(command)
        if command["id"] not in self.results:
            self.total += command["add"]
            self.results[command["id"]] = self.total
            if len(self.results) > 10_000:
                del self.results[next(iter(self.results))]  # the oldest, which is the same on all nodes
        return self.results[command["id"]]

    def snapshot(self):
        return [json.dumps([self.total, list(self.results.items())]).encode()]

    canonical_lines = snapshot

    def restored(self, lines):
        return Counter(*json.loads(next(iter(lines))))
"""

PROCESS_POOL = """\
from joblib import Parallel, delayed

from hraft import BlockingClient


def work(client, page_size):
    client.increment("web/counters/pages")
    return page_size


with BlockingClient() as client, client.mirror("web/settings/") as settings:
    page_size = int(settings["page_size"].text)
    print(Parallel(n_jobs=2)(delayed(work)(client, page_size) for _ in range(2)))
"""

SLOWAPI = """\
from fastapi import FastAPI, Request
from slowapi import Limiter, _rate_limit_exceeded_handler
from slowapi.errors import RateLimitExceeded
from slowapi.util import get_remote_address

import hraft.contrib.limits

app = FastAPI()
options = {"key_prefix": "web/rate/limits"}
app.state.limiter = limiter = Limiter(get_remote_address, storage_uri="hraft://host1:11000,host2:11000", storage_options=options)
app.add_exception_handler(RateLimitExceeded, _rate_limit_exceeded_handler)


@app.get("/")
@limiter.limit("100/hour")
async def index(request: Request):
    return {"hello": "world"}
"""

BILL = """\
async def bill(client, send_bills):
    async with client.once("web/jobs/billing", "2027-03") as run:
        if run:
            await send_bills()
            await run.put("web/billing/sent", "2027-03")  # raises LockLost if another client has taken over
"""
