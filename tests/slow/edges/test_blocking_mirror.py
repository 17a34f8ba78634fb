"""A blocking mirror is current, whatever the program does."""

import asyncio
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from queue import SimpleQueue

import pytest

from hraft import BlockingClient, Increment, InvalidSettings, Unavailable
from hraft.client import blocking_driver
from hraft.testing import NodeProcess

pytestmark = pytest.mark.usefixtures("may_block")


@dataclass
class Settings:
    first: int = 0
    second: int = 0


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    node = NodeProcess(tmp_path_factory.mktemp("hraft") / "node")
    try:
        node.start()
        yield node
    finally:
        node.kill()


@pytest.fixture
def client(node, may_block):
    with BlockingClient(node.url) as client:
        yield client


def test_an_async_view_is_the_first_reader(client):
    """It gets the content, with the writes before it."""

    async def view():
        return settings.value.first

    settings = client.mirror("view/", model=Settings)
    client.put("view/first", "1")
    with ThreadPoolExecutor(1) as thread:
        assert 1 == thread.submit(lambda: asyncio.run(view())).result()


def test_nobody_reads(client):
    """`on_change` is called all the same, and may call `sync`."""
    seen = SimpleQueue()
    mirror = client.mirror("unread/", on_change=lambda _: seen.put(mirror.sync() or mirror["a"].text))
    blocking_driver.run(mirror._wrapped._attempted.wait(60))
    client.put("unread/a", "1")
    assert "1" == seen.get(timeout=60)


def test_a_crowd_of_writers(client):
    """Each sees its own write after `sync`, and nobody sees half a transaction."""
    def work(_):
        done = client.txn(then=[Increment("crowd/first"), Increment("crowd/second")])
        settings.sync()
        value = settings.value
        assert value.first == value.second >= int(done.results[0].record.value)

    changes = SimpleQueue()
    with client.mirror("crowd/", model=Settings, on_change=changes.put) as settings, ThreadPoolExecutor(100) as threads:
        list(threads.map(work, range(300)))
        last = None
        while last is None or last.text != "300":
            event = next(event for event in changes.get(timeout=60).events if event.key == b"crowd/first")
            assert last == event.previous
            last = event.record


def test_a_wrong_value_at_the_start(client):
    """A block raises it and leaves nothing running. Without a block, reads raise it until the value is corrected."""
    client.put("wrong/first", "x")
    block = client.mirror("wrong/", model=Settings)
    with pytest.raises(InvalidSettings), block:
        pass
    assert not block._wrapped._is_following
    settings = client.mirror("wrong/", model=Settings)
    with pytest.raises(InvalidSettings, match="wrong/first"):
        _ = settings.value
    client.put("wrong/first", "1")
    settings.sync()
    with block:
        assert Settings(1) == settings.value == block.value


def test_a_validator_that_exits_does_not_end_the_thread(client, monkeypatch):
    @dataclass
    class Exiting:
        number: int = 0

        def __post_init__(self):
            seen.put(self.number)
            if self.number == 1:
                sys.exit("wrong number")

    monkeypatch.setattr("hraft.client.follower.MIRROR_REFUSED_SECONDS", 0.01)
    seen = SimpleQueue()
    with client.mirror("exits/", model=Exiting):
        for number in (1, 2):
            client.put("exits/number", str(number))
            while number != seen.get(timeout=20):
                pass


def test_started_without_nodes(node, monkeypatch):
    """Only the first read waits. The mirror loads by itself when a node is back."""
    node.kill()
    with BlockingClient(node.url, deadline_seconds=0.1) as client:
        mirror = client.mirror("late/")
        attempted, waits = mirror._wrapped._attempted, []
        wait = attempted.wait
        monkeypatch.setattr(attempted, "wait", lambda seconds: waits.append(seconds) or wait(seconds))
        try:
            for _ in range(3):
                with pytest.raises(Unavailable, match="the mirror of 'late/' has no content yet"):
                    mirror.get("a")
            assert float("inf") == mirror.age_seconds
        finally:
            node.start()
        assert [pytest.approx(0.1), 0, 0, 0] == waits
        blocking_driver.run(wait(60))
        assert {} == dict(mirror)


FORKS = """
import ctypes, logging, os, sys, threading
from dataclasses import dataclass
from queue import SimpleQueue
from hraft import BlockingClient

client = BlockingClient(sys.argv[1])
client.put("forked/a", "parent")
mirror, changes = client.mirror("forked/"), SimpleQueue()
assert "parent" == mirror["a"].text
client.mirror("forked/", on_change=changes.put).sync()
if child := os.fork():
    assert 0 == os.waitpid(child, 0)[1]
else:
    while changes.empty():  # Nobody reads the mirror, or even has it.
        client.put("forked/b", "")
    os._exit(0)
client.close()

@dataclass
class Settings:
    number: int

client = BlockingClient(sys.argv[1], deadline_seconds=3600)  # A thread that waits for itself must not get away with it.
client.put("forked/number", "5")
with client.mirror("forked/", model=Settings, start_timeout_seconds=3600) as settings:
    logging.getLogger("hraft").addFilter(lambda record: settings.sync())
    client.put("forked/number", "wrong")
    settings.sync()
    if child := os.fork():
        assert 0 == os.waitpid(child, 0)[1]
    else:  # The mirror of a block begins only if it is read, and has the last good value.
        os._exit(threading.active_count() > 1 or settings.value.number != 5)
client.close()

client = BlockingClient(sys.argv[1])
client.get("forked/a")
parent = client._wrapped
if child := ctypes.PyDLL(None).fork():  # As uWSGI does it.
    assert 0 == os.waitpid(child, 0)[1]
else:
    client.get("forked/a")
    os._exit(client._wrapped is parent)
"""


def test_forks(node):
    """A child follows changes by itself, and never shares the connections of its parent."""
    command = [sys.executable, "-W", "ignore:This process:DeprecationWarning", "-c", FORKS, node.url]
    ended = subprocess.run(command, capture_output=True, text=True, check=False)
    assert (0, "") == (ended.returncode, ended.stderr)
