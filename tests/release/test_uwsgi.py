"""Mirrors at module level under the real uWSGI, with TLS. Whether a fork meets a thread is a matter of chance."""

import json
import os
import shutil
import signal
import socket
import subprocess
from contextlib import contextmanager, suppress

import pytest

from tests.support.client_examples import example
from tests.support.preloaded import PATIENCE_SECONDS, start_node
from tests.support.processes import wait_until
from tests.support.requirements import needs

pytestmark = needs("uwsgi", shutil.which("uwsgi"), "pip install uwsgi")

APPLICATION = """
import _thread, json, os, pathlib, uwsgi
from dataclasses import dataclass
from hraft import BlockingClient

@dataclass
class Settings:
    page_size: int

def note(name):
    pathlib.Path(f"{name}-{uwsgi.worker_id()}").touch()

client = BlockingClient()
unread = client.mirror("web/settings/", model=Settings)
read = client.mirror("web/settings/", model=Settings)
cached = client.mirror("web/settings/", model=Settings, cache="web.cache")
assert read.value == cached.value
if uwsgi.has_threads:
    client.mirror("web/settings/", on_change=lambda change: note("changed"))
assert uwsgi.worker_id() or not _thread._count()
uwsgi.post_fork_hook = lambda: note("forked")

def application(environment, start_response):
    start_response("200 OK", [])
    return [json.dumps([uwsgi.worker_id(), *(each.value.page_size for each in (unread, read, cached))]).encode()]
"""
WORKERS = (1, 2)


@contextmanager
def serving(cluster, environment, *options):
    """Run uWSGI, and return a function that makes a request. At the end, a signal must stop each process."""
    with socket.create_server(("127.0.0.1", 0)) as listener:

        def request():
            with socket.create_connection(listener.getsockname(), PATIENCE_SECONDS) as connection:
                connection.sendall(b"GET / HTTP/1.0\r\n\r\n")
                with connection.makefile("rb") as response:
                    return json.loads(response.read().partition(b"\r\n\r\n")[2])

        command = ["uwsgi", "--http-socket", f"fd://{listener.fileno()}", "--disable-logging", *options]
        with subprocess.Popen(
            command,
            cwd=cluster.folder,
            env=environment,
            stdin=subprocess.DEVNULL,
            pass_fds=[listener.fileno()],
            start_new_session=True,
        ) as server:
            try:
                yield request
                if "--master" in options:
                    server.terminate()
                else:
                    os.killpg(server.pid, signal.SIGINT)
                server.wait(PATIENCE_SECONDS)
            finally:
                with suppress(ProcessLookupError):
                    os.killpg(server.pid, signal.SIGKILL)


def check_start(cluster, environment, options):
    def each_worker_has(size):
        worker, *sizes = request()
        found[worker] = sizes
        return found == {worker: [size] * 3 for worker in WORKERS}

    def each_worker_has_noted(name):
        return all((cluster.folder / f"{name}-{worker}").exists() for worker in WORKERS)

    def is_change_reported():
        cluster.write("web/settings/page_size", "7")
        return each_worker_has_noted("changed")

    found = {}
    for path in cluster.folder.glob("*ed-[12]"):
        path.unlink()
    with serving(cluster, environment, "--module=site_app", "--need-app", "--processes=2", "--die-on-term", *options) as request:
        if "--enable-threads" in options:
            wait_until(is_change_reported, "on_change without a request")
        for size in (8, 9):
            cluster.write("web/settings/page_size", str(size))
            wait_until(lambda size=size: each_worker_has(size), f"page size {size} in each worker")
        assert "--lazy-apps" in options or each_worker_has_noted("forked")


@pytest.mark.timeout(600)
@pytest.mark.parametrize("threads", ["--enable-threads", ""])  # Before uWSGI 2.0.27, threads are off by default.
@pytest.mark.parametrize("lazy", ["--lazy-apps", ""])
@pytest.mark.parametrize("master", ["--master", ""])
def test_each_worker_follows_the_changes(cluster, master, lazy, threads):
    environment = start_node(cluster, has_tls=True)
    (cluster.folder / "site_app.py").write_text(APPLICATION)
    for _ in range(3):
        check_start(cluster, environment, [option for option in (master, lazy, threads) if option])


def test_the_example_of_the_manual(cluster):
    environment = start_node(cluster, has_tls=True)
    (cluster.folder / "app.py").write_text(example("integrate/application-servers.md", "Flask("))
    with serving(
        cluster, environment, "--master", "--die-on-term", "--processes=4", "--enable-threads", "--module=app:app"
    ) as request:
        assert {"page_size": 7} == request()


POLLING_APPLICATION = """
import uwsgi
from hraft import BlockingClient

uwsgi.has_threads = 0  # Since 2.0.27, uWSGI has no option that turns threads off.
settings = BlockingClient(deadline_seconds=5).mirror("web/settings/")

def application(environment, start_response):
    start_response("200 OK", [])
    return [settings["size"].value]
"""


def test_a_mirror_without_threads_fails_over_from_its_only_endpoint(cluster):
    endpoint, *_ = cluster.start(3)
    cluster.write("web/settings/size", "30")
    (cluster.folder / "polling.py").write_text(POLLING_APPLICATION)
    environment = {**cluster.environment, "HRAFT_ENDPOINTS": f"http://{endpoint.http_address}"}
    with serving(cluster, environment, "--master", "--die-on-term", "--need-app", "--module=polling") as request:
        assert 30 == request()
        endpoint.kill()
        cluster.write("web/settings/size", "50")
        wait_until(lambda: request() == 50, "the new size")
