"""A blocking mirror is current, whatever the program does."""

import asyncio
import os
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from queue import SimpleQueue

import pytest

from hraft import BlockingClient, Increment, InvalidSettings, Unavailable
from hraft.client.drivers import blocking as blocking_driver
from hraft.client.mirrors.synchronizer import Synchronizer
from tests.support import real_node
from tests.support.processes import wait_until

pytestmark = [pytest.mark.edge, pytest.mark.usefixtures("may_block")]


@dataclass
class Settings:
    first: int = 0
    second: int = 0


node, client = real_node.node, real_node.client


def test_an_async_view_is_the_first_reader(client):
    """It gets the content, with the writes before it."""

    async def view():
        return settings.value.first

    settings = client.mirror("view/", model=Settings)
    client.put("view/first", "1")
    with ThreadPoolExecutor(1) as thread:
        assert 1 == thread.submit(lambda: asyncio.run(view())).result()


def test_the_first_read_fetches_a_write_that_the_watch_has_not_delivered(client, monkeypatch):
    monkeypatch.setattr(Synchronizer, "_apply", lambda *_: None)
    mirror = client.mirror("loaded/")
    blocking_driver.run(mirror._slot.synchronizer.attempted.wait(60))
    client.put("loaded/a", "1")
    assert "1" == mirror["a"].text


def test_the_first_read_does_not_repeat_a_load_that_began_after_it(client, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(Synchronizer, "start", lambda *_: None)  # The first read starts the thread instead.
        mirror = client.mirror("unloaded/")
    syncs = []
    monkeypatch.setattr("hraft.client.blocking_handles.mirrors._sync", lambda *arguments: syncs.append(arguments))
    client.put("unloaded/a", "1")
    assert "1" == mirror["a"].text
    assert [] == syncs


def test_nobody_reads(client):
    """`on_change` is called all the same, and may call `sync`."""
    seen = SimpleQueue()
    mirror = client.mirror("unread/", on_change=lambda _: seen.put(mirror.sync() or mirror["a"].text))
    blocking_driver.run(mirror._slot.synchronizer.attempted.wait(60))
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
    assert not block._slot.synchronizer.task_tokens
    settings = client.mirror("wrong/", model=Settings)
    with pytest.raises(InvalidSettings, match="wrong/first"):
        _ = settings.value
    client.put("wrong/first", "1")
    settings.sync()
    with block:
        assert Settings(1) == settings.value == block.value


def test_a_validator_that_exits_only_rejects_the_value(client):
    @dataclass
    class Exiting:
        number: int = 0

        def __post_init__(self):
            if self.number == 1:
                sys.exit("wrong number")

    with client.mirror("exits/", model=Exiting) as settings:
        client.put("exits/number", "1")
        settings.sync()
        assert (0, ("exits/number",)) == (settings.value.number, settings.error.keys)
        client.put("exits/number", "2")
        settings.sync()
        assert (2, None) == (settings.value.number, settings.error)


def test_started_without_nodes(node, monkeypatch):
    """Only the first read waits. The mirror loads by itself when a node is back."""
    node.kill()
    with BlockingClient(node.url, deadline_seconds=0.1) as client:
        mirror = client.mirror("late/")
        attempted, waits = mirror._slot.synchronizer.attempted, []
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
        with BlockingClient(node.url) as patient:
            assert mirror.revision == patient.get_many("late/").revision


FORKS = """
import _thread, ctypes, logging, os, sys, threading
from dataclasses import dataclass
from queue import SimpleQueue
from hraft import BlockingClient

client = BlockingClient(sys.argv[1])
client.put("forked/a", "parent")
mirror, changes = client.mirror("forked/"), SimpleQueue()
assert "parent" == mirror["a"].text
client.mirror("forked/", on_change=changes.put).sync()
alone = BlockingClient(sys.argv[1]).mirror("forked/")  # Only the mirror refers to its client.
alone.sync()
if child := os.fork():
    assert 0 == os.waitpid(child, 0)[1]
else:
    while changes.empty():  # Nobody reads the mirror, or even has it.
        client.put("forked/b", "")
    while "b" not in alone:
        os.sched_yield()
    os._exit(0)
client.close()
alone.close()

@dataclass
class Settings:
    number: int

client = BlockingClient(sys.argv[1], deadline_seconds=3600)  # A thread that waits for itself must not get away with it.
client.delete_prefix("forked/")  # The model would report the other keys.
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

while _thread._count():  # Those of the mirrors.
    os.sched_yield()
client = BlockingClient(sys.argv[1])
client.get("forked/a")
assert not _thread._count(), "a thread that waits for the interpreter would make the child hang"
parent = client._wrapped._caller
if child := ctypes.PyDLL(None).fork():  # As uWSGI does it.
    assert 0 == os.waitpid(child, 0)[1]
else:
    client.get("forked/a")
    os._exit(client._wrapped._caller is parent)
"""


FIRST_READ = """
import os, sys
from hraft import BlockingClient
from hraft.client.blocking_handles import mirrors

mirrors._AFTER_FORK_SECONDS = mirrors._INHERITED_SECONDS = 3600
client = BlockingClient(sys.argv[1])
mirror = client.mirror("first/")
mirror.sync()
if child := os.fork():
    assert 0 == os.waitpid(child, 0)[1]
else:
    client.put("first/a", "new")
    os._exit("a" not in mirror)
"""


@pytest.mark.parametrize("program", [FORKS, FIRST_READ], ids=["forks", "first read"])
def test_forks(node, program):
    """A child follows changes by itself, and never shares the connections of its parent."""
    command = [sys.executable, "-W", "ignore:This process:DeprecationWarning", "-c", program, node.url]
    ended = subprocess.run(command, capture_output=True, text=True, check=False)
    assert (0, "") == (ended.returncode, ended.stderr)


FORK_IN_AN_OUTAGE = """
import os, sys
from dataclasses import dataclass
from queue import SimpleQueue
from hraft import BlockingClient

@dataclass
class Settings:
    number: int

client, changes = BlockingClient(sys.argv[1], deadline_seconds=3600), SimpleQueue()
client.put("outage/number", "1")
plain = client.mirror("outage/", start_timeout_seconds=3600)
with client.mirror("outage/", model=Settings, start_timeout_seconds=3600, on_change=changes.put) as typed:
    plain.sync()
    print("loaded", flush=True)
    input()
    if not os.fork():
        type(plain._slot.synchronizer).sync = None  # It would wait for a node.
        print(plain["number"].text, typed.value.number, 0 < typed.age_seconds < 3600, flush=True)
        print(changes.get().events[0].previous.text, typed.value.number, flush=True)
        os._exit(0)
    os.wait()
"""


def test_a_child_has_the_content_of_its_parent_in_an_outage_and_catches_up(node):
    command = [sys.executable, "-W", "ignore", "-c", FORK_IN_AN_OUTAGE, node.url]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    with subprocess.Popen(command, start_new_session=True, **pipes) as program:
        try:
            assert "loaded\n" == program.stdout.readline()
            node.kill()
            print(file=program.stdin, flush=True)
            assert "1 1 True\n" == program.stdout.readline()
            node.start()
            with BlockingClient(node.url) as client:
                client.put("outage/number", "2")
            assert "1 2\n" == program.stdout.readline()
        finally:
            os.killpg(program.pid, signal.SIGKILL)


def test_the_first_read_does_not_wait_for_nodes_that_are_known_to_be_down(node, client, monkeypatch):
    mirror = client.mirror("down/")
    blocking_driver.run(mirror._slot.synchronizer.attempted.wait(60))
    node.kill()
    try:
        wait_until(lambda: mirror._slot.synchronizer.is_cut_off(1), "the mirror misses its node")
        monkeypatch.setattr(mirror._slot.synchronizer, "sync", None)
        assert {} == dict(mirror)
    finally:
        node.start()


#: Each program prints the value of a key, and then changes it just before its end.
CACHING_PROGRAMS = {
    "blocking": """
client = hraft.BlockingClient(url)
mirror = client.mirror(prefix, cache=path)
print(mirror["a"].text)
if is_up:
    client.put(prefix + "a", "last")
    mirror.sync()
""",
    "asyncio": "import asyncio; asyncio.run(main(hraft.AsyncioClient(url)))",
    "twisted": "from twisted.internet.task import react; react(lambda reactor: main(hraft.TwistedClient(url, reactor)))",
}
CACHING_START = """
import sys, hraft
url, prefix, path, is_up = sys.argv[1:]

async def main(client):
    async with client, client.mirror(prefix, cache=path) as mirror:
        print(mirror["a"].text)
        if is_up:
            await client.put(prefix + "a", "last")
            await mirror.sync()
"""


def test_each_client_leaves_its_last_change_for_a_start_without_nodes(node, client, tmp_path):
    def output_of(name, is_up):
        arguments = [node.url, f"{name}/", str(tmp_path / name), is_up]
        command = [sys.executable, "-c", CACHING_START + CACHING_PROGRAMS[name], *arguments]
        return subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True).stdout

    for name in CACHING_PROGRAMS:
        client.put(f"{name}/a", "first")
        assert "first\n" == output_of(name, "yes")
    node.kill()
    try:
        assert dict.fromkeys(CACHING_PROGRAMS, "last\n") == {name: output_of(name, "") for name in CACHING_PROGRAMS}
    finally:
        node.start()


WRITERS = """
import os, signal, sys
from hraft.client.drivers import disk

path, disk.PATIENCE_SECONDS, disk.fsync = sys.argv[1], 60, lambda descriptor: None
reading, writing = os.pipe()

def fork_and_die(old):
    if os.fork():
        os.kill(os.getpid(), signal.SIGKILL)
    os.close(writing)
    os.read(reading, 1)  # Until the end of the program, with all that it has inherited.
    os._exit(0)

if not os.fork():
    disk.RealDisk().update(path, fork_and_die)
os.wait()
for _ in range(4):
    if not os.fork():
        for _ in range(100):
            disk.RealDisk().update(path, lambda old: (old or b"") + b"x")
        os._exit(0)
for _ in range(4):
    os.wait()
"""


def test_processes_write_a_cache_in_turn_also_after_one_has_forked_and_died_with_the_lock(tmp_path):
    subprocess.run([sys.executable, "-c", WRITERS, str(tmp_path / "cache")], check=True)
    assert b"x" * 400 == (tmp_path / "cache").read_bytes()
