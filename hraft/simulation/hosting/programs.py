"""The clients of a `Cluster`, and the asyncio programs that use them."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Coroutine, Mapping
from typing import Any, TypeAlias, TypeVar

from hraft.client.client import Client, ClientOptions
from hraft.simulation.hosting.client_driver import SimulatedClient, SimulatedDriver
from hraft.simulation.hosting.connections import Routes, Servers
from hraft.simulation.hosting.program_loop import ProgramLoop
from hraft.simulation.machine.node import SimulatedNode
from hraft.simulation.machine.trace import Violation
from hraft.simulation.machine.world import World

T = TypeVar("T")
#: The nodes that have lost power, and how often each had started until then. They are silent until their next start.
PowerCuts: TypeAlias = Mapping[SimulatedNode, int]

#: A busy loop hardly advances the time. So a program also has a limit of steps, which grows with its limit of time.
_STEPS_PER_SECOND = 200
_LEAST_STEPS_COUNT = 120_000
#: A request counts as so many more steps, because the nodes need real time for it.
_REQUEST_STEPS_COUNT = 5
#: The tasks that a program leaves behind get so long to handle their cancellation.
_CLEANUP_SECONDS = 30.0


class ClientRoutes(Routes):
    """Clients reach each node, unless they are disconnected or its machine has no power."""

    def __init__(self, world: World, power_cuts: PowerCuts) -> None:
        super().__init__(world)
        self.disconnected: set[str] = set()
        self._power_cuts = power_cuts

    def is_cut(self, client: str, node: SimulatedNode) -> bool:
        return client in self.disconnected or self._power_cuts.get(node) == node.starts_count


class _Driver(SimulatedDriver):
    """Counts its requests as steps of the program."""

    loop: ProgramLoop

    def tell(self, text: str) -> None:
        self.loop.steps_count += _REQUEST_STEPS_COUNT
        super().tell(text)


class Programs:
    """Runs one program after the other. Nodes serve HTTP from the first client on."""

    def __init__(self, world: World, power_cuts: PowerCuts) -> None:
        self.routes = ClientRoutes(world, power_cuts)
        self.is_running = False
        self._world = world
        self._drivers: dict[Client, SimulatedDriver] = {}
        self._servers: Servers | None = None
        self._loop = ProgramLoop(world)

    def client(self, options: ClientOptions) -> Client:
        """Return a new client that knows the addresses of all members."""
        self._servers = self._servers or Servers(self.routes)
        driver = _Driver(self._servers, self._loop, f"client{len(self._drivers)}")
        client = SimulatedClient(driver, [node.http_address for node in self._world.members()], **options)
        self._drivers[client] = driver
        return client

    def disconnect(self, client: Client) -> None:
        """Raises ValueError for anything but a client of this world."""
        if not isinstance(client, Client) or client not in self._drivers:
            raise ValueError(
                f"disconnect() needs a result of this cluster's client(), not {client!r}; for nodes, use partition()"
            )
        self._world.trace.record("%s is disconnected", self._drivers[client].name)
        self.routes.disconnected.add(self._drivers[client].name)

    def run(self, program: Coroutine[Any, Any, T], seconds: float) -> T:
        """Return the result of a program. Raises Violation, its exception, or else one that it has overlooked.

        Further exceptions are logged, as asyncio does.
        """
        loop = self._loop
        with loop.in_place_of_real_loop():
            self.is_running = True
            main = loop.create_task(program)
            try:
                self._run_to_end(loop, main, seconds)
                if loop.errors:
                    raise loop.errors.pop(0)
                result: T = main.result()
            except BaseException:
                _log(self._end(loop))
                raise
            errors = self._end(loop)
        if errors:
            _log(errors[1:])
            raise errors[0]
        return result

    def _run_to_end(self, loop: ProgramLoop, main: asyncio.Task[Any], seconds: float) -> None:
        world, steps_count = self._world, max(_LEAST_STEPS_COUNT, seconds * _STEPS_PER_SECOND)
        world.run_while(lambda: not main.done() and not loop.errors and loop.steps_count < steps_count, seconds)
        if not main.done() and not loop.errors:
            limit = (
                f"{seconds:g} simulated seconds" if loop.steps_count < steps_count else f"{steps_count:.0f} steps of its tasks"
            )
            detail = f"not within {limit}; if it needs more, raise `seconds` of run(); {world.describe()}{loop.describe_tasks()}"
            errors = loop.take_unseen_errors()  # A task that has failed is often the one that the others wait for.
            _log(errors[1:])
            violation = Violation(
                "the program does not end", detail + "".join(f"\nA task has failed: {each!r}" for each in errors)
            )
            raise violation from (errors[0] if errors else None)
        for task in list(loop.tasks):
            task.cancel()
        steps_count += loop.steps_count
        world.run_while(lambda: bool(loop.tasks) and loop.steps_count < steps_count, _CLEANUP_SECONDS)
        loop.close_generators()
        world.run_while(lambda: bool(loop.tasks) and loop.steps_count < steps_count, _CLEANUP_SECONDS)

    def _end(self, loop: ProgramLoop) -> list[BaseException]:
        """Leave nothing that would run when time advances later. Return the exceptions that nobody has seen."""
        try:
            loop.abandon()
            for driver in self._drivers.values():
                driver.close_connections()
        finally:
            self.is_running = False
        return loop.take_unseen_errors()


def _log(errors: list[BaseException]) -> None:
    for error in errors:
        logging.getLogger("asyncio").error("Task exception was never retrieved", exc_info=error)
