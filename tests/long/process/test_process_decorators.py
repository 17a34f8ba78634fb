"""Decorated functions with real nodes: threads, Ctrl-C, and the examples of the manual."""

from __future__ import annotations

import asyncio
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

from hraft import AsyncioClient, BlockingClient
from tests.support.client_examples import example
from tests.support.client_threads import in_thread
from tests.support.processes import PATIENCE_SECONDS
from tests.support.requirements import needs_posix


@pytest.fixture
def address(cluster):
    return cluster.start(1, "--inmem")[0].http_address


def output_of(cluster, address, *words):
    environment = {**cluster.environment, "HRAFT_ENDPOINTS": address}
    return subprocess.check_output([sys.executable, *words], env=environment, text=True, timeout=PATIENCE_SECONDS)


@in_thread
def test_many_threads_hold_the_lock_one_at_a_time(address):
    with BlockingClient(address) as client, ThreadPoolExecutor(8) as threads:

        @client.lock("ledger")
        def add(amount):
            client.put("sum", str(int(client.get("sum").text) + amount))
            return amount

        client.put("sum", "0")
        assert list(range(40)) == list(threads.map(add, range(40)))
        assert sum(range(40)) == int(client.get("sum").text)


@in_thread
def test_many_asyncio_tasks_run_a_job_once(address):
    async def main():
        async with AsyncioClient(address) as client:

            @client.once("report", every="9999w")
            async def send():
                await client.put("sent", "1")
                return "sent"

            return await asyncio.gather(*(send() for _ in range(8)))

    assert ["sent"] == [result for result in asyncio.run(main()) if result is not None]


@in_thread
def test_a_failed_call_releases_the_lock_and_completes_no_period(address):
    async def async_generator():
        yield

    failures = [
        (lambda: {}["missing"], KeyError),
        (lambda: asyncio.sleep(0), TypeError),
        (lambda: (number for number in range(3)), TypeError),
        (lambda: async_generator(), TypeError),
    ]
    with BlockingClient(address) as client:
        for decorator in (client.lock("work/lock"), client.once("work", every="1h")):
            for function, error in failures:
                decorated = decorator(function)
                with pytest.raises(error):
                    decorated()
                assert 0 == client.count("work/")


INTERRUPTED = """
import signal
from hraft import BlockingClient

signal.signal(signal.SIGINT, signal.default_int_handler)
client = BlockingClient()
for decorator in (client.lock("work/lock"), client.once("work", every="1h")):
    try:
        decorator(lambda: signal.raise_signal(signal.SIGINT))()
    except KeyboardInterrupt:
        print(client.count("work/"))
"""


def test_ctrl_c_releases_the_lock_and_completes_no_period(cluster, address):
    assert "0\n0\n" == output_of(cluster, address, "-c", INTERRUPTED)


@needs_posix
def test_the_examples_and_the_command_share_their_periods(cluster, address):
    """The intervals are made so long that no period ends during the test."""
    examples = [example("client.md", "def close_ledger("), example("client.md", "def send_report(")]
    source = "\n".join([*examples, example("recipes.md", "def back_up("), "close_ledger(1), send_report(), back_up()"])
    source = source.replace('"1h"', '"9999w"').replace('"1d"', '"9999w"')
    command = ("-m", "hraft", "once", "--every", "9999w")
    assert "cron\n" == output_of(cluster, address, *command, "backup", "--", "echo", "cron")
    assert "closing 1\nsending the report\n" == output_of(cluster, address, "-c", source)
    assert "" == output_of(cluster, address, *command, "report", "--", "echo", "cron")
