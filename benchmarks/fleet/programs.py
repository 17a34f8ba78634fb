"""One program of the fleet, for each kind of client. It uses only what the clients of hraft 0.4 have, too."""

import asyncio
import importlib
import itertools
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import hraft
from benchmarks.fleet.messages import PASSWORD, TTL_SECONDS, USER, Job, Report, Turn

#: So many programs compete for each lock and in each election.
_RIVALS_COUNT = 10
#: A leader stays for longer than its ttl, so it depends on its renewals.
_TURN_SECONDS = {"locks": 5, "leaderships": TTL_SECONDS + 5}


class Program(ABC):
    """Follows `config/`, and keeps one key with a lease."""

    client: Any

    def __init__(self, job: Job, number: int, report: Report) -> None:
        self.job, self.number, self.report = job, number, report
        self.key = f"{job.prefix}{number}"
        self.prefixes = [*(f"other{other}/" for other in range(1, job.mirrors_count)), "config/"]
        self.arrivals: dict[str, float] = {}
        self.is_started = False
        #: Mirrors, leases and tasks that must stay alive.
        self.kept: list[object] = []

    async def run(self, at: float) -> None:
        """Start at this time. The program continues in the background."""
        await asyncio.sleep(at - time.monotonic())
        with self.noting_errors():
            await self._start()
            self.is_started = True
        self.report.counts["started" if self.is_started else "gave up"] += 1

    @abstractmethod
    async def _start(self) -> None:
        """Return when the program has its mirrors and its key."""

    async def put(self, key: str, value: str) -> None:
        """Write with the client of this program."""
        await self._call(self.client.put, key.encode(), value.encode())

    async def _call(self, method: Callable[..., Any], *arguments: Any, **options: Any) -> Any:
        return await method(*arguments, **options)

    @contextmanager
    def noting_errors(self) -> Iterator[None]:
        """Count an error of the block, and continue after it."""
        try:
            yield
        except Exception as error:
            self.report.errors[type(error).__name__] += 1
            self.report.examples.setdefault(type(error).__name__, str(error))


class AsyncioProgram(Program):
    """With AsyncioClient. If there are replicas, the mirrors have a second client, with these as its endpoints."""

    _client_name, _enter = "AsyncioClient", "__aenter__"

    def _connect(self, urls: list[str]) -> Any:
        login = hraft.Credentials.of_password(USER, PASSWORD) if self.job.cacert else None
        return getattr(hraft, self._client_name)(urls, cacert=self.job.cacert, credentials=login)

    async def _start(self) -> None:
        while True:
            self.client = self._connect(self.job.urls)
            reader = self._connect(self.job.replica_urls) if self.job.replica_urls else self.client
            try:
                return await self._start_once(reader)
            except hraft.Unavailable, hraft.OutcomeUnknown, hraft.LeaseNotFound:
                if not self.job.restarts:
                    raise
            self.report.counts["failed starts"] += 1
            for client in (self.client, reader):
                await self._call(client.close)
            await asyncio.sleep(1)

    async def _start_once(self, reader: Any) -> None:
        self.kept.append(reader)
        for prefix in self.prefixes:
            await self._keep(reader.mirror(prefix, on_change=self._changed))
        lease = await self._call(self.client.lease, ttl_seconds=TTL_SECONDS)
        await self._keep(lease)
        await self._call(self.client.put, self.key, "up", lease=lease.id)
        lease.on_lost(self._counter_of("lost leases"))
        if self.number < self.job.contenders_count:
            self.kept += [asyncio.create_task(self._compete(kind)) for kind in _TURN_SECONDS]

    async def _keep(self, manager: object) -> None:
        self.kept.append(manager)
        await self._call(getattr(manager, self._enter))

    def _counter_of(self, what: str) -> Callable[[], object]:
        """Return a callback that any thread may call."""
        return partial(asyncio.get_running_loop().call_soon_threadsafe, self.report.counts.update, [what])

    def _changed(self, change: Any) -> None:
        for event in change.events:
            self.arrivals.setdefault(event.record.text, time.monotonic())

    async def _compete(self, kind: str) -> None:
        while True:
            with self.noting_errors():
                await self._take_turn(kind)
            await asyncio.sleep(1)

    async def _take_turn(self, kind: str) -> None:
        name, is_lock = f"{kind}/{self.number // _RIVALS_COUNT}", kind == "locks"
        held = (self.client.lock if is_lock else self.client.elect)(name, ttl_seconds=TTL_SECONDS)
        fence = await self._call(held.acquire if is_lock else partial(held.campaign, self.key))
        now = time.monotonic()
        turn = Turn(name, fence.revision, now, now)
        self.report.turns.append(turn)
        while now < turn.began + _TURN_SECONDS[kind]:
            await asyncio.sleep(0.25)
            now = time.monotonic()
            if not (held.is_held if is_lock else held.is_leader):
                self.report.counts[f"lost {kind}"] += 1
                break
            turn.ended = now
        await self._call(held.release if is_lock else held.resign)


class BlockingProgram(AsyncioProgram):
    """With BlockingClient. Each call waits in a thread."""

    _client_name, _enter = "BlockingClient", "__enter__"

    async def _call(self, method: Callable[..., Any], *arguments: Any, **options: Any) -> Any:
        return await asyncio.to_thread(method, *arguments, **options)


class EtcdProgram(Program):
    """aetcd has one endpoint and renews nothing, so this adds both."""

    _lease: int | None = None

    async def _start(self) -> None:
        started = asyncio.Event()
        self.kept.append(asyncio.create_task(self._stay_connected(started)))
        await started.wait()

    async def _stay_connected(self, started: asyncio.Event) -> None:
        for attempt in itertools.count(self.number):
            self.client = self._connect(self.job.urls[attempt % len(self.job.urls)])
            with suppress(Exception):
                await self._hold(started)
                self.report.counts["lost leases"] += 1
                return
            with suppress(Exception):
                await asyncio.wait_for(self.client.close(), 1)
            await asyncio.sleep(0.1)

    def _connect(self, url: str) -> Any:
        import aetcd

        if self.job.cacert:  # aetcd has no option for TLS.
            grpc = importlib.import_module("grpc")
            trusted = grpc.ssl_channel_credentials(Path(self.job.cacert).read_bytes())
            aetcd.rpc.insecure_channel = lambda target, options: grpc.aio.secure_channel(target, trusted, options)
        options = {"grpc.use_local_subchannel_pool": 1, "grpc.enable_http_proxy": 0}
        return aetcd.Client(urlsplit(url).hostname, urlsplit(url).port, options=options)

    async def _hold(self, started: asyncio.Event) -> None:
        """Return if the lease is lost."""
        await asyncio.wait_for(self.client.get_prefix(b"config/"), 10)
        watches = [asyncio.create_task(self._follow(await self.client.watch_prefix(each.encode()))) for each in self.prefixes]
        self.kept += watches
        if not started.is_set():
            self._lease = (await self.client.lease(TTL_SECONDS)).id
            await self.client.put(self.key.encode(), b"up", lease=self._lease)
            started.set()
        while not any(watch.done() for watch in watches):
            if (await asyncio.wait_for(self.client.refresh_lease(self._lease), 5)).TTL <= 0:
                return
            await asyncio.sleep(TTL_SECONDS / 3)
        raise ConnectionError("a watch has ended, and aetcd does not resume it")

    async def _follow(self, watch: Any) -> None:
        with suppress(Exception):
            async for event in watch:
                self.arrivals.setdefault(event.kv.value.decode(), time.monotonic())
