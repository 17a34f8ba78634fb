"""A process with many programs. Its argument is the file descriptor of its connection with the judge."""

import asyncio
import gc
import importlib
import logging
import os
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from multiprocessing.connection import Connection

import hraft
from benchmarks.fleet.messages import SETTING, Job, Report
from benchmarks.fleet.programs import AsyncioProgram, BlockingProgram, EtcdProgram, Program

_KINDS: dict[str, Callable[[Job, int, Report], Program]] = {
    "asyncio": AsyncioProgram,
    "blocking": BlockingProgram,
    "aetcd": EtcdProgram,
}
_TIMED_COUNT, _TIMED_SECONDS = 200, 5


class Worker:
    """The judge calls the public methods by name."""

    def __init__(self) -> None:
        self._report = Report()
        self._programs: list[Program] = []
        self._tasks: list[asyncio.Task[None]] = []

    async def prepare(self, job: Job, numbers: range) -> None:
        """Do the imports, so that they do not delay the start."""
        if job.client == "aetcd":
            importlib.import_module("aetcd")
        else:
            getattr(hraft, f"{job.client.title()}Client")
        self._programs = [_KINDS[job.client](job, number, self._report) for number in numbers]
        self._report.counts["connects"] = 0
        sys.addaudithook(self._audit)

    def _audit(self, event: str, _: object) -> None:
        if event == "socket.connect":
            self._report.counts["connects"] += 1

    async def start(self, at: float, rate: float) -> None:
        """Start the programs in the order of their numbers."""
        self._tasks = [asyncio.create_task(each.run(at + each.number / rate)) for each in self._programs]

    async def report(self, value: str) -> Report:
        """Return what has happened, and when this value has arrived."""
        return replace(self._report, arrivals=[each.arrivals[value] for each in self._programs if value in each.arrivals])

    async def change(self, value: str) -> None:
        """Let a program change the setting, since a full node may refuse the judge."""
        with self._programs[0].noting_errors():
            await asyncio.wait_for(self._programs[0].put(SETTING, value), 30)

    async def time_calls(self) -> list[float]:
        """Return the durations of writes, one after the other, by different programs."""
        durations: list[float] = []
        while len(durations) < _TIMED_COUNT and sum(durations) < _TIMED_SECONDS:
            program, began = self._programs[len(durations) % len(self._programs)], time.monotonic()
            with program.noting_errors():
                await asyncio.wait_for(program.put("timed", "call"), 30)
            durations.append(time.monotonic() - began)
        return durations


async def _serve(judge: Connection) -> None:
    # No blocking call may wait for a thread. They are created on demand.
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(10_000))
    worker = Worker()
    while True:
        try:
            name, arguments = await asyncio.to_thread(judge.recv)
        except EOFError, OSError:
            os._exit(0)
        judge.send(await getattr(worker, name)(*arguments))


if __name__ == "__main__":
    logging.disable()
    gc.disable()  # One program does not pause for the objects of hundreds of others.
    asyncio.run(_serve(Connection(int(sys.argv[1]))))
