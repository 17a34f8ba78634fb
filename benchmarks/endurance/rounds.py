"""The course of a run: rounds of stages, which are bounded by counts, and the checks after each of them."""

import argparse
import asyncio
import logging
import resource
import signal
import sys
import time
from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from random import Random

from benchmarks.endurance.calls import CALLS, Worker, write_and_read
from benchmarks.endurance.checks import GROWTH_SAMPLES_COUNT, Locks, Violation, Watchdog, check_growth, check_hashes
from benchmarks.endurance.driver import Failed
from benchmarks.endurance.etcd_driver import EtcdDriver
from benchmarks.endurance.hraft_driver import AsyncioDriver, BlockingDriver, TwistedDriver
from benchmarks.endurance.http_driver import HttpDriver
from benchmarks.endurance.nodes import OUTAGE_SECONDS, Nodes
from benchmarks.endurance.probes import PROBES, try_probe
from benchmarks.endurance.usage import Traffic, Usage, busiest_since, own_usage, traffic
from benchmarks.endurance.workload import Workload, together
from benchmarks.systems import checkout_of
from hraft.http import http2
from tests.support.processes import ProcessCluster

# A stage writes less than the history of the store holds, so that every watch can be resumed.
#: Writes and reads of each client alone, as (count, size). Values of one frame fill the window of an HTTP/2 connection three
#: times, and the large ones are over the window of a stream. The crowds pass the limits of streams, sessions and pipelining.
ALONE = ((3 * http2.CONNECTION_WINDOW_BYTES // 15_000 + 20, 15_000), (3, http2.STREAM_WINDOW_BYTES + 50_000))
#: How often each client alone makes each kind of call.
ALONE_REPEATS_COUNT = 8
#: The tasks of each client in a crowd, the calls of each task, and the size of their values.
CROWD_COUNT = 100
CROWD_CALLS_COUNT = 3
CROWD_VALUE_BYTES = 500
#: Growth from one third of a run to the next that is not reported. The pools of the clients vary by the size of a crowd.
ALLOWANCE = Usage(memory_mib=16.0, files_count=CROWD_COUNT)
#: The same for the memory of the clients, of which only the Python objects count.
CLIENTS_ALLOWANCE_MIB = 2.0
#: Files that a process may have in addition to those of the beginning when all clients are closed.
LEFT_FILES_COUNT = 20


class Run:
    """Five clients that stay connected from the first round to the last."""

    def __init__(self, nodes: Nodes, hang_seconds: float) -> None:
        self._nodes = nodes
        self._watchdog = Watchdog(hang_seconds)
        self._locks = Locks()
        self._random = Random(0)
        self._began_seconds = time.monotonic()
        self._stages_count = 0
        self._rounds_count = 0
        self._at_start = self._usages()
        #: After each round, for the processes that are never restarted.
        self._samples: dict[str, list[Usage]] = {nodes.survivor.name: [], "clients": []}
        self._traffic: dict[str, Traffic] = {}
        port = nodes.survivor.http_port
        drivers = (*(kind(nodes.urls) for kind in (AsyncioDriver, BlockingDriver, TwistedDriver)), HttpDriver(port))
        self._etcd = Workload(EtcdDriver(port), self._locks, self._watchdog)
        self._loads = [*(Workload(driver, self._locks, self._watchdog) for driver in drivers), self._etcd]

    async def run(self, minutes: float) -> None:
        """Begin rounds until the time is over, at least one. Then try the probes. Raises Violation."""
        try:
            await _while(self._rounds(minutes), [self._supervise(), *(load.follow() for load in self._loads)])
        finally:
            await together(load.driver.close() for load in self._loads)
            self._print_calls()
        await _while(self._check_files(), [self._supervise()])
        self._print_usage()
        for name, samples in self._samples.items():
            allowance_mib = CLIENTS_ALLOWANCE_MIB if name == "clients" else ALLOWANCE.memory_mib
            check_growth(f"the memory (MiB) of {name}", [each.memory_mib for each in samples], allowance_mib)
            check_growth(f"the number of open files of {name}", [each.files_count for each in samples], ALLOWANCE.files_count)
        for probe in PROBES:
            if minutes or not probe.is_long:
                self._print(await try_probe(probe, self._nodes, self._etcd.watch_errors, self._watchdog.limit_seconds))
        self._nodes.check_running()
        self._nodes.check_logs()

    async def _supervise(self) -> None:
        while True:
            await asyncio.sleep(0.5)
            self._nodes.check_running()
            self._watchdog.check(time.monotonic(), self._nodes.healthy_since_seconds)

    # --- stages ----------------------------------------------------------------------------------

    async def _rounds(self, minutes: float) -> None:
        nodes = self._nodes
        while not self._rounds_count or time.monotonic() < self._began_seconds + 60 * minutes:
            await asyncio.to_thread(nodes.move_leadership, to_survivor=self._rounds_count % 2 == 0)
            for load in self._loads:
                await self._stage(self._alone(load))
            for failure in (nodes.kill_leader, nodes.lose_majority, nodes.kill_leader):
                await self._stage(self._crowd(failure))
            await self._check_nodes()
            self._rounds_count += 1
            usages = self._usages()
            for name, samples in self._samples.items():
                samples.append(usages[name])
            self._print(f"round {self._rounds_count}: " + "; ".join(f"{name}: {usage}" for name, usage in usages.items()))

    async def _stage(self, calls: Awaitable[None]) -> None:
        self._stages_count += 1
        await calls
        await together(load.check_events() for load in self._loads)
        await asyncio.to_thread(self._nodes.note_snapshots)

    def _worker(self, load: Workload, name: str, value_bytes: int) -> Worker:
        return Worker(load, name, self._stages_count, value_bytes, self._random)

    async def _alone(self, load: Workload) -> None:
        """One call after the other. First only those that keep their connection."""
        before = traffic()
        for count, value_bytes in ALONE:
            for _ in range(count):
                await write_and_read(self._worker(load, "alone", value_bytes))
        self._traffic[load.driver.name] = max(busiest_since(before), self._traffic.get(load.driver.name, Traffic()))
        for call in CALLS * ALONE_REPEATS_COUNT:
            await call(self._worker(load, "alone", ALONE[0][1]))

    async def _crowd(self, failure: Callable[[], None]) -> None:
        """All clients with many tasks each. The failure begins when a quarter of the calls are done."""
        workers = [self._worker(load, f"{number:03}", CROWD_VALUE_BYTES) for number in range(CROWD_COUNT) for load in self._loads]
        done = asyncio.Semaphore(0)

        async def work(worker: Worker) -> None:
            for call in self._random.choices(CALLS, k=CROWD_CALLS_COUNT):
                await call(worker)
                done.release()

        async def fail() -> None:
            for _ in range(len(workers) * CROWD_CALLS_COUNT // 4):
                await done.acquire()
            await asyncio.to_thread(failure)

        await together([fail(), *map(work, workers)])

    # --- checks ----------------------------------------------------------------------------------

    async def _observe[T](self, what: str, look: Callable[[], T]) -> T:
        """Call a function in a thread until it does not raise Failed."""
        with self._watchdog.waiting(what, time.monotonic()) as wait:
            while True:
                try:
                    return await asyncio.to_thread(look)
                except Failed as error:
                    wait.last_error = str(error)
                await asyncio.sleep(0.5)

    async def _check_nodes(self) -> None:
        """Each node has all acknowledged writes, and all have the same state."""
        nodes = self._nodes

        def compare() -> None:
            if not check_hashes(nodes.states()):
                raise Failed("the nodes are at different indexes")

        for node in nodes.all:
            for load in self._loads:
                load.writes.check_all(await self._observe(f"reading {node.name}", partial(nodes.read_all, node, load.prefix)))
        await self._observe("comparing the nodes", compare)
        await asyncio.to_thread(nodes.check_logs)
        if not nodes.snapshots:
            raise Violation("no node has taken a snapshot")

    async def _check_files(self) -> None:
        """Without clients, each process has as many open files as at the beginning. This also finds leaks in one round."""

        def compare() -> None:
            for name, usage in self._usages().items():
                if usage.files_count > self._at_start[name].files_count + LEFT_FILES_COUNT:
                    raise Failed(f"growth of {name}: from {self._at_start[name]} to {usage}")

        await self._observe("closing the connections", compare)

    # --- figures ---------------------------------------------------------------------------------

    def _usages(self) -> dict[str, Usage]:
        return {**{node.name: self._nodes.usage(node) for node in self._nodes.all}, "clients": own_usage()}

    def _print(self, text: str) -> None:
        print(f"{time.monotonic() - self._began_seconds:5.0f} s  {text}", flush=True)

    def _print_calls(self) -> None:
        print(f"\n{'client':10}{'calls':>10}{'events':>10}{'MiB sent':>10}{'received':>10}  (in one connection); repeated after")
        for load in self._loads:
            sizes = "".join(f"{size / 2**20:10.1f}" for size in self._traffic.get(load.driver.name, Traffic()))
            errors = ", ".join(f"{count} x {kind}" for kind, count in load.errors.most_common()) or "no error"
            print(f"{load.driver.name:10}{load.calls_count:10,}{load.writes.events_count:10,}{sizes}  {errors}")
        nodes = self._nodes
        print(
            f"rounds: {self._rounds_count}, killed leaders: {nodes.kills_count}, majority lost for {OUTAGE_SECONDS:g} s: "
            f"{nodes.outages_count}, snapshots: at least {len(nodes.snapshots)}, locks held: {self._locks.holds_count:,}, "
            f"semaphores held: {self._locks.shared_count:,}, periods done: {self._locks.periods_count:,}",
            flush=True,
        )

    def _print_usage(self) -> None:
        for name, usage in self._usages().items():
            samples = self._samples.get(name)
            during = f", {samples[0]} after the first round, {samples[-1]} after the last" if samples else ""
            print(f"{name}: {self._at_start[name]} at the beginning{during}, {usage} at the end")
        if self._rounds_count < GROWTH_SAMPLES_COUNT:
            print(f"growth of memory is only checked with {GROWTH_SAMPLES_COUNT} rounds or more")
        print(flush=True)


async def _while(main: Awaitable[None], background: Iterable[Awaitable[None]]) -> None:
    """Wait for a call, while endless ones run beside it. An error in any of them ends all."""
    tasks = [asyncio.ensure_future(call) for call in (main, *background)]
    try:
        for task in (await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED))[0]:
            task.result()
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


def endurance(cluster: ProcessCluster, arguments: argparse.Namespace) -> None:
    """Run, and exit with status 1 if hraft has broken a promise."""
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # The nodes must be stopped.
    logging.getLogger("hraft").setLevel(logging.ERROR)  # Warnings about failed nodes are expected.
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, min(hard, 8192)), hard))
    checkout = None if arguments.commit is None else checkout_of(arguments.commit, cluster.folder / "checkout")

    async def run(nodes: Nodes) -> None:
        try:
            await Run(nodes, arguments.hang_seconds).run(arguments.minutes or 0.0)
        finally:
            nodes.ended.set()

    try:
        asyncio.run(run(Nodes(cluster, arguments.memory_mib, checkout)))
    except (Violation, AssertionError) as error:  # `ProcessCluster` raises the latter for a node that does not start.
        for node in cluster.nodes:
            print(f"\n--- the end of the log of {node.name}\n{node.log()[-1500:]}", file=sys.stderr)
        raise SystemExit(f"FAILED: {error}") from error
    print("passed")
