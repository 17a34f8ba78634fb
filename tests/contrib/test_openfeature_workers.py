"""Feature flags in gunicorn workers that were forked after `set_provider`."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.support.processes import wait_until
from tests.support.programs import WebServer
from tests.support.requirements import needs_library

pytestmark = [pytest.mark.long, *(needs_library(name) for name in ("openfeature", "gunicorn"))]

APPLICATION = """
import json, os
from openfeature import api
from hraft import BlockingClient
from hraft.contrib.openfeature import HraftProvider

api.set_provider(HraftProvider(BlockingClient(), "flags/", start_timeout_seconds=1))

def app(environ, start_response):
    details = api.get_client().get_boolean_details("checkout", False)
    start_response("200 OK", [("Worker", str(os.getpid()))])
    return [json.dumps([details.value, details.error_code and details.error_code.value]).encode()]
"""


def test_workers_that_start_in_an_outage_recover_and_follow_a_new_leader(cluster):
    first = cluster.node()
    others = [cluster.node(join=[first]) for _ in range(2)]
    server = WebServer(cluster, "shop", APPLICATION, "gunicorn", "--bind", "127.0.0.1:{port}", "--preload", workers_count=2)

    def wait_for(*expected):
        workers = set()

        def have_both():
            with ThreadPoolExecutor(4) as pool:
                workers.update(headers["Worker"] for _, body, headers in pool.map(server.get, "////") if body == list(expected))
            return len(workers) == 2

        wait_until(have_both, f"both workers return {expected}")

    def put(node, value):
        wait_until(lambda: node.ask("PUT", "/v1/kv/flags/checkout", value).status == 200, "the flag is written")

    try:
        wait_for(False, "PROVIDER_NOT_READY")
        for node in (first, *others):
            node.start().wait_until_started()
        put(first, b"off")
        wait_for(False, None)
        cluster.leader().kill()
        put(next(iter(cluster.running())), b"on")
        wait_for(True, None)
        for node in list(cluster.running()):
            node.kill()
        wait_for(True, None)
    finally:
        server.kill()
