"""A program that makes random calls with one of hraft's Python clients, and records them for the model."""

import itertools
import random
import time
import traceback
from collections.abc import Callable, Coroutine, Iterable, Iterator
from contextlib import AsyncExitStack, contextmanager, suppress
from typing import Any

import hraft
from hraft import Compare, Delete, Put
from tests.release.chaos import model
from tests.release.chaos.model import TTL_SECONDS, Call, Change, Record
from tests.release.chaos.relays import Relay
from tests.release.chaos.runtimes import Runtime, result_of

#: No key may begin with one of these, because the model treats a get as the read of a prefix.
_KEYS = [model.DATA + name for name in "abcde"]
_WORKERS_COUNT = 3
#: How often a holder of the lock is cut off for longer than the lock's time to live.
_CUT_OFF_CHANCE = 0.15
#: How often a holder keeps the lock for longer than that without being cut off, so that it depends on renewals.
#: Each program does so every time until it has succeeded once.
_LONG_HOLD_CHANCE = 0.05
_TIMEOUTS = {"timeout_seconds": 1, "deadline_seconds": 2}
#: A watch and a mirror must get through any sequence of faults.
_PATIENCE_SECONDS = 600
#: The errors with which a client promises that a call has had no effect.
_NOT_DONE = (hraft.Unavailable, hraft.LeaseNotFound, hraft.LockLost, hraft.LockTimeout)
_numbers = itertools.count(1)


def new_call(kind: str, client: str, **arguments: Any) -> Call:
    """Return a call that begins now, with a number that is unique in the run."""
    return Call(kind, next(_numbers), client, time.monotonic(), **arguments)


def _record(pair: hraft.KeyValue | None) -> Record | None:
    if pair is None:
        return None
    return Record(pair.text, pair.create_revision, pair.mod_revision, pair.version, pair.lease)


def _records(pairs: Iterable[hraft.KeyValue | None]) -> dict[str, Record | None]:
    return {pair.key.decode(): _record(pair) for pair in pairs if pair is not None}


def _change(change: hraft.Change) -> Change:
    events = {event.key.decode(): _record(event.record) for event in change.events}
    return Change(change.revision, events, time.monotonic())


class Program:
    """Two clients, of which only one has a session, with a watch, two mirrors, and workers that share them."""

    def __init__(self, runtime: Runtime, relay: Relay, calls: list[Call], seed: int) -> None:
        self.runtime = runtime
        self.relay = relay
        self.calls = calls
        self.watched: list[Change] = []
        #: The successive contents of a mirror on which `sync` is never called, since that would hide a broken watch.
        self.mirrored: list[dict[str, Any]] = []
        #: Unexpected exceptions, which would otherwise end a task unnoticed.
        self.errors: list[str] = []
        self.has_renewed_lock = False
        self.is_stopping = False
        self.is_closing = False
        self.is_closed = False
        self._seed = seed
        self._workers: list[_Worker] = []

    @property
    def is_idle(self) -> bool:
        """Whether all workers have ended after `is_stopping` was set."""
        return all(worker.has_ended for worker in self._workers)

    def start(self, endpoints: list[str], **options: Any) -> None:
        """Start the program in its runtime. `options` are passed to the clients."""
        self._spawn(self._run(endpoints, options))

    async def enter(self, stack: AsyncExitStack, manager: Any) -> Any:
        """Begin a `with` or an `async with` block, as the program's client requires."""
        if self.runtime.client_class is hraft.BlockingClient:
            return stack.enter_context(manager)
        return await stack.enter_async_context(manager)

    def _spawn(self, work: Coroutine) -> None:
        async def guarded() -> None:
            try:
                await work
            except Exception:
                if not self.is_closing:
                    self.errors.append(f"the {self.runtime.name} program has failed: {traceback.format_exc(limit=-4)}")

        self.runtime.spawn(guarded())

    async def _run(self, endpoints: list[str], options: dict[str, Any]) -> None:
        async with AsyncExitStack() as stack:
            stack.callback(setattr, self, "is_closed", True)

            clients = {}
            for name, is_idempotent in (("with session", True), ("without session", False)):
                client = self.runtime.client_class(endpoints, idempotent=is_idempotent, **_TIMEOUTS, **options)
                clients[f"{self.runtime.name} {name}"] = await self.enter(stack, client)
            with_session, without_session = clients.values()
            mirror = await self.enter(stack, without_session.mirror(model.DATA, start_timeout_seconds=_PATIENCE_SECONDS))
            unsynced = await self.enter(stack, with_session.mirror(model.DATA, start_timeout_seconds=_PATIENCE_SECONDS))
            self._spawn(self._watch(without_session))
            for number in range(_WORKERS_COUNT):
                worker = _Worker(self, clients, mirror, random.Random(f"{self._seed} {self.runtime.name} {number}"))
                self._workers.append(worker)
                self._spawn(worker.run())
            while not self.is_closing:
                content = _records(unsynced.values())
                if content not in self.mirrored[-1:]:
                    self.mirrored.append(content)
                await result_of(self.runtime.sleep(0.1))

    async def _watch(self, client: Any) -> None:
        watch = client.watch(prefix=model.PREFIX, since=0, reconnect_timeout_seconds=_PATIENCE_SECONDS)
        if self.runtime.client_class is hraft.BlockingClient:
            for change in watch:
                self.watched.append(_change(change))
        else:
            async for change in watch:
                self.watched.append(_change(change))


class _Worker:
    """Takes one random step after the other, each with one of the program's two clients."""

    def __init__(self, program: Program, clients: dict[str, Any], mirror: Any, chance: random.Random) -> None:
        self._program = program
        self._clients = clients
        self._mirror = mirror
        self._chance = chance
        self._name = ""
        self.has_ended = False

    async def run(self) -> None:
        """Work until the program stops."""
        weights: dict[Callable, int] = {
            self._put: 6,
            self._increment: 8,
            self._put_if: 3,
            self._transaction: 4,
            self._read_range: 4,
            self._read_mirror: 3,
            self._watch_briefly: 2,
            self._use_lease: 2,
            self._use_lock: 2,
        }
        try:
            while not self._program.is_stopping:
                self._name, client = self._chance.choice(list(self._clients.items()))
                [step] = self._chance.choices(list(weights), list(weights.values()))
                await step(client)
                await self._sleep(self._chance.uniform(0.01, 0.05))
        finally:
            self.has_ended = True

    async def _sleep(self, seconds: float) -> None:
        await result_of(self._program.runtime.sleep(seconds))

    @contextmanager
    def _calling(self, kind: str, **arguments: Any) -> Iterator[Call]:
        """Record the call that the block makes, and its outcome. The block sets the result."""
        call = new_call(kind, self._name, **arguments)
        self._program.calls.append(call)
        try:
            yield call
            call.outcome = model.OK
        except _NOT_DONE:
            call.outcome = model.NOT_DONE
        except hraft.OutcomeUnknown:
            call.outcome = model.UNKNOWN
        call.ended_at = time.monotonic()

    async def _put(self, client: Any) -> None:
        key = self._chance.choice(_KEYS)
        with self._calling("put", put=(key,)) as call:
            call.result = (await result_of(client.put(key, str(call.number)))).revision

    async def _increment(self, client: Any) -> None:
        with self._calling("increment") as call:
            call.result = await result_of(client.increment(model.COUNTER, call.number))

    async def _mod_revision(self, client: Any, key: str) -> int:
        """Read a key, and return its `mod_revision`. Return 0 if the key does not exist, or the read fails."""
        pair = None
        with self._calling("get", prefix=key) as call:
            pair = await result_of(client.get(key))
            call.result = _records([pair])
        return 0 if pair is None else pair.mod_revision

    async def _put_if(self, client: Any) -> None:
        key = self._chance.choice(_KEYS)
        revision = await self._mod_revision(client, key)
        condition = {"if_revision": revision} if revision else {"if_absent": True}
        with self._calling("put-if", compare={key: revision}, put=(key,)) as call, suppress(hraft.ConditionFailed):
            call.result = (await result_of(client.put(key, str(call.number), **condition))).revision

    async def _transaction(self, client: Any) -> None:
        first, second, third = self._chance.sample(_KEYS, 3)
        revision = await self._mod_revision(client, first)
        with self._calling("txn", compare={first: revision}, put=(first, second), delete=(third,)) as call:
            operations = [Put(first, str(call.number)), Put(second, str(call.number)), Delete(third)]
            _keep_result(call, await result_of(client.txn([Compare(first).mod_revision == revision], operations)))

    async def _read_range(self, client: Any) -> None:
        with self._calling("range", prefix=model.PREFIX) as call:
            page = await result_of(client.get_many(model.PREFIX))
            call.result, call.revision = _records(page), page.revision

    async def _read_mirror(self, client: Any) -> None:
        with self._calling("mirror", prefix=model.DATA) as call:
            await result_of(self._mirror.sync())
            call.result = _records(self._mirror.values())

    async def _watch_briefly(self, client: Any) -> None:
        """Start a watch in the past, and take its first change. A fault can then hit a watch that has delivered nothing yet."""
        recent = self._program.watched[-20:]
        if len(recent) < 2:
            return
        with self._calling("watch", since=recent[0].revision) as call:
            watch = client.watch(prefix=model.PREFIX, since=call.since)
            if isinstance(client, hraft.BlockingClient):
                with watch:
                    call.result = _change(next(watch))
            else:
                async with watch:
                    call.result = _change(await anext(watch))

    async def _use_lease(self, client: Any) -> None:
        """Attach two keys to a new lease, and then revoke the lease or let it expire."""
        expires_at = time.monotonic() + TTL_SECONDS
        try:
            lease = (await result_of(client.lease(TTL_SECONDS))).id
        except hraft.Unavailable, hraft.OutcomeUnknown:
            return
        for key in (f"{model.DATA}leased{lease}", self._chance.choice(_KEYS)):
            with self._calling("leased-put", put=(key,), lease=lease, expires_at=expires_at) as call:
                call.result = (await result_of(client.put(key, str(call.number), lease=lease))).revision
        if self._chance.random() < 0.5:
            with self._calling("revoke", lease=lease) as call:
                call.revision = (await result_of(client.revoke(lease))).revision

    async def _use_lock(self, client: Any) -> None:
        """Write under the lock, sometimes until after its loss. Then try to write with the old fencing token."""
        lock = client.lock(model.LOCK, ttl_seconds=TTL_SECONDS, timeout_seconds=0.5)
        losses = []
        if self._chance.random() < 0.3:
            lock.on_lost(lambda: losses.append(None))
        key = self._chance.choice(_KEYS)
        async with AsyncExitStack() as stack:
            with self._calling("acquire") as acquiring:
                if self._chance.random() < 0.5:
                    holder = await self._program.enter(stack, lock)
                    fence = holder
                else:
                    holder = lock
                    fence = await result_of(lock.acquire())
                    stack.push_async_callback(lambda: result_of(lock.release()))
                acquiring.result = fence.revision
            if acquiring.outcome != model.OK:
                return
            await self._write_under_lock(holder, key, acquiring)
            with self._calling("release", fence=fence.revision) as call:
                call.result = model.RAISED
                with suppress(hraft.LockLost):
                    await stack.aclose()
                    await self._sleep(0.2)  # The callback may run in another thread.
                    call.result = model.CALLED_BACK if losses else model.RELEASED
        with self._calling("txn", fence=fence.revision, put=(key,)) as call:
            _keep_result(call, await result_of(client.txn([fence.holds], [Put(key, str(call.number))])))

    async def _write_under_lock(self, holder: Any, key: str, acquiring: Call) -> None:
        """Write through a lock, or through what its block has given."""
        token = acquiring.result
        if self._chance.random() < _CUT_OFF_CHANCE:
            self._program.relay.hold(TTL_SECONDS + 1.0)
            await self._sleep(self._chance.uniform(0.0, TTL_SECONDS + 1.0))
        elif not self._program.has_renewed_lock or self._chance.random() < _LONG_HOLD_CHANCE:
            await self._sleep(TTL_SECONDS + 0.2)
        for _ in range(3):
            with self._calling("is-held", fence=token) as call:
                if not holder.is_held:
                    raise hraft.LockLost("the holder has noticed the loss")
                call.result = token
            with self._calling("fenced-put", fence=token, put=(key,)) as call:
                _keep_result(call, await result_of(holder.put(key, str(call.number))))
                if call.began_at > acquiring.ended_at + TTL_SECONDS:
                    self._program.has_renewed_lock = True
            await self._sleep(0.05)


def _keep_result(call: Call, result: hraft.TxnResult) -> None:
    call.revision = result.revision
    if result.succeeded:
        call.result = result.revision
