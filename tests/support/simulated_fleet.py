"""Many programs with real clients on a simulated cluster whose nodes need time for each request and each new connection.

The costs are so high that 60 programs stand for thousands. Only what programs and the network can see is recorded.
"""

import asyncio
from collections import Counter
from contextlib import AsyncExitStack
from statistics import median

from hraft.client.errors import ClientError
from hraft.limits import StoreLimits
from hraft.node.interface import SnapshotPolicy, Timing
from hraft.simulation.hosting.client_driver import SimulatedClient, SimulatedDriver
from hraft.simulation.hosting.connections import PacketOutcome, Routes, Servers
from hraft.simulation.hosting.event_loop import EventLoop
from hraft.simulation.machine.world import World
from hraft.simulation.machine.world_config import draw_shape

PROGRAMS_COUNT = 60
#: The fleet sends about 20 requests a second, which is a sixth of what a single node can serve.
REQUEST_SECONDS = 0.008
TTL_SECONDS = 15
_CHANGE_INTERVAL_SECONDS = 4


class _Routes(Routes):
    def __init__(self, world):
        super().__init__(world)
        self.slowness = 1
        #: All connections on which a client has sent something.
        self.used = {}

    def request_seconds(self, node):
        return REQUEST_SECONDS * self.slowness

    def fate(self, connection, is_response):
        self.used[connection] = None
        return PacketOutcome.ARRIVE


class _Driver(SimulatedDriver):
    def __init__(self, *arguments):
        super().__init__(*arguments)
        #: The connections of all watches that a node has accepted.
        self.watches = []

    async def send(self, request):
        stream = await super().send(request)
        if "/v1/watch" in request.url and stream.status == 200:
            self.watches.append(stream._connection)
        return stream


class Program:
    """It has a mirror, a key with a lease, and perhaps a lock of its own, and makes a call about every ten seconds."""

    def __init__(self, fleet, name, has_lock, endpoints):
        self._endpoints = endpoints
        self.name, self._fleet, self._has_lock = name, fleet, has_lock
        self.driver = _Driver(fleet.servers, EventLoop(fleet.world.clock, fleet.crashes.append), name)
        self.has_started = False
        #: Its lease and its lock.
        self.holdings = []
        #: The numbers of the changes that its mirror has had.
        self.changes = []
        self.errors = []

    async def run(self, delay_seconds):
        await asyncio.sleep(delay_seconds)
        client = SimulatedClient(self.driver, self._endpoints)
        try:
            async with AsyncExitStack() as stack:
                mirror = await stack.enter_async_context(client.mirror("settings/", on_change=self._changed))
                self.changes += [int(record.value) for record in mirror.values()]
                lease = await stack.enter_async_context(await client.lease(TTL_SECONDS))
                self.holdings.append(lease)
                await client.put(f"programs/{self.name}", "up", lease=lease.id)
                if self._has_lock:
                    self.holdings.append(lock := client.lock(self.name, ttl_seconds=TTL_SECONDS))
                    await stack.enter_async_context(lock)
                self.has_started = True
                await self._make_calls(client)
        except ClientError as error:
            self.errors.append(error)

    def kill(self):
        if not self.driver.loop.is_closed():
            self.driver.loop.close()
            self.driver.close_connections()

    def _changed(self, change):
        self.changes += [int(event.record.value) for event in change.events]

    async def _make_calls(self, client):
        chance = self._fleet.world.stream(f"calls/{self.name}")
        while True:
            await asyncio.sleep(chance.uniform(1, 19))
            began_at = self.driver.seconds()
            try:
                await (client.put(self.name, "work") if chance.random() < 0.3 else client.get(self.name))
            except ClientError as error:
                self.errors.append(error)
            self._fleet.call_seconds.append(self.driver.seconds() - began_at)


class Fleet:
    """Three nodes, their programs, and an operator who changes a setting every few seconds. End it with `close`."""

    def __init__(self, seed):
        shape = draw_shape(
            seed,
            kinds=(),
            nodes_count=3,
            timing=Timing(0.1, 1, 4),
            store_limits=StoreLimits(),
            snapshot_policy=SnapshotPolicy(),
            core_settings={},
            disk_seconds=(0.0005, 0.005),
            check_interval_seconds=None,
        )
        self.world = World(shape)
        self.world.form()
        self.routes = _Routes(self.world)
        self.servers = Servers(self.routes)
        self.endpoints = [node.http_address for node in self.world.members()]
        self.programs, self.crashes, self.call_seconds = [], [], []
        self.changes_count = 0
        #: The longest wait in any node, four times a second.
        self.waiting_seconds = []
        self._loop = EventLoop(self.world.clock, self.crashes.append)
        self._operator = SimulatedClient(SimulatedDriver(self.servers, self._loop, "operator"), self.endpoints)
        self._loop.spawn(self._change_settings())
        self.run(3)

    def close(self):
        for program in self.programs:
            program.kill()
        self._loop.close()

    def start(self, count, within_seconds, has_one_endpoint=False):
        """Return new programs, which start at even intervals."""
        programs = []
        for number in range(count):
            endpoints = self.endpoints[number % 3] if has_one_endpoint else self.endpoints
            program = Program(self, f"program{len(self.programs) + number}", number % 6 == 0, endpoints)
            programs.append(program)
            program.driver.loop.spawn(program.run(within_seconds * number / count))
        self.programs += programs
        return programs

    def run(self, seconds):
        for _ in range(4 * seconds):
            self.world.run(0.25)
            awake = [node for node in self.world.up() if not node.is_paused]
            self.waiting_seconds.append(max(self.servers.queues[node.node_id].waiting_seconds for node in awake))
            if self.crashes:
                raise self.crashes[0]

    def measure(self, seconds):
        """Run, and return the median duration of the calls that end meanwhile, and the median wait in the busiest node."""
        self.call_seconds.clear()
        self.run(seconds)
        return median(self.call_seconds or [float("inf")]), median(self.waiting_seconds[-4 * seconds :])

    def connections(self, only_open=False):
        """Count the connections that each program has opened."""
        return Counter(each.client for each in self.routes.used if not (only_open and each.is_closed))

    def has_key(self, program):
        return self.world.leader().state_machine.get(f"programs/{program.name}".encode()) is not None

    async def _change_settings(self):
        while True:
            await asyncio.sleep(_CHANGE_INTERVAL_SECONDS)
            try:
                await self._operator.put(f"settings/{self.changes_count}", str(self.changes_count))
            except ClientError:
                continue
            self.changes_count += 1
