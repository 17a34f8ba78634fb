"""Each kind of call of the endurance run passes with a correct store, and fails with one that has its bug."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from random import Random

import pytest

from benchmarks.endurance import calls
from benchmarks.endurance.checks import Locks, Violation, Watchdog
from benchmarks.endurance.driver import Driver, Held, LeaseGone, Record
from benchmarks.endurance.workload import Workload, together


class Store(Driver):
    """A correct store in memory."""

    name = "memory"

    def __init__(self):
        self.records, self.history, self.leases = {}, [], {}

    def set(self, key, value, lease):
        version = self.records[key].version + 1 if key in self.records else 1
        self.records[key] = Record(key, value, len(self.history) + 1, version)
        self.history.append(self.records[key])
        if lease is not None:
            self.leases[lease].append(key)
        return len(self.history)

    async def put(self, key, value, lease=None):
        await asyncio.sleep(0)
        return self.set(key, value, lease)

    async def create(self, key, lease):
        return None if key in self.records else self.set(key, b"", lease)

    async def get(self, key):
        return self.records.get(key)

    async def watch(self, prefix, since):
        for record in self.history[since:]:
            if record.key.startswith(prefix):
                yield record

    async def grant(self):
        self.leases[len(self.leases)] = []
        return len(self.leases) - 1

    async def renew(self, lease):
        pass

    async def revoke(self, lease):
        for key in self.leases[lease]:
            del self.records[key]

    async def semaphore(self, name, limit):
        for slot in range(limit):
            if held := await self.lock(f"{name}/{slot}"):
                return held
        return None

    async def once(self, job, period):
        if period <= int(self.records[job].value if job in self.records else 0):
            return None
        return Held(self.set(job, b"%d" % period, None), self.close)

    async def close(self):
        pass


class ReadsNothing(Store):
    async def get(self, key):
        return None


class WatchesEarlier(Store):
    def watch(self, prefix, since):
        return super().watch(prefix, 0)


class EndsLeasesEarly(Store):
    async def renew(self, lease):
        raise LeaseGone


class KeepsLeasedKeys(Store):
    async def revoke(self, lease):
        pass


class CountsTwice(Store):
    total = 0

    async def increment(self, key):
        self.total += 2
        return self.total

    async def put_with_ttl(self, key):
        return 0.0


class SharesLocks(Store):
    async def lock(self, name):
        return Held(self.set(name, b"", None), self.close)

    async def semaphore(self, name, limit):
        return await self.lock(name)

    async def once(self, job, period):
        return await self.lock(job)


def run(store, call):
    """Let ten tasks make a call twice. In a thread, because this one may have a reactor on its event loop."""
    load = Workload(store, Locks(), Watchdog(60))

    async def work(number):
        for _ in range(2):
            await call(calls.Worker(load, str(number), 0, 10, Random(number)))

    with ThreadPoolExecutor(1) as thread:
        thread.submit(asyncio.run, together(map(work, range(10)))).result()
    return load


@pytest.mark.parametrize("call", calls.CALLS)
def test_a_correct_store_passes(call) -> None:
    """Otherwise the failures below would prove nothing."""
    assert run(Store(), call).calls_count >= 20


@pytest.mark.parametrize(
    ("store", "call", "words"),
    [
        (ReadsNothing, calls.write_and_read, "missing write"),
        (WatchesEarlier, calls.watch, "missing event"),
        (ReadsNothing, calls.lease, "before its time"),
        (EndsLeasesEarly, calls.lease, "before its time"),
        (KeepsLeasedKeys, calls.lease, "was revoked"),
        (CountsTwice, calls.count, "wrong count"),
        (CountsTwice, calls.expire, "has only 0.0 s"),
        (SharesLocks, calls.lock, "two holders"),
        (SharesLocks, calls.semaphore, "too many holders"),
        (SharesLocks, calls.once, "repeated job"),
    ],
)
def test_a_bug_is_found(store, call, words) -> None:
    """The calls pass what they see to the checks."""
    with pytest.raises(Violation, match=words):
        run(store(), call)
