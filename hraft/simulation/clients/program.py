"""`Program`: one real client in its own event loop. Each of its calls is judged, also those inside locks, watches and mirrors."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Any

from hraft.client.credentials import Credentials
from hraft.client.drivers.interface import ENDLESS, Ending, NotSent, Patience, ResponseLost
from hraft.client.errors import OutcomeUnknown, Unavailable
from hraft.client.recipes.contender import Contender
from hraft.client.recipes.lease_keeper import LeaseKeeper
from hraft.client.recipes.leases import Lease
from hraft.client.routing.scope import RELEASED
from hraft.client.wire.messages import Request, Response
from hraft.simulation.clients.calm import Calm
from hraft.simulation.clients.progress import Call, Progress, Waiter
from hraft.simulation.clients.routes import BALANCER
from hraft.simulation.clients.truth import Write
from hraft.simulation.clients.world import ClientWorld
from hraft.simulation.hosting.client_driver import SimulatedClient, SimulatedDriver
from hraft.simulation.hosting.event_loop import EventLoop


class Program:
    """A client with random options, and the checks that its jobs use."""

    def __init__(self, world: ClientWorld, name: str) -> None:
        chance = world.stream(name)
        self.world = world
        self.name = name
        self.ttl_seconds = chance.choice((5, 10, 15))
        #: Some programs begin late, so that their clients make the first calls in the middle of faults.
        self.idle_seconds = chance.choice((0, 0, 0, chance.uniform(8, 24)))
        self._deadline_seconds = chance.choice((5, 5, 30))
        self._is_idempotent = chance.random() < 0.9
        hosts = {"all": list(world.nodes), "one": [chance.choice(list(world.nodes))]}.get(world.plan.way, [BALANCER])
        self.loop = EventLoop(world.clock, world.report_error)
        self._driver = _Driver(world, self.loop, name)
        self.progress = Progress(world, name, Calm(world, name, hosts, self._driver.waits_in_vain))
        self.endpoints = [f"{host}:11000" for host in hosts]
        self.client = SimulatedClient(
            self._driver,
            self.endpoints,
            deadline_seconds=self._deadline_seconds,
            idempotent=self._is_idempotent,
            credentials=Credentials.of_token(name),
        )
        self.client._caller.log.is_enabled = False
        self._call = self.client._caller.call
        self.client._caller.call = self._judged_call  # type: ignore[method-assign]
        batches = self.client._caller.batches
        self._together, batches._together = batches._together, self._counted_together  # type: ignore[method-assign,assignment]
        sessions = "" if self._is_idempotent else ", no session"
        world.tell(f"{name} has {', '.join(hosts)}: deadline {self._deadline_seconds} s, ttl {self.ttl_seconds} s{sessions}")

    def new_client(self, has_session: bool) -> SimulatedClient:
        """Return another client in this program. The progress of its calls is not judged."""
        driver, credentials = _Driver(self.world, self.loop, self.name), Credentials.of_token(self.name)
        client = SimulatedClient(driver, self.endpoints, timeout_seconds=4, idempotent=has_session, credentials=credentials)
        client._caller.log.is_enabled = False
        return client

    @property
    def now_seconds(self) -> float:
        return self.world.clock.now

    @contextmanager
    def write(self, write: Write | None = None) -> Iterator[Write]:
        """Judge the one call in the block, which must write the number of the `Write` as the module `truth` says."""
        write, began_at_seconds = write or self.world.truth.new_write(self.name), self.now_seconds
        try:
            with self.world.truth.outcome_of(write):
                yield write
        except (Unavailable, OutcomeUnknown) as error:
            if self._is_idempotent:  # It may have waited for its session, without any request.
                self.progress.call_failed(f"write {write.number}", began_at_seconds, self._deadline_seconds, error, False)
            raise
        has, leader = self.world.active.has, self.world.leader()
        if leader is not None and self.world.plan.way == "all":
            is_dead = self.world.routes.has_dead_proxy(leader.node_id)
            self.world.marks["a write got past a dead proxy before the leader"] += is_dead
            self.world.marks["a write got through with stale names"] += has("stale_names")

    @contextmanager
    def wanting(self, name: str, wanted: Contender) -> Iterator[None]:
        """Judge each wait for a lock in the block."""

        def has_turn() -> bool:
            if (acquisition := wanted.acquisition) is None or acquisition.lease is None or acquisition.fence is not None:
                return False
            if acquisition.scope.reason is RELEASED:
                return False
            holders = self.world.history.queue(wanted.prefix)[: wanted.limit]
            return acquisition.lease.id in [record.lease for record in holders]

        waiter = Waiter(f"the lock {name!r}", self.now_seconds, has_turn)
        self.progress.waiters.append(waiter)
        try:
            yield
        finally:
            self.progress.waiters.remove(waiter)

    def hold(self, lease: Lease | LeaseKeeper, began_at_seconds: float, lock: str = "", limit: int = 1) -> None:
        """Judge a lease that the client renews, and the lock that it holds with it."""
        what = f"the lock {lock!r}" if lock else "a lease"

        def lost() -> None:
            self.world.tell(f"{self.name} has lost {what}")
            self.world.marks["a lock was lost" if lock else "a lease was lost"] += 1
            self.progress.lease_lost(what, began_at_seconds, lease.ttl_seconds)

        self.world.tell(f"{self.name} holds {what}, lease {lease.id}")
        self.world.truth.claim(self.name, lease, began_at_seconds, lock, limit)
        lease.on_lost(lost)

    async def _judged_call(self, request: Request, deadline: float | None = None, **options: Any) -> Response:
        call, task = Call(f"{request.method} {request.path}", self.now_seconds), asyncio.current_task()
        given_seconds = self._deadline_seconds if deadline is None else deadline - self.now_seconds
        self.progress.calls.append(call)
        self._driver.calls[task] = call
        try:
            response = await self._call(request, deadline, **options)
        except (Unavailable, OutcomeUnknown) as error:
            # A lost response ends a write without a session, and a slow request has time for only two attempts.
            is_wanted = (options.get("scope") or self.client._scope).reason is None
            if is_wanted and (request.is_repeatable or isinstance(error, Unavailable)) and not request.is_slow:
                self.progress.call_failed(call.what, call.began_at_seconds, given_seconds, error)
            raise
        finally:
            del self._driver.calls[task]
            self.progress.calls.remove(call)
            self.progress.call_ended(call)
        if request.is_write and call.has_lost_response:
            self.world.marks[f"the retry of a write {'has succeeded' if response.status < 300 else 'was refused'}"] += 1
        is_busy = self.world.active.has("busy")
        self.world.marks["a call got past a failing proxy to a busy node"] += call.has_met_failing_proxy and is_busy
        return response

    async def _counted_together(self, *arguments: Any) -> Response | None:
        """Count an attempt in a batch for its call, because another task sends it."""
        call, marks = self._driver.calls[asyncio.current_task()], self.world.marks
        try:
            response = await self._together(*arguments)
        except ResponseLost:
            call.requests_count += 1
            call.has_lost_response = True
            marks["the response to a batch was lost"] += 1
            raise
        if response is not None:
            call.requests_count += 1
            marks["a call has travelled in a batch"] += 1
            marks["a write in a batch was redirected"] += response.status == 307
        return response


class _Driver(SimulatedDriver):
    """Counts the requests of each call, and tells them in the story."""

    def __init__(self, world: ClientWorld, loop: EventLoop, name: str) -> None:
        super().__init__(world.servers, loop, name)
        #: The call in progress of each task.
        self.calls: dict[object, Call] = {}
        self._world = world

    def tell(self, text: str) -> None:
        self._world.tell(text)

    def waits_in_vain(self) -> bool:
        """Return whether a response that has not ended has a connection that has died without notice."""
        connections = (stream._connection for stream in self._streams)
        return any(each.is_forgotten or each not in self._world.servers.connections for each in connections)

    async def send(
        self,
        method: str,
        url: str,
        headers: Mapping[str, str],
        body: bytes | None,
        timeout_seconds: float,
        scope: Ending = ENDLESS,
        patience: Patience | None = None,
    ) -> Any:
        """Send a request, and note what became of it."""
        call = self.calls.get(asyncio.current_task())
        if url.endswith("/v1/batch"):
            stream = await super().send(method, url, headers, body, timeout_seconds, scope, patience)
            self._world.marks["a node has refused a batch"] += stream.status == 404
            return stream
        if call is None or url.endswith(("/livez", "/v1/cluster")):  # The client asks these on the side.
            return await super().send(method, url, headers, body, timeout_seconds, scope, patience)
        call.requests_count += 1
        try:
            stream = await super().send(method, url, headers, body, timeout_seconds, scope, patience)
        except NotSent:
            call.requests_count -= 1
            raise
        except ResponseLost:
            call.has_lost_response = True
            raise
        if stream.headers.get("server") == "proxy":
            call.requests_count -= 1
            call.has_met_failing_proxy = True
        self._world.marks["a write was redirected"] += stream.status == 307
        return stream
