"""`python -m benchmarks compare`: compare systems under the same loads, alternating (A B A B); print medians and ratios.

The speed of a machine varies, so ratios are only computed within one round. Responses other than 200 invalidate a result and
are shown.
"""

import argparse
import json
import platform
import statistics
import sys
import tempfile
from collections.abc import Iterator
from contextlib import closing
from dataclasses import asdict, dataclass
from pathlib import Path

from benchmarks import latencies, python_clients
from benchmarks.floor import Floor, measure_floor
from benchmarks.load import Figure, h2load, wrk_script
from benchmarks.network import Network
from benchmarks.systems import Consul, Etcd, Hraft, HraftV3, System, checkout_of
from hraft.etcd.messages import PutRequest, RangeRequest
from hraft.etcd.protobuf import encode
from tests.support import certificates

#: Number of different keys that are written.
KEYS_COUNT = 10_000
VALUE = "a value of thirty-two bytes, yes."
WARM_UP_SECONDS = 1.0
#: The nodes have their default election timeouts, which must be several round trips.
MAX_ROUND_TRIP_MS = 100


@dataclass(frozen=True)
class Load:
    """A number of clients that repeat the same request."""

    what: str
    clients: int

    @property
    def name(self) -> str:
        return f"{self.what}, {self.clients} client{'s' if self.clients > 1 else ''}"

    def script(self, system: System) -> str:
        """The requests as a Lua script for wrk."""
        # One of the first keys, but not the very first: wrk prepares that request without sending it.
        key, numbered = "key-8", "key-@"
        if self.what == "write":
            method, path, body = system.write(numbered, VALUE)
            if "key-@" not in body:
                # etcd needs keys in base64, so ten thousand bodies are prepared.
                bodies = [system.write(f"key-{number}", VALUE)[2] for number in range(KEYS_COUNT)]
                listed = ",".join(f"'{each}'" for each in bodies)
                return _LISTED % {"bodies": listed, "method": method, "path": path}
            first, last = body.split("key-@")
            return _COUNTED % {"method": method, "path": path, "first": first, "last": last, "keys": KEYS_COUNT}
        if self.what == "read":
            method, path, body = system.plain_read(key)
        else:
            method, path, body = system.read(key, self.what == "linearizable read")
        return _CONSTANT % {"method": method, "path": path, "body": body}


_COUNTED = """
local count = 0
request = function()
  count = count + 1
  return wrk.format("%(method)s", "%(path)s", nil, '%(first)skey-' .. (count %% %(keys)d) .. '%(last)s')
end
"""
_LISTED = """
local count, bodies = 0, {%(bodies)s}
request = function()
  count = count + 1
  return wrk.format("%(method)s", "%(path)s", nil, bodies[count %% #bodies + 1])
end
"""
_CONSTANT = """
wrk.method = "%(method)s"
wrk.path = "%(path)s"
wrk.body = '%(body)s'
"""


#: The path and message of the calls over gRPC.
_GRPC = {
    "grpc put": ("/etcdserverpb.KV/Put", encode(PutRequest(b"key-8", VALUE.encode()))),
    "grpc range": ("/etcdserverpb.KV/Range", encode(RangeRequest(b"key-8"))),
}


@dataclass(frozen=True)
class Row:
    """Measure one system under one load in one round."""

    system: str
    load: str
    round: int
    figure: Figure
    cpu_seconds_per_1000: float


def _complete_options(arguments: argparse.Namespace) -> None:
    """Set the defaults that depend on other options, and reject options that conflict."""
    if arguments.calls is None:
        arguments.calls = "" if arguments.latencies else ",".join(python_clients.COUNTS)
    if arguments.loads is None:
        arguments.loads = "" if arguments.tls or arguments.latencies else "write,read,stale read,linearizable read"
    if arguments.tls and (arguments.loads or "consul" in arguments.systems.split(",")):
        raise SystemExit("--tls compares only the Python clients of hraft and etcd: leave out --loads and consul")
    if not 0 <= arguments.round_trip_ms <= MAX_ROUND_TRIP_MS:
        raise SystemExit(f"--round-trip-ms must be from 0 to {MAX_ROUND_TRIP_MS}, not {arguments.round_trip_ms:g}")
    if (arguments.round_trip_ms or arguments.latencies) and "consul" in arguments.systems.split(","):
        raise SystemExit("--round-trip-ms and --latencies compare only hraft and etcd: leave out consul")
    if arguments.latencies and arguments.nodes < 2:
        raise SystemExit("--latencies needs a follower: pass --nodes 2 or more")


def compare(arguments: argparse.Namespace) -> None:
    """Run the benchmark, and print and store the results."""
    _complete_options(arguments)
    timed_calls = latencies.select_rows(arguments.rows) if arguments.latencies else []
    loads = [Load(what, int(clients)) for what in arguments.loads.split(",") if what for clients in arguments.clients.split(",")]
    calls = [call for call in arguments.calls.split(",") if call]
    if unknown := set(calls) - set(python_clients.COUNTS):
        raise SystemExit(f"--calls: there is no {', '.join(sorted(unknown))}")
    if loads and "consul" in arguments.systems.split(","):
        raise SystemExit('consul is compared only through Python clients: pass --loads ""')
    rows: list[Row] = []
    client_rows: list[python_clients.ClientRow] = []
    latency_rows: list[latencies.Latency] = []
    with tempfile.TemporaryDirectory(dir=arguments.directory) as folder, closing(Network(arguments.round_trip_ms)) as network:
        network.calibrate()
        systems = list(systems_of(arguments, Path(folder)))
        try:
            for system in systems:
                system.cacert = certificates.ca() if arguments.tls else None
                system.expose = network.expose
                system.start(arguments.nodes)
                if loads:
                    wrk_script(system.port, Load("write", 8).script(system), 8, WARM_UP_SECONDS)
            for number in range(arguments.rounds):
                for load in loads:
                    # The order of the systems changes from round to round.
                    for system in systems if number % 2 == 0 else reversed(systems):
                        rows.append(_measure(system, load, number, arguments.seconds))
                        print(_line(rows[-1]), flush=True)
            # Afterwards, because the keys of the list make every snapshot larger.
            if timed_calls:
                latency_rows += latencies.measure(systems, timed_calls, arguments.rounds, arguments.seconds)
            for number in range(arguments.rounds):
                for each in python_clients.measure_round(systems, calls, number, arguments.seconds):
                    client_rows.append(each)
                    print(f"round {number + 1}  {each.client:28} {each.load:16} {each.rate.per_second:9.1f}/s", flush=True)
            ping_ms = network.ping_ms()
            floor = measure_floor(arguments.directory)
            memory = {system.name: round(system.resident_mib(), 1) for system in systems}
        finally:
            for system in systems:
                system.stop()
    if latency_rows:
        print("", *latencies.table(latency_rows), sep="\n")
    if client_rows:
        print("", *python_clients.table(client_rows), sep="\n")
        print("", *python_clients.beside_consul(client_rows), sep="\n")
    if rows:
        print("", *table(rows, [load.name for load in loads], [system.name for system in systems]), sep="\n")
    print(f"\nphysical limit: {floor}")
    if arguments.round_trip_ms:
        print(f"round trip with the delay: {ping_ms:.2f} ms measured, {arguments.round_trip_ms:g} ms requested")
    else:
        print("\n".join(_shares(rows, floor)))
    # The build options of Python matter more than its version; see docs/reference/performance.md, "Which Python".
    print(f"hraft's interpreter: {platform.python_implementation()} {sys.version.splitlines()[0]}")
    print("resident memory of the largest node, MiB: " + ", ".join(f"{name} {size}" for name, size in memory.items()))
    if arguments.json:
        document = {"rows": [asdict(row) for row in rows], "resident_mib": memory, "nodes": arguments.nodes}
        document["clients"] = [asdict(row) for row in client_rows]
        document["latencies"] = [asdict(row) for row in latency_rows]
        document["round_trip_ms"] = {"requested": arguments.round_trip_ms, "measured": ping_ms}
        document["floor"] = asdict(floor)
        document["interpreter"] = sys.version
        Path(arguments.json).write_text(json.dumps(document, indent=1), "utf-8")


def systems_of(arguments: argparse.Namespace, folder: Path) -> Iterator[System]:
    """Yield the systems that --systems names, each with its own subfolder. They are not started yet."""
    reactor = arguments.reactor
    for name in arguments.systems.split(","):
        place = folder / name.replace("/", "-")
        place.mkdir()
        if name == "etcd":
            yield Etcd(name, place)
        elif name == "consul":
            yield Consul(name, place)
        elif name in ("hraft", "hraft-v3"):
            yield (Hraft if name == "hraft" else HraftV3)(name, place, reactor=reactor)
        else:
            yield Hraft(name, place, checkout_of(name, place / "checkout"), reactor=reactor)


def _measure(system: System, load: Load, number: int, seconds: float) -> Row:
    before = system.cpu_seconds()
    if load.what in _GRPC:
        figure = h2load(system.port, *_GRPC[load.what], load.clients, seconds)
    else:
        figure = wrk_script(system.port, load.script(system), load.clients, seconds)
    used = system.cpu_seconds() - before
    requests = figure.per_second * seconds
    return Row(system.name, load.name, number, figure, 1000 * used / requests if requests else 0.0)


def _line(row: Row) -> str:
    figure = row.figure
    failed = f"  {figure.failed_count} FAILED" if figure.failed_count else ""
    return (
        f"round {row.round + 1}  {row.system:12} {row.load:32} {figure.per_second:8.0f}/s  median {figure.median_ms:7.2f} ms  "
        f"p99 {figure.p99_ms:7.2f} ms ({figure.tail:.1f} x)  {1000 * row.cpu_seconds_per_1000:6.0f} ms of CPU per 1,000{failed}"
    )


def table(rows: list[Row], loads: list[str], systems: list[str]) -> Iterator[str]:
    """Return a Markdown table with the medians of each system, and the median and range of the ratios to the first system."""
    first, *others = systems
    heads = [f"{name}/s (p50, p99 ms; p99/p50; CPU ms per 1,000)" for name in systems] + [f"{first} / {name}" for name in others]
    yield f"| load | {' | '.join(heads)} |"
    yield "| --- " * (len(heads) + 1) + "|"
    for load in loads:
        cells = []
        for name in systems:
            mine = [row for row in rows if (row.load, row.system) == (load, name)]
            figures = [row.figure for row in mine]
            failed = sum(figure.failed_count for figure in figures)
            rate, median_ms, p99_ms, tail = (
                statistics.median(getattr(figure, field) for figure in figures)
                for field in ("per_second", "median_ms", "p99_ms", "tail")
            )
            cpu_ms = 1000 * statistics.median(row.cpu_seconds_per_1000 for row in mine)
            cell = f"{rate:,.0f} ({median_ms:.2f}, {p99_ms:.2f}; {tail:.1f}; {cpu_ms:.0f})"
            cells.append(cell + (f" {failed} FAILED" if failed else ""))
        for name in others:
            ratios = sorted(_ratios(rows, load, first, name))
            cells.append(f"{statistics.median(ratios):.2f} ({ratios[0]:.2f} to {ratios[-1]:.2f})")
        yield f"| {load} | {' | '.join(cells)} |"


def _shares(rows: list[Row], floor: Floor) -> Iterator[str]:
    """Return the share of the physical limit in the median write latency of one client."""
    load = Load("write", 1).name
    for system in dict.fromkeys(row.system for row in rows if row.load == load):
        median_ms = statistics.median(row.figure.median_ms for row in rows if (row.load, row.system) == (load, system))
        yield f"  {system}: {floor.share(median_ms):.0%} of the {median_ms:.2f} ms of one client's write"


def _ratios(rows: list[Row], load: str, first: str, second: str) -> Iterator[float]:
    of = {(row.system, row.round): row.figure.per_second for row in rows if row.load == load}
    for number in {row.round for row in rows}:
        yield of[first, number] / of[second, number] if of[second, number] else float("inf")
