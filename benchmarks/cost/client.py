"""The process of the measured client. It controls the nodes and the time, and prints the counts as JSON.

The arguments are the leader's address, and the file descriptors of the connections to the nodes.
"""

from __future__ import annotations

import asyncio
import json
import math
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

#: The calls of one sample are spread over this time. It is the length of a Raft tick, so that each sample includes one tick.
_SAMPLE_SECONDS = 0.02
#: While all processes are idle, time passes in steps of this length.
_STEP_SECONDS = 0.001
_VALUE = b"a value of thirty-two bytes, yes"

_clock = Clock()
_tracer = Tracer()


async def _put(client: AsyncioClient, key: str, number: int) -> None:
    await client.put(key, b"%032d" % number)


async def _get(client: AsyncioClient, key: str, _number: int) -> None:
    await client.get(key)


_lease_ids: dict[str, int] = {}


async def _renew(client: AsyncioClient, key: str, _number: int) -> None:
    if key not in _lease_ids:  # Only the first sample pays for the lease.
        _lease_ids[key] = (await client.lease(900)).id
    await client.renew(_lease_ids[key])


async def _lock(client: AsyncioClient, key: str, _number: int) -> None:
    async with client.lock(f"{key}/lock", ttl_seconds=900):
        await asyncio.sleep(0)


async def _contended_lock(client: AsyncioClient, _key: str, number: int) -> None:
    await _lock(client, "contended", number)


class _Row(NamedTuple):
    call: Callable[[AsyncioClient, str, int], Awaitable[None]]
    #: How many calls one sample has.
    calls_count: int
    #: How many tasks share the client and the calls.
    tasks_count: int = 1
    #: The cheapest sample counts. The first sample opens connections and fills caches. Other samples can include a rare timer of
    #: the nodes, such as a ping or a health check, which adds several percent to a small sample.
    samples_count: int = 6


_ROWS = {
    "put": _Row(_put, 20),
    "put-64": _Row(_put, 512, tasks_count=64, samples_count=2),
    "get": _Row(_get, 20),
    "lock": _Row(_lock, 5),
    "lock-10": _Row(_contended_lock, 30, tasks_count=10, samples_count=3),
    # These rows run on a second cluster, which has TLS on all ports, and a password.
    "tls-put": _Row(_put, 20),
    "tls-get": _Row(_get, 20),
    "tls-renew": _Row(_renew, 20),
}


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


async def _sample(name: str, client: AsyncioClient, nodes: Nodes) -> dict[str, Counter[str]]:
    """Make the calls of one sample, and return the bytecodes of each module, in the client and in the nodes."""
    row = _ROWS[name]

    async def repeat(task: int) -> None:
        for number in range(row.calls_count // row.tasks_count):
            await row.call(client, f"{name}/{task}", number)
            _tracer.uncounted(nodes.let_pass, _SAMPLE_SECONDS / row.calls_count)

    nodes.start_counting()
    _tracer.uncounted(_tracer.start)
    await asyncio.gather(*map(repeat, range(row.tasks_count)))
    client_counts = _tracer.uncounted(_tracer.counts)
    nodes.run()
    return {"client": client_counts, "nodes": nodes.counts()}


async def _measure(name: str, client: AsyncioClient, nodes: Nodes) -> dict[str, dict[str, int]]:
    """Return the bytecodes of each module for one call of a row, in the client and in the nodes."""
    await client.put(f"{name}/0", _VALUE)
    # Ticks are due at full steps. The samples start between two steps, so that rounding cannot move a tick to another sample.
    start_seconds = math.ceil(_clock.passed_seconds) + _STEP_SECONDS / 2
    _tracer.uncounted(nodes.let_pass, start_seconds - _clock.passed_seconds)
    samples = [await _sample(name, client, nodes) for _ in range(_ROWS[name].samples_count)]
    per_call = {}
    for side in ("client", "nodes"):
        cheapest = min((sample[side] for sample in samples), key=Counter.total)
        rounded = {module: round(count / _ROWS[name].calls_count) for module, count in sorted(cheapest.items())}
        per_call[side] = {module: count for module, count in rounded.items() if count}
    return per_call


async def _measure_all(address: str, nodes: Nodes) -> Counts:
    from hraft import AsyncioClient  # hraft must find the replaced clock when it is imported.

    async with AsyncioClient(address) as client:
        while sum(member.is_voter for member in (await client.cluster()).members) < 3:
            await asyncio.sleep(0.1)
    counts = {}
    for name in _ROWS:
        if name.startswith("tls-") != address.startswith("https:"):
            continue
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
