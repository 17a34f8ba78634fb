"""The client process of one system, which imports that system's hraft.

For each line on stdin, which is a `Job` in JSON, it prints `Times` in JSON. An error ends the process.
"""

import asyncio
import faulthandler
import json
import resource
import sys
import threading
import time
from contextlib import asynccontextmanager
from dataclasses import asdict
from functools import cache, partial
from importlib import import_module
from typing import Any

from twisted.internet.defer import ensureDeferred
from twisted.internet.threads import blockingCallFromThread

from benchmarks.client_calls import exact_cpu_seconds
from benchmarks.features.clients import completed
from benchmarks.features.report import Times
from benchmarks.features.rows import AETCD, COMMAND, ETCDCTL, FEATURES
from benchmarks.features.scenario import Job

#: Short calls are repeated for this long.
_SECONDS = 0.05
_HANG_SECONDS = 60


def _clocks(job: Job) -> tuple[float, float, float]:
    children = resource.getrusage(resource.RUSAGE_CHILDREN)
    return time.perf_counter(), time.process_time() + children.ru_utime + children.ru_stime, exact_cpu_seconds(job.pids)


async def _measure(job: Job) -> Times:
    feature = next(each for each in FEATURES if each.name == job.feature)
    async with asynccontextmanager(feature.scenario(job.interface))(job) as call:
        # A command runs only once, because it may use up its keys, and a new process has nothing to warm up.
        is_repeated = job.interface not in (COMMAND, ETCDCTL)
        if is_repeated:
            await completed(call())
        before = _clocks(job)
        deadline = time.perf_counter() + _SECONDS
        calls_count = 0
        while calls_count == 0 or (is_repeated and time.perf_counter() < deadline):
            await completed(call())
            calls_count += 1
        after = _clocks(job)
    return Times(*(1000 * (end - start) / calls_count for start, end in zip(before, after, strict=True)))


@cache
def _running_reactor() -> Any:
    """Start the reactor in a thread, because it cannot be restarted for each job."""
    reactor = import_module("twisted.internet.reactor")
    threading.Thread(target=reactor.run, kwargs={"installSignalHandlers": False}, daemon=True).start()
    return reactor


def _run(job: Job) -> Any:
    if job.interface in ("AsyncioClient", AETCD):
        return asyncio.run(_measure(job))
    if job.interface == "TwistedClient":
        start: Any = partial(ensureDeferred, _measure(job))
        return blockingCallFromThread(_running_reactor(), start)
    # Blocking code runs without an event loop, as in a user's program. Its coroutine never suspends.
    try:
        _measure(job).send(None)
    except StopIteration as stop:
        return stop.value
    raise RuntimeError(f"the scenario of {job.interface} needs an event loop")


def main() -> None:
    for line in sys.stdin:
        faulthandler.dump_traceback_later(_HANG_SECONDS, exit=True)
        times = _run(Job(**json.loads(line)))
        faulthandler.cancel_dump_traceback_later()
        print(json.dumps(asdict(times)), flush=True)


if __name__ == "__main__":
    main()
