"""One measurement of one Python client, in a process of its own: `python client_calls.py JOB`, where JOB is a `Job` in JSON.

It prints a `Rate` in JSON. It imports nothing else of `benchmarks`, so that the hraft of any commit can be first on the path.
If HRAFT_CACERT is set, the client uses TLS, and logs in with HRAFT_USER and HRAFT_PASSWORD.
"""

import asyncio
import json
import os
import sys
import threading
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import asdict, dataclass
from functools import partial
from importlib import import_module
from typing import Any

VALUE = b"a value of thirty-two bytes, yes"
LISTED_PREFIX, LISTED_COUNT = b"listed/", 100_000
#: So long that no lease ends during a later measurement.
TTL_SECONDS = 900
_GRPC_OPTIONS = {"grpc.max_receive_message_length": -1, "grpc.use_local_subchannel_pool": 1, "grpc.enable_http_proxy": 0}


@dataclass(frozen=True)
class Job:
    """`count` tasks or threads repeat a `call` for `seconds`. `name` begins all their keys, and `pids` are the nodes."""

    client: str
    call: str
    count: int
    name: str
    port: int
    pids: list[int]
    seconds: float


@dataclass(frozen=True)
class Rate:
    """Calls per second, and the CPU time for each."""

    per_second: float
    client_microseconds: float
    nodes_microseconds: float


# --- the clients, with the same methods -------------------------------------------------------------


class Hraft:
    """A client of hraft for an event loop. `client` is the library's object."""

    kind = "AsyncioClient"
    client: Any

    async def connect(self, port: int) -> None:
        scheme = "https" if "HRAFT_CACERT" in os.environ else "http"
        self.client = getattr(import_module("hraft"), self.kind)(f"{scheme}://127.0.0.1:{port}")

    async def put(self, key: bytes) -> None:
        await self.client.put(key, VALUE)

    async def put_in_transaction(self, keys: Sequence[bytes]) -> None:
        put = import_module("hraft").Put
        await self.client.txn(then=[put(key, VALUE) for key in keys])

    async def get(self, key: bytes) -> Any:
        return (await self.client.get(key)).value

    async def increment(self, key: bytes) -> Any:
        return await self.client.increment(key)

    def lock(self, name: bytes) -> Any:
        return self.client.lock(name, ttl_seconds=TTL_SECONDS)

    async def watch(self, key: bytes, begun: Callable[[], None], changed: Callable[[], None]) -> None:
        async with self.client.watch(key) as changes:
            begun()
            async for _ in changes:
                changed()

    async def list(self, prefix: bytes) -> int:
        return len({pair.key: pair.value async for pair in self.client.items(prefix)})


class Twisted(Hraft):
    kind = "TwistedClient"


class Blocking(Hraft):
    """Its coroutines never suspend."""

    kind = "BlockingClient"

    async def put(self, key: bytes) -> None:
        self.client.put(key, VALUE)

    async def put_in_transaction(self, keys: Sequence[bytes]) -> None:
        put = import_module("hraft").Put
        self.client.txn(then=[put(key, VALUE) for key in keys])

    async def get(self, key: bytes) -> Any:
        return self.client.get(key).value

    async def increment(self, key: bytes) -> Any:
        return self.client.increment(key)

    @asynccontextmanager
    async def lock(self, name: bytes) -> AsyncIterator[None]:
        with self.client.lock(name, ttl_seconds=TTL_SECONDS):
            yield

    async def watch(self, key: bytes, begun: Callable[[], None], changed: Callable[[], None]) -> None:
        with self.client.watch(key) as changes:
            begun()
            for _ in changes:
                changed()

    async def list(self, prefix: bytes) -> int:
        return len({pair.key: pair.value for pair in self.client.items(prefix)})


class Aetcd(Hraft):
    async def connect(self, port: int) -> None:
        login = {}
        if cacert := os.environ.get("HRAFT_CACERT"):
            # aetcd has no option for TLS, so replace the function with which it opens its channel.
            grpc = import_module("grpc")
            with open(cacert, "rb") as file:
                secure_channel = partial(grpc.aio.secure_channel, credentials=grpc.ssl_channel_credentials(file.read()))
            vars(import_module("aetcd.rpc")).update(insecure_channel=secure_channel)
            login = {"username": os.environ["HRAFT_USER"], "password": os.environ["HRAFT_PASSWORD"]}
        self.client = import_module("aetcd").Client("127.0.0.1", port, **login, options=_GRPC_OPTIONS)
        await self.client.connect()

    async def put_in_transaction(self, keys: Sequence[bytes]) -> None:
        await self.client.transaction([], [self.client.transactions.put(key, VALUE) for key in keys], [])

    async def increment(self, key: bytes) -> Any:
        """etcd has no counters: compare, write, and repeat with the value that a failed attempt has read."""
        found, operations = await self.client.get(key), self.client.transactions
        while True:
            revision, total = (0, 1) if found is None else (found.mod_revision, int(found.value) + 1)
            succeeded, results = await self.client.transaction(
                [operations.mod(key) == revision], [operations.put(key, b"%d" % total)], [operations.get(key)]
            )
            if succeeded:
                return total
            found = results[0][0][1]

    @asynccontextmanager
    async def lock(self, name: bytes) -> AsyncIterator[None]:
        lock = self.client.lock(name, TTL_SECONDS)
        await lock.acquire(None)  # Its own block would go on without the lock after ten seconds.
        yield
        await lock.release()

    async def watch(self, key: bytes, begun: Callable[[], None], changed: Callable[[], None]) -> None:
        events = await self.client.watch(key)
        begun()
        async for _ in events:
            changed()

    async def list(self, prefix: bytes) -> int:
        return len({pair.key: pair.value for pair in await self.client.get_prefix(prefix)})


class EtcdClientPy(Hraft):
    """The client of Rust. One connection makes one call at a time."""

    async def connect(self, port: int) -> None:
        self._library = import_module("etcd_client")
        self._factory = self._library.Client([f"http://127.0.0.1:{port}"])
        self.client = await self._factory.connect().__aenter__()

    async def get(self, key: bytes) -> Any:
        return bytes(await self.client.get(key))

    def lock(self, name: bytes) -> Any:
        return self._factory.with_lock(self._library.EtcdLockOption(lock_name=name, ttl=TTL_SECONDS))


class PyConsul(Hraft):
    """A blocking client, for one call at a time. Its lock has a new session each time, as hraft's has a new lease."""

    async def connect(self, port: int) -> None:
        self.client = import_module("consul").Consul(host="127.0.0.1", port=port)

    async def put(self, key: bytes) -> None:
        assert self.client.kv.put(key.decode(), VALUE)

    async def get(self, key: bytes) -> Any:
        return self.client.kv.get(key.decode(), consistency="consistent")[1]["Value"]

    def _new_session(self) -> Any:
        return self.client.session.create(ttl=TTL_SECONDS, lock_delay=0, behavior="delete")

    @asynccontextmanager
    async def lock(self, name: bytes) -> AsyncIterator[None]:
        session = self._new_session()
        assert self.client.kv.put(name.decode(), VALUE, acquire=session)
        yield
        assert self.client.session.destroy(session)


class PyConsulOneSession(PyConsul):
    """All locks use one session, so a lock needs two writes instead of three."""

    _session = None

    @asynccontextmanager
    async def lock(self, name: bytes) -> AsyncIterator[None]:
        self._session = self._session or self._new_session()
        assert self.client.kv.put(name.decode(), VALUE, acquire=self._session)
        yield
        assert self.client.kv.put(name.decode(), VALUE, release=self._session)


CLIENTS: dict[str, type[Hraft]] = {
    "AsyncioClient": Hraft,
    "BlockingClient": Blocking,
    "TwistedClient": Twisted,
    "aetcd": Aetcd,
    "etcd-client-py": EtcdClientPy,
    "py-consul": PyConsul,
    "py-consul-one-session": PyConsulOneSession,
}


# --- tasks, threads and Deferreds -------------------------------------------------------------------


async def _or_end(work: Coroutine[Any, Any, None]) -> None:
    """An error ends the process, because a figure without that task would be wrong."""
    try:
        await work
    except Exception as error:
        sys.stderr.write(f"{error!r}\n")
        os._exit(1)


def start_task(client: str, work: Coroutine[Any, Any, None]) -> object:
    """Run a coroutine in the background. Keep the result, or asyncio may collect the task."""

    def in_thread() -> None:
        with suppress(StopIteration):
            _or_end(work).send(None)

    if client == "BlockingClient":
        threading.Thread(target=in_thread).start()
        return None
    if client == "TwistedClient":
        return import_module("twisted.internet.defer").ensureDeferred(_or_end(work))
    return asyncio.ensure_future(_or_end(work))


class Countdown:
    """Can be awaited until `step` was called so many times."""

    def __init__(self, client: str) -> None:
        self._client = client
        self._guard = threading.Lock()

    def begin(self, count: int) -> Callable[[], Awaitable[Any]]:
        self._count = count
        if self._client == "TwistedClient":
            deferred = import_module("twisted.internet.defer").Deferred()
            self._finish: Callable[[], object] = partial(deferred.callback, None)
            return lambda: deferred
        if self._client == "BlockingClient":
            event = threading.Event()
            self._finish = event.set

            async def wait() -> None:
                event.wait()

            return wait
        future = asyncio.get_running_loop().create_future()
        self._finish = partial(future.set_result, None)
        return lambda: future

    def step(self) -> None:
        with self._guard:
            self._count -= 1
            is_last = not self._count
        if is_last:
            self._finish()


# --- measuring --------------------------------------------------------------------------------------


def exact_cpu_seconds(pids: Sequence[int]) -> float:
    """Return the CPU time of other processes. /proc would count in steps of 10 ms."""
    # The clock of another process has this id on Linux (clock_getcpuclockid).
    return sum(time.clock_gettime(~pid << 3 | 2) for pid in pids)


class _Meter:
    """Measures between the ends of two calls, after a warm-up. Then it prints the result and ends the process."""

    def __init__(self, job: Job) -> None:
        self._job = job
        self._guard = threading.Lock()
        self._warm_at = time.monotonic() + job.seconds / 4
        self._first: tuple[float, float, float] | None = None
        self._calls_count = 0

    def _clocks(self) -> tuple[float, float, float]:
        return time.monotonic(), time.process_time(), exact_cpu_seconds(self._job.pids)

    async def repeat(self, call: Callable[[], Awaitable[None]]) -> None:
        while True:
            await call()
            with self._guard:
                self._calls_count += 1
                if self._first is None:
                    if time.monotonic() >= self._warm_at:
                        self._first, self._calls_count = self._clocks(), 0
                elif time.monotonic() - self._first[0] >= self._job.seconds:
                    wall, own, nodes = (
                        (end - begin) / self._calls_count for begin, end in zip(self._first, self._clocks(), strict=True)
                    )
                    print(json.dumps(asdict(Rate(1 / wall, own * 1e6, nodes * 1e6))), flush=True)
                    os._exit(0)


async def _connected(job: Job) -> Hraft:
    client = CLIENTS[job.client]()
    await client.connect(job.port)
    await client.put(f"{job.name}/read".encode())
    return client


async def _begin(job: Job, tasks: list[object]) -> None:
    """Start the tasks of a job. Tasks that share one counter or lock stand for several programs, so each has its own client."""
    shared, key = await _connected(job), job.name.encode()
    sums: set[int] = set()
    holders: list[int] = []
    countdown = Countdown(job.client)

    async def call(client: Hraft, number: int) -> None:
        if job.call == "put":
            await client.put(b"%b/%d" % (key, number))
        elif job.call == "get":
            assert await client.get(key + b"/read") == VALUE
        elif job.call == "increment":
            total = await client.increment(key)
            assert total not in sums, "two clients have the same sum"
            sums.add(total)
        elif job.call == "lock":
            async with client.lock(key + b"-lock"):
                holders.append(number)
                assert holders == [number], "two clients hold the lock"
                holders.clear()
        elif job.call == "locks":
            async with client.lock(b"%b-lock-%d" % (key, number)):
                pass
        elif job.call == "watch":
            delivered = countdown.begin(job.count)
            await client.put(key)
            await delivered()
        else:
            assert await client.list(LISTED_PREFIX) == LISTED_COUNT

    clients = [shared] * job.count
    if job.call == "watch":
        for _ in range(job.count):
            begun = countdown.begin(1)
            tasks.append(start_task(job.client, shared.watch(key, countdown.step, countdown.step)))
            await begun()
        clients = [shared]
    elif job.call in ("increment", "lock") or job.client == "etcd-client-py":
        clients = [await _connected(job) for _ in range(job.count)]
    meter = _Meter(job)
    tasks += [start_task(job.client, meter.repeat(partial(call, client, number))) for number, client in enumerate(clients)]


def main(job: Job) -> None:
    """Run a job. The meter ends the process."""
    tasks: list[object] = []

    async def with_asyncio() -> None:
        await _begin(job, tasks)
        await asyncio.Event().wait()

    if job.client == "BlockingClient":
        start_task(job.client, _begin(job, tasks))
        threading.Event().wait()
    elif job.client == "TwistedClient":
        reactor = import_module("twisted.internet.reactor")
        reactor.callWhenRunning(start_task, job.client, _begin(job, tasks))
        reactor.run()
    else:
        asyncio.run(with_asyncio())


if __name__ == "__main__":
    main(Job(**json.loads(sys.argv[1])))
