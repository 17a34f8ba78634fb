"""One connection of an unmodified client of etcd with much data, many watches and many leases, while nodes fail."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from typing import Any

from aetcd import rpc

from benchmarks.endurance.checks import Violation
from benchmarks.endurance.driver import Failed
from benchmarks.endurance.etcd_driver import EtcdDriver, grpc_errors
from benchmarks.endurance.nodes import Nodes
from benchmarks.endurance.usage import traffic
from benchmarks.endurance.workload import together

WATCHES_COUNT = 5000
LEASES_COUNT = 2000
TTL_SECONDS = 10
#: Each watched key is written once, which makes 200 MB.
VALUE_BYTES = 40_000
_TASKS_COUNT = 16
#: As in the Go client.
_RETRY_SECONDS = 0.5


def _key(number: int) -> bytes:
    return b"probe/connection/%d" % number


def _value(number: int) -> bytes:
    return b"%08d" % number * (VALUE_BYTES // 8)


class OneConnection:
    """The watches share one stream, which is never begun again. The renewals share another one."""

    def __init__(self, nodes: Nodes, driver: EtcdDriver) -> None:
        self._nodes = nodes
        self._driver = driver
        self._leases: list[int] = []
        #: The revision of the acknowledged write of each key, and those of its events.
        self._written: dict[int, int] = {}
        self._seen: dict[int, list[int]] = {}
        self._is_done = False

    async def run(self) -> None:
        """Raise Violation if an event, a lease or the connection is lost."""
        filters = [rpc.WatchCreateRequest.NODELETE]
        requests = [rpc.WatchCreateRequest(key=_key(number), filters=filters) for number in range(WATCHES_COUNT)]
        stream = await self._driver.open_watches(requests)
        for _ in range(WATCHES_COUNT):
            if (await stream.read()).canceled:
                raise Violation("a watch was refused")
        connections = set(traffic())
        await together([self._follow(stream), self._keep_alive(), self._work(stream)])
        if set(traffic()) - connections:
            raise Violation("the node has closed the connection")

    async def _work(self, stream: Any) -> None:
        nodes, client = self._nodes, self._driver.client
        await _for_each(range(LEASES_COUNT), self._grant)
        failures = (nodes.kill_leader, nodes.lose_majority, nodes.kill_leader)
        for first, failure in enumerate(failures):
            await together([asyncio.to_thread(failure), _for_each(range(first, WATCHES_COUNT, len(failures)), self._write)])
        await asyncio.sleep(1.5 * TTL_SECONDS)  # A new leader has given all leases their whole time.
        listed = await client.leasestub.LeaseLeases(rpc.LeaseLeasesRequest())
        if lost := set(self._leases) - {lease.ID for lease in listed.leases}:
            raise Violation(f"{len(lost)} leases have expired")
        if missed := [number for number, revision in self._written.items() if revision not in self._seen.get(number, ())]:
            raise Violation(f"{len(missed)} events are missing, such as that of {_key(missed[0])!r}")
        self._is_done = True
        stream.cancel()

    async def _grant(self, _: int) -> None:
        self._leases.append((await self._driver.client.lease(TTL_SECONDS)).id)

    async def _write(self, number: int) -> None:
        self._written[number] = (await self._driver.client.put(_key(number), _value(number))).header.revision
        # All values together would exceed the quota of nodes with 1 GiB of memory.
        await self._driver.client.delete(_key(number))

    async def _follow(self, stream: Any) -> None:
        try:
            while response := await stream.read():
                number = response.watch_id
                if response.canceled:
                    raise Violation(f"a watch was cancelled: {response.cancel_reason or 'compacted'}")
                for event in response.events:
                    seen = self._seen.setdefault(number, [])
                    if (event.kv.key, event.kv.value) != (_key(number), _value(number)) or event.kv.mod_revision in seen:
                        raise Violation(f"the watch of {_key(number)!r} got a wrong event, or one twice")
                    seen.append(event.kv.mod_revision)
        except asyncio.CancelledError:
            if not self._is_done:
                raise
        if not self._is_done:
            raise Violation("the watches have ended")

    async def _keep_alive(self) -> None:
        """Renew all leases after each third of their time, and at once in a new stream after an error."""

        async def requests() -> Any:
            while not self._is_done:
                pause = asyncio.ensure_future(asyncio.sleep(TTL_SECONDS / 3))
                for lease in list(self._leases):
                    yield rpc.LeaseKeepAliveRequest(ID=lease)
                await pause

        while not self._is_done:
            with suppress(Failed), grpc_errors():
                async for response in self._driver.client.leasestub.LeaseKeepAlive(requests()):
                    if response.TTL <= 0:
                        raise Violation("a lease has expired")
            await asyncio.sleep(_RETRY_SECONDS)


async def _for_each(numbers: Iterable[int], call: Callable[[int], Awaitable[None]]) -> None:
    """Make the calls in several tasks, and repeat each until it succeeds."""
    remaining = iter(numbers)

    async def work() -> None:
        for number in remaining:
            while True:
                with suppress(Failed), grpc_errors():
                    await call(number)
                    break
                await asyncio.sleep(_RETRY_SECONDS)

    await together(work() for _ in range(_TASKS_COUNT))
