"""The part of `compare` with Python programs: the clients of hraft on hraft, beside those of etcd and Consul on their systems."""

import base64
import json
import os
import statistics
import subprocess
import sys
from collections.abc import Iterator, Sequence
from dataclasses import asdict, dataclass
from itertools import batched

from benchmarks import client_calls, logins
from benchmarks.client_calls import LISTED_COUNT, LISTED_PREFIX, VALUE, Job, Rate
from benchmarks.systems import ROOT, Consul, Etcd, Hraft, HraftV3, System

#: How many tasks make each call at a time. For a watch, it is the number of watches that each write must reach.
#: With "lock", all tasks compete for one lock. With "locks", each task has its own lock.
COUNTS = {
    "put": (1, 64),
    "get": (1, 64),
    "increment": (1, 64),
    "lock": (1, 10, 64),
    "locks": (64,),
    "watch": (1, 64),
    "list": (1,),
}
_OWN_CLIENTS = ("AsyncioClient", "BlockingClient", "TwistedClient")
_CONSUL_CLIENTS = {"put": ("py-consul",), "get": ("py-consul",), "lock": ("py-consul", "py-consul-one-session")}
BEST = "etcd's best client"


@dataclass(frozen=True)
class ClientRow:
    """One client under one load in one round."""

    load: str
    client: str
    is_etcd: bool
    round: int
    rate: Rate


def _clients(system: System, call: str, count: int) -> Sequence[str]:
    if isinstance(system, Consul):
        return _CONSUL_CLIENTS.get(call, ()) if count == 1 else ()
    if isinstance(system, Etcd):
        # etcd-client-py has no option for TLS.
        return ("aetcd", "etcd-client-py") if call in ("put", "get", "lock") and not system.cacert else ("aetcd",)
    if isinstance(system, HraftV3):
        return ("aetcd",)
    return _OWN_CLIENTS if system.name == "hraft" else _OWN_CLIENTS[:1]


def measure_round(systems: Sequence[System], calls: Sequence[str], number: int, seconds: float) -> Iterator[ClientRow]:
    """Measure each client of each system under each load once. Other commits only run their AsyncioClient."""
    # Consul has only the rows with one call at a time.
    rows_count = 1 if {system.name for system in systems} == {"hraft", "consul"} else None
    for call in calls:
        for system in systems if call == "list" and not number else ():
            if not isinstance(system, Consul):
                fill(system, LISTED_COUNT)
        for count in COUNTS[call][:rows_count]:
            for system in systems if number % 2 == 0 else reversed(systems):
                for client in _clients(system, call, count):
                    pids = [process.pid for process in system.processes]
                    job = Job(client, call, count, f"{client}-{call}-{count}-{number}", system.port, pids, seconds)
                    name = client if system.name in ("hraft", "etcd", "consul") else f"{client} on {system.name}"
                    if (rate := _run(system, job)) is not None:
                        yield ClientRow(f"{call}, {count}", name, isinstance(system, Etcd), number, rate)


def environment_for(system: System) -> dict[str, str]:
    """Return the environment variables of a client process."""
    checkout = system.checkout if isinstance(system, Hraft) else ROOT
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join(map(str, (checkout, ROOT)))}
    if system.cacert:
        environment.update(HRAFT_CACERT=system.cacert, HRAFT_USER=logins.USER, HRAFT_PASSWORD=logins.PASSWORD)
    else:
        environment.pop("HRAFT_CACERT", None)
    return environment


def _run(system: System, job: Job) -> Rate | None:
    """Run a job. Return None if it hangs, as the locks of etcd-client-py sometimes do on etcd."""
    environment = environment_for(system)
    command = [sys.executable, client_calls.__file__, json.dumps(asdict(job))]
    may_hang = job.client == "etcd-client-py"
    seconds = 2 * job.seconds + (5 if may_hang else 120)
    try:
        ended = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=seconds, check=False)
    except subprocess.TimeoutExpired:
        if not may_hang:
            raise
        print(f"{job.name} hangs, and is left out", flush=True)
        return None
    if ended.returncode:
        raise SystemExit(f"{job.name} on {system.name} has failed: {ended.stderr[-2000:]}")
    return Rate(**json.loads(ended.stdout))


def fill(system: System, keys_count: int, prefix: bytes = LISTED_PREFIX) -> int:
    """Write numbered keys with a request that both systems have, and return the revision of the first write.

    This is not measured, so it bypasses the delay.
    """
    system.log_in()
    connection = system.connect(system.listening_ports[system.port], 60)
    value = base64.b64encode(VALUE).decode()
    revisions = []
    for numbers in batched(range(keys_count), 100, strict=False):
        keys = (base64.b64encode(prefix + b"%06d" % number).decode() for number in numbers)
        connection.request(
            "POST",
            "/v3/kv/txn",
            json.dumps({"success": [{"request_put": {"key": key, "value": value}} for key in keys]}),
            system.headers,
        )
        response = connection.getresponse()
        body = response.read()
        if response.status != 200:
            raise SystemExit(f"{system.name} has refused the keys of the list with {response.status}")
        revisions.append(int(json.loads(body)["header"]["revision"]))
    connection.close()
    return revisions[0]


def ratios(rows: Sequence[ClientRow]) -> dict[str, dict[str, float]]:
    """Return by load and client of hraft the median of its rate divided by that of etcd's best client in the same round."""
    found: dict[str, dict[str, float]] = {}
    for load, client in dict.fromkeys((row.load, row.client) for row in rows if not row.is_etcd):
        if best := _best(rows, load):
            rates = {(row.client, row.round): row.rate.per_second for row in rows if row.load == load}
            each = [rates[client, number] / rate for (name, number), rate in rates.items() if name == best]
            found.setdefault(load, {})[client] = statistics.median(each)
    return found


def beside_consul(rows: Sequence[ClientRow]) -> Iterator[str]:
    """Describe the rate of `BlockingClient` divided by that of py-consul in the same round. Both are blocking clients."""
    for load, client in dict.fromkeys((row.load, row.client) for row in rows if row.client.startswith("py-consul")):
        pairs = zip(_of(rows, load, "BlockingClient"), _of(rows, load, client), strict=False)
        if each := [own.per_second / other.per_second for own, other in pairs]:
            yield f"{load}: BlockingClient / {client} = {statistics.median(each):.2f} ({min(each):.2f} to {max(each):.2f})"


def _of(rows: Sequence[ClientRow], load: str, client: str) -> list[Rate]:
    return [row.rate for row in rows if (row.load, row.client) == (load, client)]


def _median(rates: Sequence[Rate], field: str) -> float:
    return float(statistics.median(getattr(rate, field) for rate in rates))


def _best(rows: Sequence[ClientRow], load: str) -> str | None:
    clients = sorted({row.client for row in rows if row.is_etcd and row.load == load})
    return max(clients, key=lambda client: _median(_of(rows, load, client), "per_second"), default=None)


def table(rows: Sequence[ClientRow]) -> Iterator[str]:
    """Return a Markdown table with the medians of each client."""
    yield f"| call, at a time | client | calls/s | / {BEST} | CPU µs of the client | of the nodes |"
    yield "| --- " * 6 + "|"
    found = ratios(rows)
    for load, client in dict.fromkeys((row.load, row.client) for row in rows):
        rate, own, nodes = (_median(_of(rows, load, client), field) for field in Rate.__annotations__)
        ratio = f"{found[load][client]:.2f}" if client in found.get(load, ()) else ""
        yield f"| {load} | {client} | {rate:,.1f} | {ratio} | {own:,.0f} | {nodes:,.0f} |"
