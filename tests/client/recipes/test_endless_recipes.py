"""The recipes of the manual that run for ever go on after an outage that outlasts several deadlines."""

import asyncio
import re

import pytest

from hraft import Put
from tests.support.client_examples import recipes

pytestmark = pytest.mark.long

#: The first function with an endless loop in each example.
RECIPES = {
    re.findall(r"async def (\w+)", source.partition("while True:")[0])[-1]: source
    for source in recipes()
    if "while True:" in source
}
OUTAGE_SECONDS = 80


class Scheduler:
    """Runs a job each simulated second. APScheduler would follow the real clock."""

    def add_job(self, job, *_, args, **__):
        self.job = lambda: job(*args)

    def start(self):
        self.task = asyncio.ensure_future(self.repeat())

    async def repeat(self):
        while True:
            await asyncio.gather(self.job(), asyncio.sleep(1), return_exceptions=True)

    def shutdown(self, wait):
        self.task.cancel()


async def step(election):
    await election.txn([Put("schedule", "plan")])
    await asyncio.sleep(1)


#: The further arguments of each recipe, and the prefix of a key that it writes.
USES = {
    "register": (("web", "host:80"), "web/services/web/host:80"),
    "lead": (("worker", step), "schedule"),
    "schedule": ((), "web/reports/latest"),
}


def load(name):
    names = {"AsyncIOScheduler": Scheduler, "FastAPI": dict}
    exec(re.sub(r"from (apscheduler|fastapi)\b.*", "", RECIPES[name]), names)
    return names[name]


@pytest.mark.parametrize(("fault", "nodes_count"), [("pause", 2), ("crash", 2), ("crash", 3)])
def test_each_endless_recipe_outlasts_an_outage(hraft_cluster, fault, nodes_count):
    cluster = hraft_cluster(seed=nodes_count)

    async def main():
        tasks = [(name, asyncio.ensure_future(load(name)(cluster.client(), *USES[name][0]))) for name in 2 * list(RECIPES)]
        await asyncio.sleep(3)
        observer = cluster.client()
        for node in [*cluster.followers(), cluster.leader()][:nodes_count]:
            getattr(cluster, fault)(node)
        await asyncio.sleep(OUTAGE_SECONDS)
        cluster.heal()
        await asyncio.sleep(25)  # The leases from before the outage have expired by then.
        revision = (await observer.put("now", "")).revision
        await asyncio.sleep(3)

        assert [(name, task.exception()) for name, task in tasks if task.done()] == []
        for name in RECIPES:
            pairs = [pair async for pair in observer.items(USES[name][1])]
            assert any(pair.lease or pair.mod_revision > revision for pair in pairs), name

    cluster.run(main())
