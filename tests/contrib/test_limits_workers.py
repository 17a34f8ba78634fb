"""The applications of docs/integrate/libraries.md#rate-limits, each with four real workers."""

import signal
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from threading import Event

import pytest

from tests.support import sample_programs
from tests.support.client_examples import example
from tests.support.processes import PATIENCE_SECONDS, wait_until
from tests.support.programs import Program, WebServer
from tests.support.requirements import needs_library

pytestmark = [pytest.mark.long, *(needs_library(name) for name in ("flask_limiter", "gunicorn", "slowapi", "fastapi", "uvicorn"))]

#: Both fork their workers from one process, which costs the least time.
GUNICORN = ("gunicorn", "--bind", "127.0.0.1:{port}", "--preload")
SERVERS = {"flask_limiter": GUNICORN, "slowapi": (*GUNICORN, "--worker-class", "uvicorn.workers.UvicornWorker")}
SOURCES = {"flask_limiter": example("integrate/libraries.md", "from flask_limiter "), "slowapi": sample_programs.SLOWAPI}


def start(cluster, library, arguments, workers_count, **options):
    uri = f"hraft://{','.join(node.http_address for node in cluster.nodes)}"
    source = SOURCES[library].replace('"hraft://host1:11000,host2:11000"', repr(uri))
    source = source.replace("=options", f"=options | {options}, {arguments}")
    return WebServer(cluster, "service", source, *SERVERS[library], workers_count=workers_count)


@pytest.mark.parametrize("library", SERVERS)
def test_four_workers_admit_exactly_the_limit_through_a_killed_leader(cluster, library):
    def request(number):
        if number == 40:
            cluster.leader().kill()
            killed.set()
        elif number > 80:  # The last admitted requests need the next leader.
            assert killed.wait(PATIENCE_SECONDS)
        return server.get("/")[0]

    cluster.start(3)
    killed = Event()
    with (
        start(cluster, library, "", workers_count=4, deadline_seconds=PATIENCE_SECONDS) as server,
        ThreadPoolExecutor(16) as threads,
    ):
        wait_until(lambda: server.get("/missing")[0], "the server responds")
        assert {200: 100, 429: 150} == Counter(threads.map(request, range(250)))


@pytest.mark.parametrize("library", SERVERS)
def test_the_fallback_counts_while_the_cluster_is_down(cluster, library):
    def counter():
        return node.ask("GET", "/v1/kv?prefix=web/rate/limits:").json()["count"]

    node = cluster.node()
    with start(cluster, library, "in_memory_fallback_enabled=True", workers_count=1) as server:
        assert 200 == wait_until(lambda: server.get("/")[0], "the server responds")
        node.start().wait_until_started()
        wait_until(lambda: server.get("/") and counter(), "the application counts in the cluster again")


def test_only_the_first_request_of_an_outage_blocks_slowapi(cluster):
    [node] = cluster.start(1)
    with start(cluster, "slowapi", "", workers_count=1) as server:
        wait_until(lambda: server.get("/")[0] == 200, "the server responds")
        node.send_signal(signal.SIGSTOP)
        assert [500] * 11 == [server.get("/")[0] for _ in range(11)]
        wait_until(lambda: server.log().count("Unavailable: nothing is sent") >= 10, "ten hits have failed at once")
        node.send_signal(signal.SIGCONT)
        wait_until(lambda: server.get("/")[0] == 200, "hits are counted again")


#: Each asynchronous hit has its own event loop, which ends with it.
OUTAGES = """
import asyncio, inspect, os, signal, sys, threading
from concurrent.futures import ThreadPoolExecutor

from limits.storage import storage_from_string

import hraft.contrib.limits

storage, node = storage_from_string(sys.argv[1], deadline_seconds=1), int(sys.argv[2])


def hit(key):
    try:
        count = storage.incr(key, 3600)
        return asyncio.run(count) if inspect.isawaitable(count) else count
    except hraft.HraftError as error:
        return "at once" if "nothing is sent" in str(error) else "waited"


def until(condition):
    while not condition():
        threading.Event().wait(0.02)


def probes_count():
    return [thread.name for thread in threading.enumerate()].count("hraft outage")


until(lambda: isinstance(hit("a"), int))
os.kill(node, signal.SIGSTOP)
with ThreadPoolExecutor(16) as threads:
    assert "waited" in list(threads.map(hit, "a" * 16))
    assert {"at once"} == set(threads.map(hit, "b" * 100))
until(lambda: probes_count() == 1)

if os.fork() == 0:
    assert ["waited", "at once"] == [hit("a"), hit("b")]
    os.kill(node, signal.SIGCONT)
    until(lambda: isinstance(hit("a"), int))
    sys.exit()
assert 0 == os.wait()[1]
until(lambda: probes_count() == 0)
until(lambda: isinstance(hit("a"), int))

os.kill(node, signal.SIGSTOP)
until(lambda: hit("a") == "at once")
"""


@pytest.mark.parametrize("uri", ["hraft://", "async+hraft://"])
def test_a_program_can_use_threads_and_fork_and_exit_during_a_probe(cluster, uri):
    [node] = cluster.start(1)
    (cluster.folder / "outages.py").write_text(OUTAGES)
    with Program(cluster, "outages", "outages", uri, str(node.process.pid)) as program:
        assert 0 == program.process.wait(PATIENCE_SECONDS), program.log()
    node.send_signal(signal.SIGCONT)
    assert [] == [line for line in program.log().splitlines() if any(map(line.count, ("Traceback", "Unclosed", "destroyed")))]
    assert 0 == node.ask("GET", "/v1/kv?prefix=LIMITS:b").json()["count"]
