"""Start the systems, let them take turns at each piece of work, and print the report."""

import argparse
import compileall
import itertools
import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, suppress
from dataclasses import asdict
from pathlib import Path

from benchmarks import logins
from benchmarks.compare import systems_of
from benchmarks.features.report import Row, Times, headline, table
from benchmarks.features.rows import ON_ETCD, Work, select
from benchmarks.features.scenario import Job
from benchmarks.python_clients import environment_for, fill
from benchmarks.systems import Etcd, Hraft, System


class MeasurementFailed(Exception):
    """A scenario failed, for example because an old commit lacks its feature."""


class Worker:
    """The client process of a running system. After a failure, the next measurement starts a new process."""

    def __init__(self, system: System) -> None:
        self.system = system
        self._process: subprocess.Popen[str] | None = None
        self._numbers = itertools.count()
        self._shared_sizes: set[int] = set()

    def measure(self, work: Work, interface: str) -> Times:
        """Time one round of an interface or a floor. Raises MeasurementFailed."""
        job = self._prepare(work, interface)
        process = self._process = self._process or self._start()
        assert process.stdin
        assert process.stdout
        print(json.dumps(asdict(job)), file=process.stdin, flush=True)
        if line := process.stdout.readline():
            return Times(**json.loads(line))
        self.close()
        raise MeasurementFailed(f"{work.name}, {interface} on {self.system.name}")

    def close(self) -> None:
        """End the process, and any command that it is running."""
        if self._process:
            with self._process, suppress(ProcessLookupError):
                os.killpg(self._process.pid, signal.SIGKILL)
            self._process = None

    def _prepare(self, work: Work, interface: str) -> Job:
        number = next(self._numbers)
        prefix, first_revision = f"fresh-{number}/", 0
        if work.feature.keys == "shared":
            prefix = f"shared-{work.size}/entries/"
            if work.size not in self._shared_sizes:
                fill(self.system, work.size, prefix.encode())
                self._shared_sizes.add(work.size)
        elif work.feature.keys == "fresh":
            first_revision = fill(self.system, work.size, prefix.encode())
        pids = [process.pid for process in self.system.processes]
        return Job(work.feature.name, interface, work.size, prefix, first_revision, f"file-{number}", self.system.port, pids)

    def _start(self) -> subprocess.Popen[str]:
        # The user's own variables must not direct a command to another cluster.
        environment = {
            name: text for name, text in environment_for(self.system).items() if not name.startswith(("HRAFT", "ETCD"))
        }
        url = f"http://{logins.HOST}:{self.system.port}"
        environment.update(HRAFT_ENDPOINTS=url, ETCDCTL_ENDPOINTS=url, GRPC_ENABLE_FORK_SUPPORT="0", GRPC_VERBOSITY="NONE")
        return subprocess.Popen(
            [sys.executable, "-m", "benchmarks.features.worker"],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            env=environment,
            cwd=self.system.folder,
            process_group=0,
        )


def measure(work: Work, workers: Sequence[Worker], etcd: Worker | None, rounds_count: int) -> Iterator[Row]:
    """Time each interface on the systems of `workers`, and its counterpart. The order is reversed in every second round."""
    counterparts: dict[str, tuple[Worker, str]] = {}
    rounds: dict[tuple[Worker, str], list[Times]] = {}
    for interface in work.interfaces:
        if etcd and ON_ETCD.get(interface) in work.feature.scenarios:
            counterparts[interface] = (etcd, ON_ETCD[interface])
        else:
            counterparts[interface] = (workers[0], work.feature.floor_of(interface))
        rounds |= {(worker, interface): [] for worker in workers}
        rounds[counterparts[interface]] = []
    for number in range(rounds_count):
        for worker, name in rounds if number % 2 == 0 else reversed(rounds):
            rounds[worker, name].append(worker.measure(work, name))
    for interface, (other, name) in counterparts.items():
        label = f"{name} on etcd" if other is etcd else f"floor: {name}"
        for worker in workers:
            yield Row(
                work.name, interface, worker.system.name, rounds[worker, interface], label, rounds[other, name], other is etcd
            )


def _check_options(arguments: argparse.Namespace, selected: Sequence[Work]) -> None:
    names = arguments.systems.split(",")
    if len(set(names)) < len(names) or {"consul", "hraft-v3"} & set(names) or names == ["etcd"]:
        raise SystemExit(f"--systems must name hraft or commits, each once, and optionally etcd, not {arguments.systems!r}")
    if arguments.rounds < 1:
        raise SystemExit(f"--rounds must be at least 1, not {arguments.rounds}")
    needs_etcdctl = "etcd" in names or any("etcdctl" in work.interfaces for work in selected)
    if needs_etcdctl and not shutil.which("etcdctl"):
        raise SystemExit("etcdctl is not installed; on Debian: apt-get install etcd-client")


def features(arguments: argparse.Namespace) -> int:
    """Run the benchmark, and return the exit code, which is 1 if some work has failed."""
    selected = select(arguments.only)
    _check_options(arguments, selected)
    rows: list[Row] = []
    failures = []
    with tempfile.TemporaryDirectory(dir=arguments.directory) as folder, ExitStack() as stack:
        workers, etcd = [], None
        for system in systems_of(arguments, Path(folder).resolve()):
            if isinstance(system, Hraft):
                # Without bytecode, a command would spend most of its time compiling.
                compileall.compile_dir(system.checkout / "hraft", quiet=1)
            stack.callback(system.stop)
            system.start(arguments.nodes)
            worker = stack.enter_context(closing(Worker(system)))
            if isinstance(system, Etcd):
                etcd = worker
            else:
                workers.append(worker)
        for number, work in enumerate(selected, 1):
            print(f"{number} of {len(selected)}: {work.name}", file=sys.stderr, flush=True)
            try:
                rows += measure(work, workers, etcd, arguments.rounds)
            except MeasurementFailed as error:
                failures.append(f"Failed, so its work is left out: {error}")
    print(*table(rows), "", *failures, *headline(rows), sep="\n")
    return 1 if failures else 0
