"""The Twisted service of examples/exclusive_service.py in real `twistd`, and a pipeline with a lock in real Scrapy."""

import pytest

from tests.client.scrapy_cases import LOCK_PIPELINE
from tests.support.client_examples import EXCLUSIVE_SERVICE
from tests.support.processes import PATIENCE_SECONDS, wait_until
from tests.support.programs import Program
from tests.support.requirements import needs_library

pytestmark = pytest.mark.long

APPLICATION = """
from twisted.application.service import Application

class Work(Service):
    def startService(self):
        Logger().info("work begins")

    def stopService(self):
        Logger().info("work ends")

application = Application("test")
Exclusive("web/locks/work", Work()).setServiceParent(application)
"""
FAILING_PART = """
import os
from twisted.application.service import Application, MultiService

class SlowToStop(Service):
    def stopService(self):
        Logger().info("work is ending")
        return Deferred.fromCoroutine(self.finish())

    async def finish(self):
        while not os.path.exists("finished"):
            await deferLater(reactor, 0.05)

class Failing(Service):
    def startService(self):
        raise OSError("the port is busy")

parts = MultiService()
parts.addService(SlowToStop())
parts.addService(Failing())
application = Application("test")
Exclusive("web/locks/work", parts).setServiceParent(application)
"""
SPIDER = """
import asyncio, os
import scrapy

class Endless(scrapy.Spider):
    name = "endless"
    start_urls = ["data:,page"]

    async def parse(self, response):
        self.logger.info("a page is read")
        await asyncio.sleep(0.1)
        if not os.path.exists("last-page"):
            yield scrapy.Request(response.url, dont_filter=True)
"""
SETTINGS = """
SPIDER_MODULES = ["spiders"]
ITEM_PIPELINES = {"spiders.LockPipeline": 1}
TELNETCONSOLE_ENABLED = REMOTE_CONTROL_ENABLED = False
"""


def break_lock(cluster, name):
    with Program(cluster, "break", "hraft", "lock", "--break", "--yes", name) as program:
        assert 0 == program.process.wait(PATIENCE_SECONDS), program.log()


def entries_count(node, name):
    return node.ask("GET", f"/v1/kv?prefix={name}&count_only").json()["count"]


def wait_for(program, words, count=1):
    wait_until(lambda: program.log().count(words) >= count or program.process.poll() is not None, words)
    assert program.log().count(words) >= count, program.log()


@pytest.mark.parametrize("reactor", ["default", "asyncio"])
def test_a_service_runs_in_one_process(cluster, reactor):
    [node] = cluster.start(1, "--inmem")
    (cluster.folder / "work.tac").write_text(EXCLUSIVE_SERVICE + APPLICATION)
    (cluster.folder / "twistd.py").write_text("from twisted.scripts.twistd import run\nrun()")
    words = ("twistd", "--reactor", reactor, "--pidfile=", "-ny", "work.tac")

    def stop(program):
        program.process.terminate()
        program.process.wait(PATIENCE_SECONDS)
        assert "Server Shut Down" in program.log()
        assert "Traceback" not in program.log()
        return program.log().count("work begins"), program.log().count("work ends")

    with Program(cluster, "first", *words) as first:
        wait_for(first, "work begins")
        with Program(cluster, "second", *words) as second:
            wait_until(lambda: entries_count(node, "web/locks/work") == 2, "the second process waits")
            assert "work begins" not in second.log()
            break_lock(cluster, "web/locks/work")
            wait_for(first, "work ends")
            wait_for(second, "work begins")
            wait_until(lambda: entries_count(node, "web/locks/work") == 2, "the first process waits again")
            assert (1, 1) == stop(first)
            assert 1 == entries_count(node, "web/locks/work")
            assert (1, 1) == stop(second)
            assert 0 == entries_count(node, "web/locks/work")


def test_a_service_that_starts_only_in_part_stops_before_the_release(cluster):
    [node] = cluster.start(1, "--inmem")
    (cluster.folder / "work.tac").write_text(EXCLUSIVE_SERVICE + FAILING_PART)
    (cluster.folder / "twistd.py").write_text("from twisted.scripts.twistd import run\nrun()")
    with Program(cluster, "first", "twistd", "--pidfile=", "-ny", "work.tac") as program:
        wait_until(lambda: "work is ending" in program.log() or "has failed" in program.log(), "the start fails")
        assert "work is ending" in program.log()
        assert 1 == entries_count(node, "web/locks/work")
        (cluster.folder / "finished").touch()
        wait_for(program, "the port is busy")
        assert 0 == entries_count(node, "web/locks/work")


@needs_library("scrapy")
@pytest.mark.parametrize("more", ["", "; await client.close()"], ids=["as copied", "closing"])
def test_a_crawl_ends_when_its_lock_is_broken(cluster, more):
    [node] = cluster.start(1, "--inmem")
    recipe = LOCK_PIPELINE.replace("self.lock.release()", f"self.lock.release(){more}")
    (cluster.folder / "spiders.py").write_text(recipe + SPIDER)
    (cluster.folder / "crawl_settings.py").write_text(SETTINGS)
    (cluster.folder / "scrapy.cfg").write_text("[settings]\ndefault = crawl_settings\n")

    def check_end(crawl, reason):
        assert 0 == crawl.process.wait(PATIENCE_SECONDS), crawl.log()
        assert f"Spider closed ({reason})" in crawl.log()
        assert "ERROR" not in crawl.log() and "Traceback" not in crawl.log(), crawl.log()

    with Program(cluster, "first", "scrapy", "crawl", "endless") as first:
        wait_for(first, "a page is read")
        with Program(cluster, "second", "scrapy", "crawl", "endless") as second:
            wait_until(lambda: entries_count(node, "web/locks/crawls/") == 2, "the second crawl waits")
            assert "a page is read" not in second.log()
            break_lock(cluster, "web/locks/crawls/endless")
            check_end(first, "lock_lost")
            wait_for(second, "a page is read")
            (cluster.folder / "last-page").touch()
            check_end(second, "finished")
    assert 0 == entries_count(node, "web/locks/crawls/")
