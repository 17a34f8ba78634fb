"""`next_change` ends at its timeout, and loses no change."""

import asyncio
import os
import signal
from contextlib import suppress
from datetime import timedelta
from random import Random

import pytest
import pytest_twisted

from hraft import BlockingClient, Closed, Compacted, OutcomeUnknown, Refused, Unavailable
from hraft.client.drivers.uwsgi import forbidding_threads
from hraft.kv.commands import Compact, encode_command
from tests.support.client_runners import RUNNERS
from tests.support.client_threads import in_thread
from tests.support.processes import PATIENCE_SECONDS, wait_until
from tests.support.requirements import needs_posix


@pytest.mark.parametrize("seed", range(4))
def test_any_mix_of_timeouts_and_faults_delivers_each_change_once(hraft_cluster, seed):
    """The oracle is the version of the key, which counts its writes."""
    cluster = hraft_cluster(seed)
    chance = Random(seed)

    async def write(client):
        for number in range(40):
            await asyncio.sleep(chance.choice((0, 0, 0.3)))
            if number % 15 == 7:
                cluster.heal()
                cluster.crash(chance.choice(cluster.node_ids), power=False)
            with suppress(OutcomeUnknown, Unavailable):
                await client.put("a", "")
        await client.put("a", "last")

    async def main():
        writing = asyncio.create_task(write(cluster.client()))
        records = []
        async with cluster.client().watch("a", since=0) as watch:
            while not records or records[-1].value != b"last":
                timeout_seconds = chance.choice((0, 0.001, 0.2, 0.2, "iterate"))
                if timeout_seconds == "iterate":
                    change = await anext(watch)
                else:
                    began_at = cluster.now
                    change = await watch.next_change(timeout_seconds)
                    assert cluster.now - began_at < max(timeout_seconds, 0.01) + 0.001
                records += [event.record for event in change.events] if change else []
                await asyncio.sleep(chance.choice((0, 0.1)))
                assert watch.revision == (records[-1].mod_revision if records else 0)
        await writing
        return [record.version for record in records]

    versions = cluster.run(main())
    assert list(range(1, len(versions) + 1)) == versions


def test_the_timeout_applies_during_an_outage_until_the_watch_gives_up(hraft_cluster):
    cluster = hraft_cluster()

    async def main():
        client = cluster.client()
        async with client.watch("a", reconnect_timeout_seconds=10) as watch:
            cluster.disconnect(client)
            began_at = cluster.now
            assert await watch.next_change(timedelta(seconds=2)) is None
            assert cluster.now - began_at == pytest.approx(2, abs=0.01)
            with pytest.raises(Unavailable):
                for _ in range(100):
                    await watch.next_change(1)
            with pytest.raises(Closed):
                await watch.next_change(1)

    cluster.run(main())


def test_an_error_between_two_calls_is_raised_by_the_second(hraft_cluster):
    cluster = hraft_cluster()

    async def main():
        client = cluster.client()
        for _ in range(3):
            await client.put("a", "")
        cluster.submit(encode_command(Compact(3)))
        await asyncio.sleep(1)
        watch = client.watch("a", since=1)
        cluster.disconnect(client)
        assert await watch.next_change(0) is None
        cluster.heal()
        await asyncio.sleep(10)
        with pytest.raises(Compacted):
            await watch.next_change(0)

    cluster.run(main())


@pytest.mark.parametrize("timeout_seconds", [None, 60])
@pytest.mark.parametrize("closes_client", [False, True])
def test_closing_ends_a_wait_with_closed(hraft_cluster, timeout_seconds, closes_client):
    cluster = hraft_cluster()

    async def main():
        client = cluster.client()
        watch = client.watch("a")
        waiting = asyncio.create_task(watch.next_change(timeout_seconds))
        await asyncio.sleep(1)
        with pytest.raises(RuntimeError, match="another call already waits"):
            await watch.next_change(1)
        if closes_client:
            await client.close()
        else:
            watch.close()
        for call in (waiting, watch.next_change(0)):
            with pytest.raises(Closed):
                await asyncio.wait_for(call, 1)
        assert [] == [change async for change in watch]

    cluster.run(main())


def test_a_cancelled_call_loses_no_change(hraft_cluster):
    cluster = hraft_cluster()

    async def main():
        client = cluster.client()
        async with client.watch("a") as watch:
            with suppress(TimeoutError):
                await asyncio.wait_for(watch.next_change(60), 1)
            written = await client.put("a", "")
            assert written.revision == (await watch.next_change(60)).revision

    cluster.run(main())


@pytest.mark.edge
@in_thread
def test_polling_with_no_timeout_does_not_fall_behind(hraft_node, monkeypatch):
    monkeypatch.setattr("hraft.client.watch._FIRST_WAIT_SECONDS", PATIENCE_SECONDS)  # The test's machine may be slow.
    with BlockingClient(hraft_node.url) as client, client.watch("a") as watch:
        for _ in range(20):
            assert client.put("a", "").revision == watch.next_change(0).revision


async def use_each_addition(client):
    async with client, client.watch("a") as watch, client.lock("lock", limit=2, description="me") as hold:
        assert await watch.next_change(0.01) is None
        await hold.put("a", "1", ttl_seconds=600)
        assert 0 < await client.ttl("a") <= 600
        assert await hold.delete("a")
        changes = [await watch.next_change(PATIENCE_SECONDS) for _ in range(2)]
        assert ["put", "delete"] == [change.events[0].kind for change in changes]
        assert ["me"] == [holder.description for holder in await client.lock("lock").holders()]
        assert await watch.next_change(0) is None
    with pytest.raises(Closed):
        await watch.next_change(PATIENCE_SECONDS)


@pytest.mark.edge
@pytest.mark.parametrize("kind", ["asyncio", "twisted"])
@pytest_twisted.ensureDeferred
async def test_with_a_real_node(hraft_node, kind):
    if running := RUNNERS[kind](use_each_addition, hraft_node.url):
        await running


@pytest.mark.edge
@in_thread
def test_a_blocking_client_with_a_real_node(hraft_node):
    with BlockingClient(hraft_node.url) as client, client.watch("a") as watch:
        assert watch.next_change(0.01) is None
        lock = client.lock("lock", limit=2, description="me")
        with lock as hold:
            hold.put("a", "1", ttl_seconds=600)
            assert 0 < client.ttl("a") <= 600
            assert hold.delete("a")
            assert not lock.delete("a")
            assert ["me"] == [holder.description for holder in lock.holders()]
        assert "put" == next(watch).events[0].kind
        assert "delete" == watch.next_change(timeout_seconds=PATIENCE_SECONDS).events[0].kind
        assert watch.next_change(0) is None
        watch.close()
        with pytest.raises(Closed):
            watch.next_change(PATIENCE_SECONDS)


@needs_posix
@pytest.mark.edge
@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
@in_thread
def test_a_forked_child_gets_the_change_that_its_parent_has_not_delivered(hraft_node):
    with BlockingClient(hraft_node.url) as client, client.watch("a") as watch:
        assert watch.next_change(0) is None
        revision = client.put("a", "1").revision
        wait_until(lambda: watch._wrapped._background.outcome, "the background thread has read the change")
        if (child := os.fork()) == 0:
            code = 1
            try:
                code = 0 if revision == watch.next_change(PATIENCE_SECONDS).revision else 1
            finally:
                os._exit(code)
        assert 0 == os.waitpid(child, 0)[1]
        assert revision == watch.next_change(0).revision


@pytest.mark.edge
@in_thread
def test_without_threads_only_the_timeout_fails(hraft_node):
    with BlockingClient(hraft_node.url) as client, client.watch("a") as watch, forbidding_threads():
        with pytest.raises(RuntimeError):
            watch.next_change(1)
        assert client.put("a", "1").revision == next(watch).revision


@needs_posix
@pytest.mark.edge
@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
@pytest.mark.not_in_production(reason="needs the process of a single node")
@in_thread
def test_a_forked_child_gets_the_error_that_its_parent_has_not_delivered(hraft_node):
    with BlockingClient(hraft_node.url) as client:
        watch = client.watch("a", since=10**6)
        os.kill(hraft_node.pid, signal.SIGSTOP)
        try:
            assert watch.next_change(0) is None
        finally:
            os.kill(hraft_node.pid, signal.SIGCONT)
        wait_until(lambda: watch._stream.is_closed, "the background thread has failed")
        if (child := os.fork()) == 0:
            code = 1
            try:
                with pytest.raises(Refused):
                    next(watch)
                code = 0
            finally:
                os._exit(code)
        assert 0 == os.waitpid(child, 0)[1]
