"""A program can be cancelled or closed in any wait, and at any line. This is a sample of the lines in test_each_line.py."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from types import SimpleNamespace

import pytest
import pytest_twisted
from twisted.internet import defer, reactor, task

from hraft import AsyncioClient, TwistedClient
from tests.support.interruptions import (
    EVENTS,
    RECIPES,
    InterruptionEnvironment,
    check_interruptions_at_lines,
    check_interruptions_at_waits,
)

pytestmark = [pytest.mark.edge, pytest.mark.parametrize("recipe", RECIPES)]

ASYNCIO = SimpleNamespace(client=AsyncioClient, start=asyncio.create_task, sleep=asyncio.sleep, cancelled=asyncio.CancelledError)
TWISTED = SimpleNamespace(
    client=TwistedClient, start=defer.ensureDeferred, sleep=partial(task.deferLater, reactor), cancelled=defer.CancelledError
)


@pytest.fixture
def surroundings(cluster, monkeypatch):
    with closing(InterruptionEnvironment(cluster, monkeypatch)) as made:
        yield made


def test_some_lines_of_a_blocking_program(surroundings, recipe):
    for event in ("interrupt", "close"):
        assert check_interruptions_at_lines(surroundings, recipe, event, stride=151)


def test_each_wait_with_asyncio(surroundings, recipe):
    with ThreadPoolExecutor(1) as thread:  # This one may have the event loop of Twisted's asyncio reactor.
        for event in EVENTS:
            assert thread.submit(asyncio.run, check_interruptions_at_waits(surroundings, recipe, event, ASYNCIO)).result()


@pytest_twisted.ensureDeferred
async def test_each_wait_with_twisted(surroundings, recipe):
    for event in EVENTS:
        assert await check_interruptions_at_waits(surroundings, recipe, event, TWISTED)
