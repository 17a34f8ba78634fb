"""The manual's recipes for exclusive work, each as a program that does the work of exclusive_work.py."""

import re
import shlex
import sys
from dataclasses import dataclass
from textwrap import dedent

from tests.client.scrapy_cases import LOCK_PIPELINE
from tests.support import sample_programs
from tests.support.client_examples import DOCS, EXCLUSIVE_SERVICE, TRIO_LOCK, example

#: Replaces the recipes' time to live, because the test waits for renewals, and for the locks of killed processes to expire.
TTL_SECONDS = 5
PYTHON = shlex.quote(sys.executable)
JOB = f"{PYTHON} -m exclusive_work"

SECOND_RUN = "second run"
CANCELLATION = "cancellation"
MAX_TIME = "max-time"
SIGINT = "SIGINT"
SIGTERM = "SIGTERM"
SIGKILL = "SIGKILL"
GROUP_SIGKILL = "SIGKILL for the group"
#: Celery raises an exception in its task, and `subprocess.run` then sends SIGKILL to hraft.
TIME_LIMIT = "time limit"
KILLING_TRIGGERS = (SIGKILL, GROUP_SIGKILL, TIME_LIMIT)
PROCESS_TRIGGERS = (SECOND_RUN, SIGINT, SIGTERM)
TASK_TRIGGERS = (*PROCESS_TRIGGERS, CANCELLATION)


@dataclass(frozen=True)
class Recipe:
    source: str
    triggers: tuple[str, ...]
    libraries: tuple[str, ...] = ()
    programs: tuple[str, ...] = ()
    #: The program keeps its lock after the work, until it is stopped.
    is_endless: bool = False
    #: The program does not react to SIGTERM before the work has ended.
    defers_sigterm: bool = False


def replaced(text, old, new):
    assert old in text, text
    return text.replace(old, new)


def program(*parts):
    """Join the parts to a program whose locks have a short time to live, and whose waits outlast a busy machine."""
    source = "\n".join(dedent(part) for part in ("from exclusive_work import *", *parts))
    source = re.sub(r", ttl_seconds=\d+", "", source)
    source = re.sub(r"timeout_seconds=[1-9]\d*", "timeout_seconds=600", source)
    return re.sub(r"(\.(?:lock|once|elect)\([^()]*)\)", rf"\1, ttl_seconds={TTL_SECONDS})", source)


def commands(page, words):
    """Return the one indented block of a page that has these words."""
    blocks = re.findall(r"(?:^    .*\n+)+", (DOCS / page).read_text("utf-8"), re.MULTILINE)
    [found] = [block for block in blocks if words in block]
    return dedent(found)


def shell_program(script):
    return f"import os\nfrom exclusive_work import PERIOD\nos.execvp('sh', ['sh', '-c', {script!r}, 'sh', PERIOD])"


def hraft_script(page, words, job, options=""):
    """Return the page's command line with these words, for another job. The options override those of the page."""
    [line] = [line for line in commands(page, words).splitlines() if words in line]
    hraft = line.partition(" -- ")[0]
    return f"exec {PYTHON} -m {hraft} --ttl {TTL_SECONDS} {options} -- {job}"


def lock_script(job=JOB, options=""):
    return hraft_script("use/locks.md", "--max-time 1h -- ", job, options)


def once_script(job=JOB, options=""):
    return hraft_script("use/jobs.md", "-- ./send-bills", job, f'--period "$1" {options}')


def celery_recipe(script, limit_name):
    """Return the recipe of a Celery task that runs a script with `subprocess.run`, and that has this time limit."""
    source = f"""
        import subprocess
        from celery import shared_task

        @shared_task
        def run_script():
            subprocess.run(["sh", "-c", {script!r}, "sh", PERIOD], check=True)

        run_in_celery(run_script, {limit_name}=8)
    """
    return Recipe(program(source), (TIME_LIMIT,), libraries=("celery",))


LOCK_BLOCK = example("use/locks.md", 'print("held:"')
LOCK_DECORATOR = example("use/locks.md", "def close_ledger")
ASYNC_LOCK_BLOCK = example("use/locks.md", "def work(client)")
NOTEBOOK = example("integrate/application-servers.md", 'print("training")')
BLOCKING_WORK = example("use/locks.md", "def run_locked")
ONCE_BLOCK = example("use/jobs.md", 'print("sending the bills")')
ONCE_DECORATOR = example("use/jobs.md", "def send_report")
BILL = sample_programs.BILL
RUN_DAILY = example("use/jobs.md", "def run_daily")
RUN_UNLESS_BUSY = sample_programs.RUN_UNLESS_BUSY
CAMPAIGN = example("use/elections.md", "print(leader.value)")
LEAD = example("use/elections.md", "def lead")
SCHEDULER = example("integrate/libraries.md", "AsyncIOScheduler")
EXCLUSIVE = EXCLUSIVE_SERVICE
TRIO = TRIO_LOCK
CHARGE_RENT = example("use/locks.md", "def charge_rent")
#: The examples that the programs below are made of.
EXAMPLES = (
    *(LOCK_BLOCK, LOCK_DECORATOR, ASYNC_LOCK_BLOCK, NOTEBOOK, BLOCKING_WORK),
    *(ONCE_BLOCK, ONCE_DECORATOR, BILL, RUN_DAILY, RUN_UNLESS_BUSY),
    *(CAMPAIGN, LEAD, SCHEDULER, EXCLUSIVE, TRIO, CHARGE_RENT),
)

BLOCKING_LEAD = re.sub("async |await ", "", LEAD).replace("from asyncio", "from time")
[SIGTERM_HANDLER] = re.findall(r"`(signal\.signal.*?)`", (DOCS / "use/elections.md").read_text("utf-8"))
BUSY_SCHEDULER = replaced(SCHEDULER, 'minute="*/5"', 'second="*"')
SCHEDULER_LIBRARIES = ("apscheduler", "fastapi", "uvicorn")
TWISTED_IMPORTS = """
    from twisted.application.internet import TimerService
    from twisted.internet.defer import Deferred
    from twisted.internet.task import LoopingCall
    from twisted.internet.threads import deferToThread
    from hraft import TwistedClient
"""
DJANGO_DATABASE = """
    from django.conf import settings

    settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}})
"""
#: `timeout` moves the job to a process group of its own, which a signal for the group of hraft does not reach.
JOB_IN_OWN_GROUP = f"timeout 1h {JOB}"
SPIDER = """
import scrapy

from exclusive_work import *


class Books(scrapy.Spider):
    name = "books"
    start_urls = ["data:,page"]
    custom_settings = {
        "ITEM_PIPELINES": {OutputPipeline: 1},
        "TELNETCONSOLE_ENABLED": False,
        "REMOTE_CONTROL_ENABLED": False,
    }

    async def parse(self, response):
        await asyncio.sleep(POLL_SECONDS)
        if not may_end():
            yield scrapy.Request(response.url, dont_filter=True)
"""
#: The files beside each program.
SCRAPY_PROJECT = {
    "spiders.py": SPIDER,
    "crawl_settings.py": 'SPIDER_MODULES = ["spiders"]\n',
    "scrapy.cfg": "[settings]\ndefault = crawl_settings\n",
}
CRAWL = """
    from scrapy.crawler import CrawlerProcess
    from spiders import Books

    def crawl():
        process = CrawlerProcess()
        process.crawl(Books)
        process.start()
"""


def curl_script():
    script = commands("use/command-line.md", "/v3/lock/lock")
    script = replaced(script, "http://localhost:11000", "$HRAFT_ENDPOINTS")
    script = replaced(script, '"ttl":30', f'"ttl":{TTL_SECONDS}')
    script = replaced(script, "sleep 10", "sleep 1")
    return replaced(script, "./work", JOB)


RECIPES = {
    "lock block": Recipe(
        program(replaced(LOCK_BLOCK, 'lock.put("web/reports/latest", "all is well")', "work()")),
        PROCESS_TRIGGERS,
    ),
    "lock decorator": Recipe(
        program(replaced(LOCK_DECORATOR, 'print("closing", day)', "work()"), "close_ledger(1)"),
        PROCESS_TRIGGERS,
    ),
    "notebook": Recipe(
        program(replaced(NOTEBOOK, 'print("training")', "work()")),
        (SIGINT,),
    ),
    "async lock block": Recipe(
        program(replaced(ASYNC_LOCK_BLOCK, "await lock.txn(", "await async_work("), "run_in_asyncio(work)"),
        TASK_TRIGGERS,
    ),
    "run_locked": Recipe(
        program(BLOCKING_WORK, "run_in_asyncio(lambda client: run_locked('web/locks/work', work))"),
        TASK_TRIGGERS,
    ),
    "deferToThread(locked)": Recipe(
        program(BLOCKING_WORK, TWISTED_IMPORTS, "run_in_twisted(lambda: deferToThread(locked, 'web/locks/work', work))"),
        TASK_TRIGGERS,
    ),
    "locked in a Django view": Recipe(
        program(BLOCKING_WORK, "run_in_django(lambda request: locked('web/locks/work', work))"),
        (SECOND_RUN, CANCELLATION),
        libraries=("django",),
    ),
    "once block": Recipe(
        program(replaced(replaced(ONCE_BLOCK, 'print("sending the bills")', "work()"), '"2027-03"', "PERIOD")),
        PROCESS_TRIGGERS,
    ),
    # The period comes from the clock, so the job fails after its work. The second program then runs the job again.
    "once decorator": Recipe(
        program(replaced(ONCE_DECORATOR, 'print("sending the report")', "work(); raise SystemExit"), "send_report()"),
        PROCESS_TRIGGERS,
    ),
    "bill": Recipe(
        program(replaced(BILL, '"2027-03"', "PERIOD"), "run_in_asyncio(lambda client: bill(client, async_work))"),
        TASK_TRIGGERS,
    ),
    "once in a thread": Recipe(
        program(
            BLOCKING_WORK,
            re.sub("async |await ", "", replaced(BILL, '"2027-03"', "PERIOD")),
            """
            async def main(client):
                await asyncio.get_running_loop().run_in_executor(threads, bill, blocking, work)

            run_in_asyncio(main)
            """,
        ),
        TASK_TRIGGERS,
    ),
    "run_daily": Recipe(
        program(
            RUN_DAILY,
            """
            from datetime import datetime

            due = datetime.strptime(PERIOD, "%Y-%m")
            run_in_asyncio(lambda client: run_daily(client, "backup", due, async_work))
            """,
        ),
        (SECOND_RUN, CANCELLATION),
    ),
    "run_unless_busy": Recipe(
        program(
            RUN_UNLESS_BUSY,
            """
            async def main(client):
                while not await run_unless_busy(client, "web/locks/work", async_work):
                    note("skipped")
                    await asyncio.sleep(POLL_SECONDS)

            run_in_asyncio(main)
            """,
        ),
        TASK_TRIGGERS,
    ),
    "campaign": Recipe(
        program(replaced(CAMPAIGN, "print(leader.value)", "work()")),
        (SECOND_RUN, SIGINT),
    ),
    "lead": Recipe(
        program(LEAD, "run_in_asyncio(lambda client: lead(client, ROLE, async_work))"),
        TASK_TRIGGERS,
        is_endless=True,
    ),
    "blocking lead": Recipe(
        program(BLOCKING_LEAD, "import hraft, sys", SIGTERM_HANDLER, "lead(hraft.BlockingClient(), ROLE, work)"),
        PROCESS_TRIGGERS,
        is_endless=True,
    ),
    "lead with run_locked": Recipe(
        program(
            LEAD,
            BLOCKING_WORK,
            "run_in_asyncio(lambda client: lead(client, ROLE, lambda election: run_locked('web/locks/step', work)))",
        ),
        TASK_TRIGGERS,
        is_endless=True,
    ),
    "APScheduler with an async job": Recipe(
        program(
            BUSY_SCHEDULER,
            """
            async def write_report(lock):
                with stretch():
                    await wait_async()

            run_in_uvicorn(app)
            """,
        ),
        PROCESS_TRIGGERS,
        libraries=SCHEDULER_LIBRARIES,
        is_endless=True,
    ),
    "APScheduler with a def job": Recipe(
        program(
            BUSY_SCHEDULER,
            BLOCKING_WORK,
            """
            def write_report(lock):
                locked("web/locks/report", work)

            run_in_uvicorn(app)
            """,
        ),
        PROCESS_TRIGGERS,
        libraries=SCHEDULER_LIBRARIES,
        is_endless=True,
    ),
    "Exclusive with TimerService": Recipe(
        program(
            EXCLUSIVE,
            TWISTED_IMPORTS,
            """
            class Timer(TimerService):
                def stopService(self):
                    note("reacted")
                    return super().stopService()

            run_service(Exclusive("web/locks/work", Timer(1, deferToThread, work)))
            """,
        ),
        PROCESS_TRIGGERS,
        is_endless=True,
    ),
    "trio": Recipe(
        program(
            TRIO,
            """
            async def main(client):
                async with locked(client, "web/locks/work"):
                    await trio.to_thread.run_sync(work)

            run_in_trio(main)
            """,
        ),
        (SECOND_RUN, SIGTERM, CANCELLATION),
        libraries=("trio",),
    ),
    # The work is part of the commit, which must happen under the lock. It fails afterwards, so that the second program runs too.
    "charge_rent": Recipe(
        program(
            DJANGO_DATABASE,
            replaced(
                replaced(CHARGE_RENT, "from shop.models import Bill", ""),
                "Bill.objects.create(account_id=1)",
                "transaction.on_commit(work_and_fail)",
            ),
            """
            def work_and_fail():
                work()
                raise RuntimeError("the period stays open")

            run_in_celery(charge_rent)
            """,
        ),
        PROCESS_TRIGGERS,
        libraries=("celery", "django"),
    ),
    "hraft lock": Recipe(shell_program(lock_script()), (*PROCESS_TRIGGERS, SIGKILL)),
    "hraft lock with a short time": Recipe(shell_program(lock_script(options="--max-time 8s")), (MAX_TIME,)),
    "hraft lock with timeout": Recipe(shell_program(lock_script(JOB_IN_OWN_GROUP)), (GROUP_SIGKILL,), programs=("timeout",)),
    "hraft lock in Celery with a soft limit": celery_recipe(lock_script(), "soft_time_limit"),
    "hraft lock in Celery with a hard limit": celery_recipe(lock_script(), "time_limit"),
    "hraft once": Recipe(shell_program(once_script()), (*PROCESS_TRIGGERS, SIGKILL)),
    "hraft once with a short time": Recipe(shell_program(once_script(options="--max-time 8s")), (MAX_TIME,)),
    "hraft once with timeout": Recipe(shell_program(once_script(JOB_IN_OWN_GROUP)), (GROUP_SIGKILL,), programs=("timeout",)),
    "hraft once in Celery with a soft limit": celery_recipe(once_script(), "soft_time_limit"),
    "hraft once in Celery with a hard limit": celery_recipe(once_script(), "time_limit"),
    "curl": Recipe(
        shell_program(curl_script()),
        PROCESS_TRIGGERS,
        programs=("curl", "jq"),
        defers_sigterm=True,
    ),
    "Scrapy script": Recipe(
        program(BLOCKING_WORK, CRAWL, "locked('web/locks/crawls/books', crawl)"),
        PROCESS_TRIGGERS,
        libraries=("scrapy",),
    ),
    "Scrapy command": Recipe(
        shell_program(
            f"exec {PYTHON} -m hraft lock web/locks/crawls/books --ttl {TTL_SECONDS} -- {PYTHON} -m scrapy crawl books"
        ),
        PROCESS_TRIGGERS,
        libraries=("scrapy",),
    ),
}

#: Programs that the manual warns of. They show that the test detects an overlap.
MISTAKES = {
    "lock around to_thread": Recipe(
        program(
            """
            async def main(client):
                async with client.lock("web/locks/work"):
                    await asyncio.to_thread(work)

            run_in_asyncio(main)
            """
        ),
        (CANCELLATION, SIGINT),
    ),
    "lock around sync_to_async in a Django view": Recipe(
        program(
            """
            from asgiref.sync import sync_to_async
            from hraft import AsyncioClient

            client = AsyncioClient()

            async def pay(request):
                async with client.lock("web/locks/work"):
                    await sync_to_async(work)()

            run_in_django(pay)
            """
        ),
        (CANCELLATION,),
        libraries=("django",),
    ),
    "lock around deferToThread": Recipe(
        program(
            TWISTED_IMPORTS,
            """
            async def main():
                async with TwistedClient() as client, client.lock("web/locks/work"):
                    await deferToThread(work)

            run_in_twisted(lambda: Deferred.fromCoroutine(main()))
            """,
        ),
        (CANCELLATION,),
    ),
    "once around to_thread": Recipe(
        program(BILL, "run_in_asyncio(lambda client: bill(client, lambda: asyncio.to_thread(work)))"),
        (CANCELLATION,),
    ),
    "lead with to_thread": Recipe(
        program(LEAD, "run_in_asyncio(lambda client: lead(client, ROLE, lambda election: asyncio.to_thread(work)))"),
        (SIGINT,),
    ),
    "run_locked with a closed client": Recipe(
        program(
            BLOCKING_WORK,
            """
            async def main(client):
                try:
                    await run_locked("web/locks/work", work)
                finally:
                    await asyncio.to_thread(blocking.close)

            run_in_asyncio(main)
            """,
        ),
        (CANCELLATION,),
    ),
    "APScheduler with a def job without a lock": Recipe(
        program(BUSY_SCHEDULER, "write_report = work", "run_in_uvicorn(app)"),
        (SIGINT,),
        libraries=SCHEDULER_LIBRARIES,
    ),
    "Exclusive with LoopingCall": Recipe(
        program(
            EXCLUSIVE,
            TWISTED_IMPORTS,
            """
            class Loop(Service):
                def startService(self):
                    self.loop = LoopingCall(deferToThread, work)
                    self.loop.start(1)

                def stopService(self):
                    self.loop.stop()

            reactor.addSystemEventTrigger("during", "shutdown", note, "reacted")
            run_service(Exclusive("web/locks/work", Loop()))
            """,
        ),
        (SIGTERM,),
    ),
    "Scrapy with a lock in a pipeline": Recipe(
        program(LOCK_PIPELINE, CRAWL, "Books.custom_settings['ITEM_PIPELINES'][LockPipeline] = 0", "crawl()"),
        (SECOND_RUN,),
        libraries=("scrapy",),
    ),
}
