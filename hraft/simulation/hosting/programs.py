"""Creates the clients of a simulated `Cluster`, and runs the asyncio programs that use them."""

import asyncio
import logging
from collections.abc import Coroutine, Mapping
from typing import Any, TypeAlias

from hraft.client.client import Client, ClientOptions
from hraft.simulation.hosting.client_driver import SimulatedClient, SimulatedDriver
from hraft.simulation.hosting.connections import Routes, Servers
from hraft.simulation.hosting.program_loop import ProgramLoop
from hraft.simulation.machine.node import SimulatedNode
from hraft.simulation.machine.trace import Violation
from hraft.simulation.machine.world import World

#: Maps each node that has lost power to its `starts_count` at that moment. While the count is unchanged, the node has not
#: restarted, and sends no packets to clients.
PowerCuts: TypeAlias = Mapping[SimulatedNode, int]

#: How many steps (event loop callbacks) a program may take per second of its time limit. It may always take at least
#: `_LEAST_STEPS_COUNT` steps. Steps are limited because a busy loop hardly advances the simulated time, so the time limit alone
#: would not stop it.
_STEPS_PER_SECOND = 200
_LEAST_STEPS_COUNT = 120_000
#: Each request counts as this many extra steps, because simulating the nodes' work for it takes real time.
_REQUEST_STEPS_COUNT = 5
#: How long the tasks that are still running at the end of a program may take to handle their cancellation.
_CLEANUP_SECONDS = 30.0


class ClientRoutes(Routes):
    """A network in which each client reaches each node, unless the client is disconnected or the node has lost power."""

    def __init__(self, world: World, power_cuts: PowerCuts) -> None:
        super().__init__(world)
        self.disconnected: set[str] = set()
        self._power_cuts = power_cuts

    def is_cut(self, client: str, node: SimulatedNode) -> bool:
        return client in self.disconnected or self._power_cuts.get(node) == node.starts_count


class _Driver(SimulatedDriver):
    """A driver that counts each request towards the program's step limit."""

    loop: ProgramLoop

    def tell(self, text: str) -> None:
        self.loop.steps_count += _REQUEST_STEPS_COUNT
        super().tell(text)


class Programs:
    """Runs asyncio programs on a simulated cluster, one at a time.

    The nodes start their HTTP servers when the first client is created.
    """

    def __init__(self, world: World, power_cuts: PowerCuts) -> None:
        self.routes = ClientRoutes(world, power_cuts)
        self.is_running = False
        self._world = world
        self._drivers: dict[Client, SimulatedDriver] = {}
        self._servers: Servers | None = None
        self._loop = ProgramLoop(world)

    def client(self, options: ClientOptions) -> Client:
        """Return a new client that has the addresses of all members as its endpoints."""
        self._servers = self._servers or Servers(self.routes)
        driver = _Driver(self._servers, self._loop, f"client{len(self._drivers)}")
        client = SimulatedClient(driver, [node.http_address for node in self._world.members()], **options)
        self._drivers[client] = driver
        return client

    def disconnect(self, client: Client) -> None:
        """Cut a client off from all nodes. Raise `ValueError` if `client` was not created by this object's `client` method."""
        if not isinstance(client, Client) or client not in self._drivers:
            raise ValueError(
                f"disconnect() needs a client from this cluster's client(), not {client!r}; for nodes, use partition()"
            )
        self._world.trace.record("%s is disconnected", self._drivers[client].name)
        self.routes.disconnected.add(self._drivers[client].name)

    def run[T](self, program: Coroutine[Any, Any, T], seconds: float) -> T:
        """Run the coroutine `program` with a limit of `seconds` of simulated time, and return its result.

        Raise `Violation` if a check of the simulator fails, or if the program exceeds its time limit or its step limit. An
        exception in a callback or in a client's own task ends the program early, and is raised. Otherwise, raise the program's
        own exception, or else the first one that the program has not handled, such as that of a task that it never awaited. Any
        further exceptions are logged, as asyncio does.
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
            detail = (
                f"not within {limit}; if it needs more, pass a larger `seconds` to run(); "
                f"{world.describe()}{loop.describe_tasks()}"
            )
            # Include the errors of failed tasks, because the program often hangs waiting for a task that has failed.
            errors = loop.take_unseen_errors()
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
        """End all tasks, timers and connections of the program, so that none of its code runs when simulated time advances.

        Return the exceptions that the program has not retrieved.
        """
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
