"""Counters and keys with a time to live on real nodes: in a crowd, through a killed leader, and through an upgrade."""

import asyncio
import re

import pytest

from hraft import AsyncioClient, BlockingClient
from tests.support.client_threads import endpoints, in_thread
from tests.support.paths import ROOT
from tests.support.processes import PATIENT

pytestmark = pytest.mark.long

RECIPES = (ROOT / "docs" / "integrate/libraries.md").read_text("utf-8")


@in_thread
def test_the_recipe_for_rate_limits(cluster):
    """30 workers ask for one user while the leader is killed. Exactly the first requests are allowed, each with one entry."""
    names = {}
    exec(next(block for block in re.findall(r"```python\n(.*?)```", RECIPES, re.DOTALL) if "def is_allowed" in block), names)
    cluster.start(3, *PATIENT)
    answers = []

    async def work():
        async with AsyncioClient(endpoints(cluster), deadline_seconds=120) as client:
            for _ in range(20):
                answers.append(await names["is_allowed"](client, "ada", 400, window_seconds=3600))
                if len(answers) == 200:
                    cluster.leader().kill()

    async def main():
        await asyncio.gather(*(work() for _ in range(30)))

    asyncio.run(main())
    assert 2 == len(list(cluster.running()))
    assert (400, 200) == (answers.count(True), answers.count(False))
    with BlockingClient(endpoints(cluster)) as client:
        counter = client.get("web/rate/ada")
        assert ("600", 600) == (counter.text, counter.version)
        assert 3000 < client.ttl("web/rate/ada") < 3600
