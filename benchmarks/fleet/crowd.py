"""The processes of the programs, as the judge sees them."""

import math
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack
from multiprocessing import Pipe
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Any

from benchmarks.fleet.messages import Job, Report
from benchmarks.fleet.nodes import environment_of

#: Programs in one process. Blocking ones have several threads each, and a thousand of those starve at the interpreter's lock.
_PER_PROCESS_COUNT, _BLOCKING_PER_PROCESS_COUNT = 500, 50
_ANSWER_SECONDS = 120


class Crowd:
    """Programs with the clients of a checkout. They are killed when the stack closes."""

    def __init__(self, stack: ExitStack, job: Job, count: int, checkout: Path) -> None:
        self.count = count
        self.pids: list[int] = []
        self._workers: list[Connection] = []
        processes_count = math.ceil(count / (_BLOCKING_PER_PROCESS_COUNT if job.client == "blocking" else _PER_PROCESS_COUNT))
        for first in range(processes_count):
            ours, theirs = Pipe()
            self._workers.append(stack.enter_context(ours))
            # Real programs are on other machines, and do not take the processor away from the nodes.
            command = ["nice", sys.executable, "-m", "benchmarks.fleet.worker", str(theirs.fileno())]
            with theirs:
                process = subprocess.Popen(command, cwd=checkout, env=environment_of(checkout), pass_fds=[theirs.fileno()])
            stack.callback(stack.enter_context(process).kill)
            self.pids.append(process.pid)
            ours.send(("prepare", (job, range(first, count, processes_count))))
        for worker in self._workers:
            _answer(worker)

    def start(self, rate: float) -> None:
        """Start so many programs a second."""
        _ask(self._workers, "start", time.monotonic(), rate)

    def report(self, value: str = "") -> Report:
        """Return what all programs have seen, and when they got this value."""
        total = Report()
        for report in _ask(self._workers, "report", value):
            total.add(report)
        return total

    def wait(self, holds: Callable[[Report], bool], seconds: float, value: str = "") -> Report:
        """Return the first report for which the condition holds, or the last one within this time."""
        deadline = time.monotonic() + seconds
        while True:
            time.sleep(1)
            report = self.report(value)
            if holds(report) or time.monotonic() > deadline:
                return report

    def change(self, value: str) -> None:
        """Let one program change the setting."""
        _ask(self._workers[:1], "change", value)

    def time_calls(self) -> list[float]:
        """Return the durations of some writes."""
        return list(_ask(self._workers[:1], "time_calls")[0])


def _ask(workers: list[Connection], name: str, *arguments: object) -> list[Any]:
    for worker in workers:
        worker.send((name, arguments))
    return [_answer(worker) for worker in workers]


def _answer(worker: Connection) -> Any:
    if not worker.poll(_ANSWER_SECONDS):
        raise TimeoutError(f"a process of programs has not answered for {_ANSWER_SECONDS} s")
    return worker.recv()
