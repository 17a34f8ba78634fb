"""The web applications of docs/use/settings.md, each with two real workers, through the troubles of a cluster."""

import shutil
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

from tests.support.client_examples import example
from tests.support.preloaded import check_starts
from tests.support.processes import PATIENCE_SECONDS, ProcessCluster, wait_until
from tests.support.programs import WebServer
from tests.support.requirements import needs_library

pytestmark = [pytest.mark.long, *(needs_library(name) for name in ("fastapi", "uvicorn", "django", "flask", "gunicorn"))]

FASTAPI = example("use/settings.md", "FastAPI(")
DJANGO = example("use/settings.md", "JsonResponse")
FLASK = example("use/settings.md", "Flask")
#: Each recipe gets a view of the other kind, and headers that tell the workers apart and have the age of their settings.
FASTAPI += """
import os

@app.get("/other")
def other():
    return app.state.settings.value

@app.middleware("http")
async def tell(request, call_next):
    response = await call_next(request)
    response.headers.update({"Worker": str(os.getpid()), "Age-Seconds": str(app.state.settings.age_seconds)})
    return response
"""
DJANGO += """
import os

import django.conf
from django.core.wsgi import get_wsgi_application
from django.urls import path

async def other(request):
    return index(request)

def tell(get_response):
    def middleware(request):
        response = get_response(request)
        if response.status_code == 200:
            response["Worker"], response["Age-Seconds"] = os.getpid(), live_settings.age_seconds
        return response
    return middleware

urlpatterns = [path("", index), path("other", other)]
django.conf.settings.configure(ROOT_URLCONF=__name__, ALLOWED_HOSTS=["*"], MIDDLEWARE=[f"{__name__}.tell"], SECRET_KEY="test")
app = get_wsgi_application()
"""
FLASK += """
@app.after_request
def tell(response):
    response.headers.update({"Worker": os.getpid(), "Age-Seconds": settings.age_seconds})
    return response

app.get("/other")(index)
"""
VIEWS = ("/other", "/")
WORKERS_COUNT = 2


class Application(WebServer):
    """A server whose workers follow the settings."""

    def __init__(self, cluster: ProcessCluster, name: str, source: str, *command: str) -> None:
        super().__init__(cluster, name, source, *command, workers_count=WORKERS_COUNT)
        #: The process ids of all workers that have responded.
        self.workers = set()

    def wait_for(self, page_size: int, dark: bool, age_seconds: float = 0, other_values: bool = True) -> None:
        """Wait until each view of each worker has these settings. Without `other_values`, all responses must have them."""
        expected, seen = (200, {"page_size": page_size, "dark": dark}), set()

        def have_all() -> bool:
            # At once, because one worker may accept all requests that arrive one after the other.
            with ThreadPoolExecutor(4) as pool:
                responses = list(pool.map(self.get, VIEWS * 2))
            for view, (status, body, headers) in zip(VIEWS * 2, responses, strict=True):
                assert expected == (status, body) or other_values
                if expected == (status, body) and float(headers["Age-Seconds"]) >= age_seconds:
                    seen.add((headers["Worker"], view))
                    self.workers.add(headers["Worker"])
            return len(seen) >= WORKERS_COUNT * len(VIEWS)

        wait_until(have_all, f"all views and workers of {self.name} have {expected}")

    def wait_for_log(self, words: str) -> None:
        """Wait until the log has these words once for each worker."""
        wait_until(lambda: self.log_path.read_text().count(words) >= WORKERS_COUNT, f"the workers of {self.name} log {words!r}")


@pytest.fixture
def applications(cluster: ProcessCluster) -> Iterator[list[Application]]:
    """Both applications, and three nodes that are not started. gunicorn forks its workers after the mirror was created."""
    first = cluster.node()
    cluster.node(join=[first])
    cluster.node(join=[first])
    started = [
        Application(cluster, "with_fastapi", FASTAPI, "uvicorn", "--port", "{port}", "--no-access-log"),
        Application(cluster, "with_django", DJANGO, "gunicorn", "--bind", "127.0.0.1:{port}", "--preload"),
    ]
    yield started
    for each in started:
        each.kill()


def hraft(cluster: ProcessCluster, *words: str) -> None:
    subprocess.run([sys.executable, "-m", "hraft", *words], env=cluster.environment, check=True, timeout=PATIENCE_SECONDS)


def test_typed_settings_in_real_workers(cluster: ProcessCluster, applications: list[Application]) -> None:
    """Started without nodes, the same workers follow a killed leader, a wrong value, an outage and a restore from a backup."""
    fastapi, django = applications
    first = cluster.nodes[0]

    def wait_for(*settings, **options) -> None:
        for each in applications:
            each.wait_for(*settings, **options)

    fastapi.wait_for_log("no node serves requests: ")
    assert 503 == wait_until(lambda: django.get("/other")[0], "an async view responds without a node")
    for node in cluster.nodes:
        node.start().wait_until_started()
    wait_for(20, False)
    cluster.write_all({"web/settings/page_size": " 30 ", "web/settings/unknown": "1"})
    wait_for(30, False)
    backup = str(cluster.folder / "backup.jsonl")
    hraft(cluster, "-e", first.http_address, "backup", backup)

    cluster.leader().kill()
    cluster.write("web/settings/dark", "on")
    wait_for(30, True)

    cluster.write_all({"web/settings/page_size": "s3cret", "web/settings/dark": "off"})
    for each in applications:
        each.wait_for_log("web/settings/page_size")
    wait_for(30, True, other_values=False)
    cluster.write_all({"web/settings/page_size": "40", "web/settings/dark": "yes"})
    wait_for(40, True)

    cluster.close()
    wait_for(40, True, age_seconds=1, other_values=False)
    shutil.rmtree(first.directory)
    hraft(cluster, "restore", backup, str(first.directory), "--raddr", first.raft_address)
    first.start()
    wait_for(30, False)
    cluster.write("web/settings/page_size", "50")
    wait_for(50, False)

    for each in applications:
        each.process.terminate()
    for each in applications:
        each.process.wait(PATIENCE_SECONDS)
        log = each.log_path.read_text()
        assert WORKERS_COUNT == len(each.workers), log
        assert "Traceback" not in log
        assert "s3cret" not in log


@pytest.mark.parametrize("options", [(), ("--preload",)], ids=["loaded in each worker", "preloaded"])
def test_flask_answers_each_request_while_workers_and_gunicorn_restart_in_an_outage(cluster: ProcessCluster, options) -> None:
    @contextmanager
    def flask() -> Iterator[Application]:
        words = ("gunicorn", "--bind", "127.0.0.1:{port}", "--max-requests", "20", *options)
        application = Application(cluster, "with_flask", FLASK, *words)
        try:
            wait_until(lambda: application.get("/")[0], "gunicorn responds")
            yield application
        finally:
            application.kill()

    def assert_answers(application: Application) -> None:
        responses = [application.get("/") for _ in range(45)]
        assert [(200, {"page_size": 30, "dark": False})] * 45 == [response[:2] for response in responses]
        assert len({headers["Worker"] for _, _, headers in responses}) > WORKERS_COUNT

    [node] = cluster.start(1)
    cluster.write("web/settings/page_size", "30")
    with flask() as application:
        wait_until((cluster.folder / "web.cache").exists, "the cache is written")
        node.kill()
        assert_answers(application)
    with flask() as application:
        assert_answers(application)
        assert "starts from the cache" in application.log_path.read_text()
        node.start().wait_until_started()
        cluster.write("web/settings/page_size", "40")
        application.wait_for(40, False)


@pytest.mark.parametrize(("model", "has_tls"), [("dataclass", False), ("pydantic", True)])
def test_each_worker_of_a_preloaded_server_has_the_settings(cluster, model, has_tls):
    check_starts(cluster, model, has_tls, starts_count=2)
