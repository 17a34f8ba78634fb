"""Snapshots of an application's state machine, and the asyncio recipe of docs/use/embedding.md, in real processes."""

import subprocess
import sys
from textwrap import dedent, indent

import pytest

from tests.support.client_examples import example

pytestmark = pytest.mark.integration

PRELUDE = """
import json, sqlite3

class Records:
    def __init__(self, records=None):
        self.records = records or {str(number): {"n": 0} for number in range(30_000)}

    def apply(self, index, command):
        self.records["29999"]["n"] += 1

    def snapshot(self):
        return (json.dumps(item).encode() for item in self.records.copy().items())

    def restored(self, lines):
        return Records(dict(map(json.loads, lines)))

async def wait_for_snapshot(hraft):
    while not await in_reactor(lambda: hraft.node.status().snapshot_index):
        await in_reactor(hraft.read)

os.environ["APP_NODE"] = "--haddr localhost:0 --raddr localhost:0 --id only --snapshot-entries 100 data"
"""


@pytest.fixture
def run(cluster):
    def output_of(body):
        main = f"async def main():{indent(dedent(body), '    ')}\nasyncio.run(main())"
        command = [sys.executable, "-c", example("use/embedding.md", "def running_node") + PRELUDE + main]
        done = subprocess.run(command, cwd=cluster.folder, env=cluster.environment, capture_output=True, text=True, timeout=60)
        assert "Traceback" not in done.stderr, done.stderr
        return done.stdout.strip()

    return output_of


def test_a_shallow_copy_applies_no_command_twice(run):
    run("""
        async with running_node(Records()) as hraft:
            for _ in range(150):
                await in_reactor(hraft.submit, b"1")
            await wait_for_snapshot(hraft)
    """)
    assert "150" == run("""
        async with running_node(Records()) as hraft:
            print((await in_reactor(hraft.read)).records["29999"]["n"])
    """)


def test_timers_run_during_a_yield_but_nothing_else_uses_its_cursor(run):
    """The snapshot ends only after a timer of the reactor has run, as a heartbeat would."""
    assert "complete" == run("""
        class Table:
            def __init__(self):
                self.cursor = sqlite3.connect(":memory:").cursor()
                self.calls = []

            def check(self, *arguments):
                self.cursor.execute("select 1").fetchall()

            apply = check

            def interfere(self):
                self.calls += [hraft.submit(b"1"), hraft.read().addCallback(Table.check)]

            def snapshot(self):
                reactor.callLater(0, self.interfere)
                end = reactor.callLater(0.3, lambda: None)
                for _ in self.cursor.execute("with recursive n(i) as (select 1 union all select i from n) select * from n"):
                    yield b"1"
                    if not end.active():
                        print("complete")
                        return

        Thread(target=reactor.run, args=(False,), daemon=True).start()
        table = await in_reactor(Table)
        async with running_node(table) as hraft:
            while not table.calls:
                await in_reactor(hraft.submit, b"1")
            for _ in range(2):
                await in_reactor(table.calls.pop)
    """)


def test_waiting_calls_occupy_no_thread_and_can_be_cancelled(run):
    assert "ok 99" == run("""
        from twisted.internet.defer import Deferred

        async with running_node():
            pending = [Deferred() for _ in range(100)]
            tasks = [asyncio.create_task(in_reactor(pending.__getitem__, number)) for number in range(100)]
            await asyncio.sleep(0)
            unrelated = await asyncio.to_thread(str, "ok")
            tasks[0].cancel()
            await asyncio.wait(tasks[:1])
            await in_reactor(lambda: [each.callback(1) for each in pending])
            assert all(each.result is None for each in pending)
            print(unrelated, sum(await asyncio.gather(*tasks[1:])))
    """)
