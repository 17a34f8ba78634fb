"""The process of the measured client. It controls the nodes and the time, and prints the counts as JSON.

The arguments are the leader's address, and the file descriptors of the connections to the nodes.
"""

from __future__ import annotations

import asyncio
import json
import select
import selectors
import sys
from collections import Counter
from collections.abc import Awaitable, Callable
from multiprocessing.connection import Connection
from typing import TYPE_CHECKING, NamedTuple

from benchmarks.cost.clock import Clock
from benchmarks.cost.counts import Counts
from benchmarks.cost.tracer import Tracer
from benchmarks.cost.turns import Nodes

if TYPE_CHECKING:
    from hraft import AsyncioClient

#: The calls of a row are spread over this time. It equals the heartbeat interval, so that each row includes one heartbeat.
_ROW_SECONDS = 0.1
#: The calls that each task makes before the counting starts. They open connections and fill caches.
_WARM_UP_CALLS_COUNT = 3
#: While all processes are idle, time passes in steps of this length.
_STEP_SECONDS = 0.001
_VALUE = b"a value of thirty-two bytes, yes"

_clock = Clock()
_tracer = Tracer()


async def _put(client: AsyncioClient, key: str, number: int) -> None:
    await client.put(key, b"%032d" % number)


async def _get(client: AsyncioClient, key: str, _number: int) -> None:
    await client.get(key)


async def _lock(client: AsyncioClient, key: str, _number: int) -> None:
    async with client.lock(f"{key}/lock", ttl_seconds=900):
        await asyncio.sleep(0)


class _Row(NamedTuple):
    call: Callable[[AsyncioClient, str, int], Awaitable[None]]
    calls_count: int
    #: How many tasks share the client and the calls.
    tasks_count: int = 1


_ROWS = {"put": _Row(_put, 100), "put-64": _Row(_put, 512, tasks_count=64), "get": _Row(_get, 100), "lock": _Row(_lock, 25)}


class _Selector(selectors.DefaultSelector):
    """Lets the nodes work whenever the client would wait. If the client still has to wait after that, time passes."""

    def __init__(self, nodes: Nodes) -> None:
        super().__init__()
        self._nodes = nodes

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        if timeout != 0:
            _tracer.uncounted(self._wait, float("inf") if timeout is None else timeout)
        return super().select(0)

    def _wait(self, seconds: float) -> None:
        until_seconds = _clock.passed_seconds + seconds
        while _clock.passed_seconds < until_seconds and not self._is_ready(0):
            self._nodes.run()
            # This real wait gives the kernel time to deliver a response.
            if not self._is_ready(_STEP_SECONDS):
                self._nodes.let_pass(_STEP_SECONDS)

    def _is_ready(self, seconds: float) -> bool:
        return bool(select.select([self], [], [], seconds)[0])


async def _measure(name: str, client: AsyncioClient, nodes: Nodes) -> dict[str, dict[str, int]]:
    """Return the bytecodes of each module for one call of a row, in the client and in the nodes."""
    row = _ROWS[name]

    async def repeat(task: int, calls_count: int) -> None:
        for number in range(calls_count):
            await row.call(client, f"{name}/{task}", number)
            _tracer.uncounted(nodes.let_pass, _ROW_SECONDS / row.calls_count)

    def per_call(counts: Counter[str]) -> dict[str, int]:
        rounded = {module: round(count / row.calls_count) for module, count in sorted(counts.items())}
        return {module: count for module, count in rounded.items() if count}

    await client.put(f"{name}/0", _VALUE)
    await asyncio.gather(*(repeat(task, _WARM_UP_CALLS_COUNT) for task in range(row.tasks_count)))
    # The followers apply the warm-up calls after the next heartbeat.
    nodes.let_pass(_ROW_SECONDS)
    nodes.run()
    nodes.start_counting()
    _tracer.start()
    await asyncio.gather(*(repeat(task, row.calls_count // row.tasks_count) for task in range(row.tasks_count)))
    client_counts = _tracer.uncounted(_tracer.counts)
    nodes.run()
    return {"client": per_call(client_counts), "nodes": per_call(nodes.counts())}


async def _measure_all(address: str, nodes: Nodes) -> Counts:
    from hraft import AsyncioClient  # hraft must find the replaced clock when it is imported.

    async with AsyncioClient(address) as client:
        while sum(member.is_voter for member in (await client.cluster()).members) < 3:
            await asyncio.sleep(_ROW_SECONDS)
    counts = {}
    for name in _ROWS:
        async with AsyncioClient(address) as client:
            counts[name] = await _measure(name, client, nodes)
    return counts


def main() -> None:
    address, *descriptors = sys.argv[1:]
    _clock.install()
    nodes = Nodes([Connection(int(descriptor)) for descriptor in descriptors], _clock)
    nodes.run()
    loop = asyncio.SelectorEventLoop(_Selector(nodes))
    print(json.dumps(loop.run_until_complete(_measure_all(address, nodes))))


if __name__ == "__main__":
    main()
