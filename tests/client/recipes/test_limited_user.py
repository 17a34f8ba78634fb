"""The recipes work for the limited user of docs/operate/deploying.md, and the endless recipes outlast a rejected token."""

import re
import subprocess
import sys

import pytest

from tests.support.client_examples import DOCS, example, recipe, recipes
from tests.support.pages import first_block
from tests.support.processes import PATIENCE_SECONDS, wait_until
from tests.support.programs import Program

pytestmark = pytest.mark.long

WITH_CLIENT = """
import asyncio, datetime, hraft

async def work(*arguments):
    pass

async def step(election):
    await election.txn([hraft.Put("web/schedules/current", "plan")])
    await asyncio.Event().wait()

async def main():
    async with hraft.AsyncioClient() as client:
        assert await {}

asyncio.run(main())
"""
#: A text that identifies each recipe, and code that uses the recipe.
USES = {
    "app.state.settings": """
import asyncio
async def main():
    async with lifespan(app):
        assert (await index()).page_size == 30
asyncio.run(main())
""",
    "JsonResponse": "assert live_settings.value.page_size == 30",
    "HraftProvider": "assert has_checkout(7, 'ann@example.org')",
    "def bill": WITH_CLIENT.format("bill(client, work) is None"),
    "def run_daily": WITH_CLIENT.format("run_daily(client, 'backup', datetime.datetime(2027, 3, 1), work)"),
    "def run_unless_busy": WITH_CLIENT.format("run_unless_busy(client, 'web/locks/sync', work)"),
    "def is_allowed": WITH_CLIENT.format("is_allowed(client, 'ann', 1)"),
    "from flask_limiter ": "assert app.test_client().get('/').status_code == 200",
    "from slowapi ": "import limits; assert limiter.limiter.hit(limits.parse('1/hour'), 'ann')",
    "def run_locked": "assert 7 == asyncio.run(run_locked('web/locks/work', lambda: 7))",
}
#: The same for the endless recipes, with the prefix of a key that each one writes.
ENDLESS_USES = {
    "def register": (WITH_CLIENT.format("register(client, 'api', 'host:80')"), "web/services/api/"),
    "def lead": (WITH_CLIENT.format("lead(client, 'worker', step)"), "web/schedules/"),
    "class Exclusive": (
        """
import sys
from twisted.logger import globalLogBeginner, textFileLogObserver
globalLogBeginner.beginLoggingTo([textFileLogObserver(sys.stderr)])
reactor.callWhenRunning(Exclusive("web/locks/work", Service()).startService)
reactor.run()
""",
        "web/locks/work",
    ),
}


def shell(cluster, script):
    script = f'umask 077; hraft() {{ "{sys.executable}" -m hraft "$@"; }}\n{script}'
    return subprocess.check_output(["sh", "-ec", script], cwd=cluster.folder, env=cluster.environment, timeout=PATIENCE_SECONDS)


@pytest.fixture
def deployed(cluster):
    """A cluster whose programs log in as the user that the deployment guide creates."""
    shell(cluster, "hraft users add ./users admin --role admin --no-password; hraft users token ./users admin > admin.token")
    node = cluster.node(f"--auth=file:{cluster.folder}/users").start().wait_until_started()
    cluster.environment.update(HRAFT_ENDPOINTS=node.http_address, HRAFT_TOKEN_FILE="admin.token")
    steps = [line for line in first_block("operate/deploying.md", "After the start").splitlines() if "hraft users" in line]
    shell(cluster, "\n".join(steps))
    cluster.environment["HRAFT_TOKEN_FILE"] = "web.token"
    return cluster


def test_each_function_for_a_client_has_a_use():
    known = [*USES, *ENDLESS_USES, "def work(", "def locked(", "def schedule("]  # Other tests run the last three.
    functions = [source for source in recipes() if re.search(r"def \w+\(client\b", source)]
    assert [] == [source for source in functions if not any(text in source for text in known)]


def test_the_recipes_work_without_a_warning(deployed):
    shell(deployed, "hraft put web/settings/page_size 30; hraft put web/flags/checkout on")
    for text, use in USES.items():
        definitions = recipe(text).partition("if __name__")[0].replace("host1:11000,host2:11000", "")
        (deployed.folder / "recipe.py").write_text(definitions + use)
        with Program(deployed, "recipe", "recipe") as program:
            assert (0, "") == (program.process.wait(PATIENCE_SECONDS), program.log()), text


@pytest.mark.parametrize("text", ENDLESS_USES)
def test_an_endless_recipe_logs_a_refusal_and_continues(deployed, text):
    use, prefix = ENDLESS_USES[text]
    (deployed.folder / "recipe.py").write_text(recipe(text) + use)
    shell(deployed, "mv web.token valid.token; echo revoked > web.token")
    with Program(deployed, "recipe", "recipe") as program:
        wait_until(lambda: "trying again" in program.log() or "Traceback" in program.log(), "the refusal is logged")
        assert "Traceback" not in program.log()
        shell(deployed, "mv valid.token web.token")
        login = {"Authorization": f"Bearer {(deployed.folder / 'web.token').read_text().strip()}"}
        wait_until(lambda: deployed.nodes[0].ask("GET", f"/v1/kv?prefix={prefix}", headers=login).json()["count"], "it writes")


def test_celery_beat_sends_tasks_with_the_prefix_of_its_page(deployed):
    source = "from celery import Celery\napp = Celery('shop', broker='memory://')\n"
    source += "app.conf.beat_schedule = {'pulse': {'task': 'pulse', 'schedule': 0.1}}\n"
    (deployed.folder / "app.py").write_text(source + example("integrate/libraries.md", "hraft_beat_prefix"))
    with Program(deployed, "beat", *first_block("integrate/libraries.md", "Celery beat").split(), "--loglevel", "INFO") as beat:
        wait_until(lambda: "due task pulse" in beat.log(), "a task is sent")


def test_a_blocking_leader_resigns_on_sigterm(deployed):
    [handler] = re.findall(r"`(signal\.signal.*?)`", (DOCS / "use/elections.md").read_text("utf-8"))
    source = re.sub("async |await ", "", recipe("def lead")).replace("from asyncio", "from time")
    source += f"import hraft, signal, sys\n{handler}\n"
    source += "lead(hraft.BlockingClient(), 'worker', lambda election: signal.raise_signal(signal.SIGTERM))"
    (deployed.folder / "recipe.py").write_text(source)
    with Program(deployed, "recipe", "recipe") as program:
        assert 0 == program.process.wait(PATIENCE_SECONDS), program.log()
    assert b"" == shell(deployed, "hraft ls web/leaders/")
