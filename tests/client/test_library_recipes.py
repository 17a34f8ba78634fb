"""The recipes for APScheduler and `BaseSettings`."""

import os
import signal

import pytest

from hraft import BlockingClient
from tests.support.client_examples import example
from tests.support.processes import PATIENCE_SECONDS, wait_until
from tests.support.programs import WebServer
from tests.support.requirements import needs_library

pytestmark = [pytest.mark.long, *(needs_library(name) for name in ("apscheduler", "fastapi", "uvicorn", "pydantic_settings"))]

#: Replaces the job. Each worker notes that it has started, and each run its worker and its second.
JOB = """
import os, time

def note(name, *words):
    with open(name, "a") as file:
        print(*words, file=file)

async def write_report(lock, write=write_report):
    second = int(time.time())
    await write(lock)
    note("runs", os.getpid(), second)

note("workers", os.getpid())
"""


def test_one_worker_runs_the_jobs_and_another_continues_after_it_is_killed(cluster):
    def lines(name):
        path = cluster.folder / name
        return [line.split() for line in path.read_text().split("\n")[:-1]] if path.exists() else []

    cluster.start(1)
    source = (
        example("integrate/libraries.md", "AsyncIOScheduler")
        .replace('minute="*/5"', 'second="*"')
        .replace("seconds=10", "seconds=2")
    )
    with WebServer(cluster, "service", source + JOB, "uvicorn", "--port", "{port}", workers_count=2) as server:
        wait_until(lambda: len(lines("workers")) == 2, "both workers have started")
        count = len(lines("runs"))
        wait_until(lambda: len(lines("runs")) >= count + 3, "the job runs")
        killed = lines("runs")[-1][0]
        os.kill(int(killed), signal.SIGKILL)
        wait_until(lambda: lines("runs")[-1][0] != killed, "another worker runs the job")
        server.process.terminate()
        server.process.wait(PATIENCE_SECONDS)
    seconds = [second for _, second in lines("runs")]
    assert sorted(set(seconds)) == seconds


@pytest.mark.parametrize(("model", "page_size"), [("Settings", 50), ("OverridableSettings", 30)])
def test_base_settings_combine_keys_and_the_environment(hraft_node, may_block, monkeypatch, model, page_size):
    monkeypatch.setenv("SHOP_DATABASE_PASSWORD", "s3cret")
    monkeypatch.setenv("SHOP_PAGE_SIZE", "30")
    first, last = example("use/settings.md", "class Settings(BaseSettings)").split("settings = Blocking")
    names = {"__name__": "example"}
    exec(f"{first}{example('use/settings.md', 'class Overridable')}settings = Blocking{last.replace('Settings', model)}", names)
    with names["settings"] as settings, BlockingClient() as client:
        assert 30 == names["page_size"]()
        client.put("web/settings/page_size", "50")
        settings.sync()
        assert page_size == names["page_size"]()
        assert "s3cret" == settings.value.database_password.get_secret_value()
