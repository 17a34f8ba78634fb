"""The applications of docs/libraries.md, each with four real workers."""

from __future__ import annotations

from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.support.client_examples import example
from tests.support.processes import PATIENCE_SECONDS, wait_until
from tests.support.programs import WebServer
from tests.support.requirements import needs_library

pytestmark = [needs_library(name) for name in ("flask_limiter", "gunicorn", "slowapi", "fastapi", "uvicorn")]

#: Both fork their workers from one process, which costs the least time.
GUNICORN = ("gunicorn", "--bind", "127.0.0.1:{port}", "--preload")
SERVERS = {"flask_limiter": GUNICORN, "slowapi": (*GUNICORN, "--worker-class", "uvicorn.workers.UvicornWorker")}


def start(cluster, library, arguments, workers_count):
    uri = f"hraft://{','.join(node.http_address for node in cluster.nodes)}"
    source = example("libraries.md", f"from {library} ").replace('"hraft://host1:11000,host2:11000"', f"{uri!r}, {arguments}")
    return WebServer(cluster, "service", source, *SERVERS[library], workers_count=workers_count)


@pytest.mark.parametrize("library", SERVERS)
def test_four_workers_admit_exactly_the_limit_through_a_killed_leader(cluster, library):
    def request(number):
        if number == 40:
            leader.kill()
        return server.get("/")[0]

    cluster.start(3)
    leader = cluster.leader()
    arguments = f"storage_options={{'deadline_seconds': {PATIENCE_SECONDS}}}"
    with start(cluster, library, arguments, workers_count=4) as server, ThreadPoolExecutor(16) as threads:
        wait_until(lambda: server.get("/missing")[0], "the server responds")
        assert {200: 100, 429: 150} == Counter(threads.map(request, range(250)))


@pytest.mark.parametrize("library", SERVERS)
def test_the_fallback_counts_while_the_cluster_is_down(cluster, library):
    def counter():
        return node.ask("GET", "/v1/kv?prefix=LIMITS:").json()["count"]

    node = cluster.node()
    with start(cluster, library, "in_memory_fallback_enabled=True", workers_count=1) as server:
        assert 200 == wait_until(lambda: server.get("/")[0], "the server responds")
        node.start().wait_until_started()
        wait_until(lambda: server.get("/") and counter(), "the application counts in the cluster again")
