"""Decorated functions with real nodes: threads, Ctrl-C, and the examples of the manual."""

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

pytestmark = pytest.mark.long


@pytest.fixture
def address(cluster):
    return cluster.start(1, "--inmem")[0].http_address


def output_of(cluster, address, *words):
    environment = {**cluster.environment, "HRAFT_ENDPOINTS": address}
    return subprocess.check_output(
        [sys.executable, *words], env=environment, stderr=subprocess.STDOUT, text=True, timeout=PATIENCE_SECONDS
    )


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
        for number, (function, error) in enumerate(failures):
            for decorator in (client.lock("work/lock"), client.once(f"work/{number}", every="1h")):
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
    examples = [example("use/locks.md", "def close_ledger("), example("use/jobs.md", "def send_report(")]
    back_up = examples[1].replace("send_report", "back_up").replace('"web/jobs/report"', '"web/jobs/backup"')
    source = "\n".join([*examples, back_up, "close_ledger(1), send_report(), back_up()"])
    source = source.replace('"1h"', '"9999w"')
    command = ("-m", "hraft", "once", "--every", "9999w")
    assert "cron\n" == output_of(cluster, address, *command, "web/jobs/backup", "--", "echo", "cron")
    assert "closing 1\nsending the report\n" == output_of(cluster, address, "-c", source)
    assert "" == output_of(cluster, address, *command, "web/jobs/report", "--", "echo", "cron")


JOBLIB = """
from joblib import Parallel, delayed
from hraft import BlockingClient

client = BlockingClient()

@client.lock("gpu")
def work():
    return client.lock("gpu").holder() is not None

@client.once("report", every="9999w")
def report():
    return True

print([Parallel(n_jobs=2)(delayed(each)() for _ in range(4)).count(True) for each in (work, report)])
"""


def test_joblib_runs_the_decorated_functions_of_a_script(cluster, address):
    assert "[4, 1]\n" == output_of(cluster, address, "-c", JOBLIB)


MODELS = """
from django.db import models

class Account(models.Model):
    pass

class Bill(models.Model):
    account = models.ForeignKey(Account, models.CASCADE)
"""
DJANGO = """
import django, django.conf, django.core.management

database = dict(ENGINE="django.db.backends.sqlite3", NAME=":memory:")
django.conf.settings.configure(INSTALLED_APPS=["shop"], DATABASES=dict(default=database))
django.setup()
django.core.management.call_command("migrate", run_syncdb=True, verbosity=0)
from shop.models import Account, Bill
from shop.tasks import charge_rent, client

try:
    charge_rent()  # The database checks the foreign key at the commit.
except django.db.IntegrityError:
    print(client.get("web/jobs/rent/once"))
Account.objects.create(id=1)
charge_rent(), charge_rent()
print(Bill.objects.count())
"""


def test_a_period_is_not_done_if_djangos_commit_fails(cluster, address, tmp_path):
    (tmp_path / "shop").mkdir()
    (tmp_path / "shop/models.py").write_text(MODELS)
    (tmp_path / "shop/tasks.py").write_text(example("use/locks.md", "def charge_rent(").replace('"1h"', '"9999w"'))
    (tmp_path / "main.py").write_text(DJANGO)
    assert "None\n1\n" == output_of(cluster, address, tmp_path / "main.py")
