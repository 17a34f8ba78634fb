"""`compare --latencies`: how long the usual calls take with `AsyncioClient` on hraft, and with aetcd on etcd."""

import json
import statistics
import subprocess
import sys
from collections.abc import Iterator, Sequence
from dataclasses import asdict, dataclass

from benchmarks import logins, python_clients
from benchmarks.latency_calls import ROWS, SHORT_LIST_COUNT, Job
from benchmarks.systems import EtcdRequests, System


@dataclass(frozen=True)
class Latency:
    """One call on one system in one round."""

    call: str
    system: str
    round: int
    median_ms: float


def select_rows(words: str) -> list[str]:
    """Return the rows whose names contain one of the comma-separated words."""
    rows = [name for name in ROWS if any(word in name for word in words.split(","))]
    if not rows:
        raise SystemExit(f"--rows: no row contains {words!r}; the rows are:\n" + "\n".join(ROWS))
    return rows


def measure(systems: Sequence[System], rows: list[str], rounds_count: int, seconds: float) -> Iterator[Latency]:
    """Measure each row on each system in each round. The order of the systems alternates."""
    for system in systems:
        python_clients.fill(system, SHORT_LIST_COUNT)
    for number in range(rounds_count):
        for system in systems if number % 2 == 0 else reversed(systems):
            follower_port = next(port for port in system.client_ports if port != system.port)
            job = Job(isinstance(system, EtcdRequests), rows, system.port, follower_port, _put_command(system), number, seconds)
            for call, median_ms in _run(system, job).items():
                yield Latency(call, system.name, number, median_ms)


def _put_command(system: System) -> list[str]:
    program = [sys.executable, "-m", "hraft"]
    if isinstance(system, EtcdRequests):
        program = ["etcdctl"]
        if system.cacert:
            program += ["--cacert", system.cacert, "--user", f"{logins.USER}:{logins.PASSWORD}"]
    scheme = "https" if system.cacert else "http"
    return [*program, "--endpoints", f"{scheme}://{logins.HOST}:{system.port}", "put", "key", "value"]


def _run(system: System, job: Job) -> dict[str, float]:
    command = [sys.executable, "-m", "benchmarks.latency_calls", json.dumps(asdict(job))]
    environment = {**python_clients.environment_for(system), "GRPC_ENABLE_FORK_SUPPORT": "0"}
    seconds = 2 * job.seconds * len(job.rows) + 120
    # In the root of this repository, Python would import this hraft instead of that of another commit.
    ended = subprocess.run(
        command, env=environment, cwd=system.folder, capture_output=True, text=True, timeout=seconds, check=False
    )
    if ended.returncode:
        raise SystemExit(f"the client of {system.name} has failed: {ended.stderr[-2000:]}")
    system.log_in()
    if not system.is_leader(system.port):
        raise SystemExit(f"the leader of {system.name} changed during the measurement; start again")
    medians: dict[str, float] = json.loads(ended.stdout)
    return medians


def table(rows: Sequence[Latency]) -> Iterator[str]:
    """Return a Markdown table with the median and the range of the rounds."""
    systems = list(dict.fromkeys(row.system for row in rows))
    yield f"| median in ms (range of the rounds) | {' | '.join(systems)} |"
    yield "| --- " * (len(systems) + 1) + "|"
    for call in dict.fromkeys(row.call for row in rows):
        cells = []
        for system in systems:
            rounds = [row.median_ms for row in rows if (row.call, row.system) == (call, system)]
            cells.append(f"{statistics.median(rounds):.1f} ({min(rounds):.1f} to {max(rounds):.1f})")
        yield f"| {call} | {' | '.join(cells)} |"
