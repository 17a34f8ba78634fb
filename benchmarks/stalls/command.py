"""Runs each row on each system, and prints a table."""

import argparse
import asyncio
import json
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

from benchmarks.stalls.bystander import post
from benchmarks.stalls.measured_node import read_turns
from benchmarks.stalls.rows import ROWS, Row
from benchmarks.systems import Etcd, Hraft, System, checkout_of
from hraft.operating_system.processes import raise_open_files_limit

_FILES_COUNT = 20_000
#: A row that takes longer has failed.
_PATIENCE_SECONDS = 150
_SAMPLE_SECONDS = 1.0
_HEADS = (
    "input",
    "system",
    "longest turn, ms",
    "longest collection, ms",
    "memory at start, middle, end, MiB",
    "CPU, s",
    "longest write, ms",
    "elections",
    "lease of 5 s",
)


def stalls(arguments: argparse.Namespace) -> None:
    """Measure the rows whose names contain one of the words of `--rows`."""
    raise_open_files_limit(_FILES_COUNT)
    loop = asyncio.new_event_loop()  # One for all rows, because gRPC goes on calling a loop that it has used.
    print(f"| {' | '.join(_HEADS)} |\n{'| --- ' * len(_HEADS)}|", flush=True)
    for row in ROWS:
        for name in arguments.systems.split(","):
            is_wanted = any(word in row.run.__name__ for word in arguments.rows.split(","))
            if is_wanted and (name != "etcd" or row.has_etcd):
                with tempfile.TemporaryDirectory(dir=arguments.directory) as folder:
                    _run(row, _system(name, Path(folder)), arguments.nodes, arguments.seconds, loop)


def _system(name: str, folder: Path) -> System:
    if name == "etcd":
        return Etcd(name, folder)
    system = Hraft(name, folder) if name == "hraft" else Hraft(name, folder, checkout_of(name, folder / "checkout"))
    system.twist = ["benchmarks.stalls.measured_node", str(folder)]
    return system


def _run(row: Row, system: System, nodes_count: int, seconds: float, loop: asyncio.AbstractEventLoop) -> None:
    try:
        system.start(nodes_count)
        duration = (seconds,) if row.has_duration else ()
        running = row.run(system.port, partial(_meter, system), *duration)
        loop.run_until_complete(asyncio.wait_for(running, _PATIENCE_SECONDS + sum(duration)))
    except Exception as error:  # A stalled cluster fails in many ways, and the other rows are still of interest.
        print(f"| {row.run.__name__} | {system.name} | failed: {' '.join(repr(error).split())[:200]} |", flush=True)
    finally:
        system.stop()


@contextmanager
def _meter(system: System, what: str) -> Iterator[None]:
    """Print a line about the block. The turn is the longest of any node, with the garbage collections in it."""
    command = [sys.executable, "-m", "benchmarks.stalls.bystander", str(system.port)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as bystander:
        assert bystander.stdout is not None
        bystander.stdout.readline()
        term, began_at, began_seconds = _term(system), time.monotonic(), system.cpu_seconds()
        memory_mib, has_ended = [system.resident_mib()], threading.Event()

        def sample_memory() -> None:
            while not has_ended.wait(_SAMPLE_SECONDS):
                memory_mib.append(system.resident_mib())

        sampler = threading.Thread(target=sample_memory)
        sampler.start()
        try:
            yield
        finally:
            has_ended.set()
            sampler.join()
            memory_mib.append(system.resident_mib())
            memory = ", ".join(f"{memory_mib[index]:.0f}" for index in (0, len(memory_mib) // 2, -1))
            cpu_seconds = system.cpu_seconds() - began_seconds
            write_seconds, has_lease = json.loads(bystander.communicate()[0])
            recorded = (turn for process in system.processes for turn in read_turns(system.folder, process.pid))
            turns = [turn for turn in recorded if turn.ended_at >= began_at]
            longest = max((turn.cpu_seconds for turn in turns), default=0.0)
            collection = max((turn.collection_seconds for turn in turns), default=0.0)
            own = ["", ""] if isinstance(system, Etcd) else [f"{1000 * longest:.0f}", f"{1000 * collection:.0f}"]
            cells = [what, system.name, *own, memory, f"{cpu_seconds:.2f}", f"{1000 * write_seconds:.0f}"]
            cells.append(str(_term(system) - term))
            print(f"| {' | '.join(cells)} | {'kept' if has_lease else 'LOST'} |", flush=True)


def _term(system: System) -> int:
    while not (status := post(system.port, "/v3/maintenance/status", {})):
        if any(process.poll() is not None for process in system.processes):
            raise RuntimeError("a node has ended")
        time.sleep(0.1)
    return int(status["raftTerm"])
