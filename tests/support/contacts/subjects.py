"""The objects of the client, behind one interface. A subject keeps no reference to its object, so that stories can drop it."""

import json
import os
import sys
import threading
from base64 import b64decode
from contextlib import nullcontext
from dataclasses import dataclass
from functools import partial

import hraft
from tests.support.contacts.hosts import done
from tests.support.contacts.stage import Stage, note

#: A renewal is due, and a loss is noticed, within a third of this. The rest is for a busy machine.
TTL_SECONDS = 6


@dataclass
class Settings:
    number: int = 0


class Subject:
    is_holder = False
    has_block = True

    def __init__(self, stage: Stage) -> None:
        self.stage = stage
        self.host = stage.host
        self.witness = stage.witness
        self.name = stage.name
        #: The arguments of each call of the default callback.
        self.calls = []
        self.callback = lambda *arguments: self.calls.append(arguments)

    async def create(self):
        """Return a new object, with `callback` if it takes one."""
        raise NotImplementedError

    async def start(self, thing) -> None:
        """Begin to use the object without a block."""
        await self.host.enter(thing)

    def entered(self, result) -> None:
        """Do what a program must do with the result of entering the object."""

    def between_file_writes(self):
        """Return a context in which the object writes no file. test_disk.py covers the waits for the lock and for fsync."""
        return nullcontext()

    async def started(self):
        thing = await self.create()
        await self.start(thing)
        return thing

    async def check_works(self, thing=None) -> None:
        """Check from outside that the object does its work, and through `thing` if the program still has that."""
        raise NotImplementedError

    async def check_last(self, thing=None) -> None:
        """Check what can only be checked once."""

    async def end(self, thing) -> None:
        await done(thing.close())


class Holder(Subject):
    is_holder = True

    def _record(self) -> dict:
        records = self.witness.leased(f"{self.name}/")
        assert records, "what the program holds is not held"
        return records[0]

    def _remaining_seconds(self, lease: int) -> float:
        times = self.witness.ask("GET", f"/v1/leases/{lease}")
        assert times, "what the program holds is not held"
        return times["remaining"]

    def is_held(self, thing) -> bool:
        return thing.is_held

    async def check_works(self, thing=None) -> None:
        def is_renewed():
            seen.append(self._remaining_seconds(lease))
            return seen[-1] > seen[-2]

        lease = self._record()["lease"]
        seen = [self._remaining_seconds(lease)]
        await self.stage.until(is_renewed, "the lease is renewed")
        assert [] == self.calls, "on_lost was called without a loss"
        assert thing is None or self.is_held(thing), "the holder denies that it holds"

    def provoke(self) -> None:
        """Give the client a reason to call the callback."""
        self.witness.ask("DELETE", f"/v1/kv/{self._record()['key']}")

    async def check_last(self, thing=None) -> None:
        self.provoke()
        await self.stage.until(lambda: self.calls, "the holder hears of its loss")
        assert 1 == len(self.calls), "on_lost was called twice"
        assert thing is None or not self.is_held(thing), "the holder still claims to hold"

    async def check_ended(self, thing) -> None:
        await self.stage.until(lambda: not self.witness.leased(f"{self.name}/"), "the holder's key is deleted")
        assert [] == self.calls, "on_lost was called without a loss"


class Lease(Holder):
    async def create(self):
        lease = await done(self.stage.client.lease(ttl_seconds=TTL_SECONDS))
        lease.on_lost(self.callback)
        await done(self.stage.client.put(f"{self.name}/present", "", lease=lease.id))
        return lease

    async def start(self, thing) -> None:
        thing.start_keepalive()

    def provoke(self) -> None:
        self.witness.ask("DELETE", f"/v1/leases/{self._record()['lease']}")

    async def end(self, thing) -> None:
        await done(thing.revoke())


class Lock(Holder):
    def bare(self):
        return self.stage.client.lock(self.name, ttl_seconds=TTL_SECONDS)

    async def create(self):
        thing = self.bare()
        thing.on_lost(self.callback)
        return thing

    async def start(self, thing) -> None:
        await done(thing.acquire())

    async def end(self, thing) -> None:
        await done(thing.release())

    def part(self, thing):
        """Return something that the object returns, and that a program may keep instead."""
        return thing.lease


class Election(Lock):
    has_block = False

    def bare(self):
        return self.stage.client.elect(self.name, ttl_seconds=TTL_SECONDS)

    async def start(self, thing) -> None:
        await done(thing.campaign("candidate"))

    def is_held(self, thing) -> bool:
        return thing.is_leader

    async def end(self, thing) -> None:
        await done(thing.resign())

    def part(self, thing):
        return thing.fence


class Job(Holder):
    async def create(self):
        return self.stage.client.once(self.name, "2027-01", ttl_seconds=TTL_SECONDS)

    async def start(self, thing) -> None:
        self.entered(await self.host.enter(thing))

    def entered(self, result) -> None:
        assert result, "the job is taken for done"

    async def check_last(self, thing=None) -> None:
        if thing is None:
            return
        self.provoke()
        try:
            await self.host.leave(thing)
        except hraft.LockLost:
            return
        raise AssertionError("the end of a lost job has not raised LockLost")

    async def end(self, thing) -> None:
        await self.host.leave(thing)


class Reader(Subject):
    key = "number"

    def provoke(self) -> int:
        """Write a number that no process of this case has written before, and return it."""
        number = self.witness.put(f"{self.name}-counter", "")
        self.witness.put(f"{self.name}/{self.key}", number)
        return number


class Watch(Reader):
    async def create(self):
        return self.stage.client.watch(prefix=f"{self.name}/", since=self.witness.put(f"{self.name}-counter", ""))

    async def start(self, thing) -> None:
        await self.check_works(thing)

    def _value(self, change) -> bytes:
        return change.events[-1].record.value

    async def check_works(self, thing=None) -> None:
        note("step: the iteration delivers a change")
        expected = str(self.provoke()).encode()
        while True:
            item = await self.host.step(thing)
            assert item != "the end", "the iteration has ended"
            if item is not None and expected == self._value(item):
                return

    async def check_ended(self, thing) -> None:
        note("step: the iteration ends")
        self.provoke()
        assert "the end" == await self.host.step(thing), "the iteration goes on after its end"

    def part(self, thing):
        return self.host.iterator(thing)


class Observer(Watch):
    """The witness leads the election, and proclaims numbers."""

    def __init__(self, stage: Stage) -> None:
        super().__init__(stage)
        lease = self.witness.ask("POST", "/v1/leases", json.dumps({"ttl": 3600}))["id"]
        self.key = f"leader-{lease:016x}?lease={lease}"

    async def create(self):
        return self.stage.client.elect(self.name).observe()

    def _value(self, leader) -> bytes:
        return leader.value


class Mirror(Reader):
    def __init__(self, stage: Stage, *, is_typed: bool = False, has_callback: bool = False, has_cache: bool = False) -> None:
        super().__init__(stage)
        self._is_typed = is_typed
        self._has_callback = has_callback
        self._cache = stage.folder / f"{stage.name}.cache" if has_cache else None

    async def create(self):
        options = {}
        if self._is_typed:
            options["model"] = Settings
        if self._has_callback:
            options["on_change"] = self.callback
        if self._cache:
            options["cache"] = self._cache
        self.provoke()
        return self.stage.client.mirror(f"{self.name}/", **options)

    async def start(self, thing) -> None:
        if self.host.is_blocking:
            self.read(thing)
        else:
            await self.host.enter(thing)

    def read(self, thing) -> int:
        if self._is_typed:
            return thing.value.number
        return int(thing[self.key].text)

    def between_file_writes(self):
        disk = sys.modules.get("hraft.client.drivers.disk")
        if not self._cache or disk is None:
            return nullcontext()
        return disk._thread_locks.setdefault((os.getpid(), f"{self._cache.resolve()}.lock"), threading.Lock())

    def _is_reported(self, number: int) -> bool:
        return any(int(event.record.text) == number for (change,) in self.calls for event in change.events)

    def _is_cached(self, number: int) -> bool:
        lines = self._cache.read_text().splitlines() if self._cache.exists() else []
        return any(b64decode(json.loads(line).get("value", "")) == str(number).encode() for line in lines)

    async def check_works(self, thing=None) -> None:
        number = self.provoke()
        if thing is not None:
            await self.stage.until(lambda: number == self.read(thing), "the mirror has a change")
        if self._has_callback:
            await self.stage.until(lambda: self._is_reported(number), "on_change is called")
        if self._cache:
            await self.stage.until(lambda: self._is_cached(number), "the cache has a change")

    async def check_ended(self, thing) -> None:
        """By the time that a new mirror has had a change, the closed one would have had it, too."""
        last = self.read(thing)
        other = Mirror(self.stage)
        async with self.host.block(await other.create()) as mirror:
            await other.check_works(mirror)
        assert last == self.read(thing), "the closed mirror still follows"

    def part(self, thing):
        return thing.__getitem__


SUBJECTS = {
    "lease": Lease,
    "lock": Lock,
    "election": Election,
    "job": Job,
    "watch": Watch,
    "observer": Observer,
    "mirror": Mirror,
    "typed mirror": partial(Mirror, is_typed=True),
    "mirror with on_change": partial(Mirror, has_callback=True),
    "typed mirror with on_change": partial(Mirror, is_typed=True, has_callback=True),
    "mirror with cache": partial(Mirror, has_cache=True),
}
