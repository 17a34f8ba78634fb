"""`python -m benchmarks responsiveness`: small writes of 64 clients while the cluster also does something large.

    start three nodes, fill them with keys --> small writes alone: the baseline
    one phase after the other: bulk writes, full pages, the end of a large lease, a restarted follower, a snapshot for a new node

Prints for each phase the latency of the small writes and its ratio to the baseline, the longest reactor turn of each node, and
leader changes.
The small writes have a fixed rate well below what the cluster can do, since the nodes and all clients share the processors.
"""

from __future__ import annotations

import argparse
import http.client
import json
import os
import sys
import time
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from threading import Event, Thread

from benchmarks.measured_node import Turn, read_turns
from benchmarks.small_writes import SmallWriter, SmallWrites
from tests.support.processes import PATIENCE_SECONDS, Node, ProcessCluster, wait_until

_CLIENTS_COUNT = 64
_LEASE_KEYS_COUNT = 20_000
#: Of each list of a transaction.
_OPERATIONS_COUNT = 128
_PAGE_KEYS_COUNT = 10_000
_VALUE = "v" * 200
#: Enough log for a snapshot, which a new node then needs.
_OPTIONS = ("--snapshot-entries", "20000")


@dataclass
class Disturbance:
    """Something large that happens beside the small writes, and what its own requests were answered."""

    cluster: ProcessCluster
    leader: Node
    enough: Event = field(default_factory=Event)
    answers: Counter[str] = field(default_factory=Counter)

    def ask(self, method: str, path: str, body: bytes | None = None) -> bytes:
        """Send one request to the leader of the phase, and count its answer."""
        try:
            reply = self.leader.ask(method, path, body, 60.0)
        except (OSError, http.client.HTTPException) as error:
            self.answers[type(error).__name__] += 1
            return b""
        self.answers[str(reply.status)] += 1
        if reply.status >= 400:
            time.sleep(0.1)  # A client that retries waits a moment.
        return reply.body

    def repeat(self, method: str, path: str, body: bytes | None = None, clients_count: int = 1) -> None:
        """Have so many clients send this request until the phase ends, each one after the other."""

        def client() -> None:
            while not self.enough.is_set():
                self.ask(method, path, body)

        threads = [Thread(target=client) for _ in range(clients_count)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()


@dataclass(frozen=True)
class Phase:
    """What one phase measured."""

    name: str
    writes: SmallWrites
    leader_changes_count: int
    longest_turns: dict[str, Turn]
    answers: dict[str, int]

    def shown(self, baseline: Phase) -> str:
        """Return the lines to print."""
        median_ms, p99_ms = self.writes.percentile_ms(0.5), self.writes.percentile_ms(0.99)
        ratio = p99_ms / (baseline.writes.percentile_ms(0.99) or 1.0)
        turns = ", ".join(
            f"{name} {1000 * turn.cpu_seconds:.0f} ({1000 * turn.wall_seconds:.0f})" for name, turn in self.longest_turns.items()
        )
        large = ", ".join(f"{answer}: {count}" for answer, count in sorted(self.answers.items()))
        return (
            f"{self.name}: {len(self.writes.latencies_ms)} small writes, {self.writes.failed_count} failed, "
            f"p50 {median_ms:.1f} ms, p99 {p99_ms:.1f} ms ({ratio:.1f} times the baseline), "
            f"leader changes: {self.leader_changes_count}\n"
            f"    longest reactor turn in ms of CPU time (wall time): {turns}\n    large requests: {large or 'none'}"
        )


def responsiveness(cluster: ProcessCluster, arguments: argparse.Namespace) -> None:
    """Run all phases, or those whose names contain `--phase`."""
    turns = cluster.folder / "turns"
    turns.mkdir()
    cluster.twist = [sys.executable, "-m", "benchmarks.measured_node", str(turns)]
    cluster.start(arguments.nodes, *_OPTIONS)
    _fill(cluster, arguments.keys)
    baseline = _measure("baseline", _nothing, cluster, turns, arguments)
    print(baseline.shown(baseline), flush=True)
    print(f"load of this machine: {os.getloadavg()[0]:.1f}", flush=True)
    phases = [baseline]
    for name, disturb in _PHASES.items():
        if arguments.phase in name:
            phases.append(_measure(name, disturb, cluster, turns, arguments))
            print(phases[-1].shown(baseline), flush=True)
    longest = max((turn.cpu_seconds for phase in phases for turn in phase.longest_turns.values()), default=0.0)
    worst = max(phase.writes.percentile_ms(0.99) for phase in phases) / (baseline.writes.percentile_ms(0.99) or 1.0)
    changes_count = sum(phase.leader_changes_count for phase in phases)
    print(f"longest reactor turn: {1000 * longest:.0f} ms of CPU time (target: 50)")
    print(f"leader changes: {changes_count} (target: 0)")
    print(f"p99 of the small writes: at most {worst:.1f} times the baseline (target: 5)")


def _measure(
    name: str, disturb: Callable[[Disturbance], None], cluster: ProcessCluster, turns: Path, arguments: argparse.Namespace
) -> Phase:
    """Run one phase. It begins in a cluster that is at rest."""
    leader = cluster.leader()
    disturbance = Disturbance(cluster, leader)
    if disturb is _lease_expires:
        _attach_keys(disturbance)
    term, began = leader.status()["term"], time.monotonic()
    writer = SmallWriter(leader.http_port, _CLIENTS_COUNT, arguments.rate, arguments.seconds)
    disturbing = Thread(target=disturb, args=(disturbance,))
    disturbing.start()
    writes = writer.result()
    disturbance.enough.set()
    disturbing.join()
    longest_turns = {}
    for node in cluster.running():
        assert node.process is not None
        recorded = [turn for turn in read_turns(turns, node.process.pid) if turn.ended_at >= began]
        longest_turns[node.name + ("*" if node is leader else "")] = max(
            recorded, key=lambda turn: turn.cpu_seconds, default=Turn(0.0, 0.0, 0.0)
        )
    changes_count = cluster.leader().status()["term"] - term
    return Phase(name, writes, changes_count, longest_turns, dict(disturbance.answers))


def _fill(cluster: ProcessCluster, keys_count: int) -> None:
    """Write keys, and wait until the first snapshot of them is complete."""
    began, leader = time.monotonic(), cluster.leader()
    for start in range(0, keys_count, 100):
        pairs = {f"filled-{number:09d}": _VALUE for number in range(start, min(start + 100, keys_count))}
        while leader.ask("POST", "/key", pairs, 60.0).status != 200:
            leader = cluster.leader()
    print(f"{keys_count} keys written in {time.monotonic() - began:.1f} s", flush=True)
    wait_until(lambda: not _is_taking_snapshot(cluster), "no node takes a snapshot", 10 * PATIENCE_SECONDS)


def _is_taking_snapshot(cluster: ProcessCluster) -> bool:
    return any(any(node.directory.glob("snapshots/*ing")) for node in cluster.nodes)


# --- what happens beside the small writes ---------------------------------------------------------


def _nothing(_: Disturbance) -> None:
    pass


def _bulk(keys_count: int, clients_count: int, disturbance: Disturbance) -> None:
    # Short keys, so that very many fit into the 1 MiB that a body may have.
    body = json.dumps(dict.fromkeys(map(str, range(keys_count)), ""), separators=(",", ":")).encode()
    disturbance.repeat("POST", "/key", body, clients_count)


def _nul_bytes(disturbance: Disturbance) -> None:
    """Write a value of 1 MiB whose every byte is escaped in JSON."""
    disturbance.repeat("PUT", "/v1/kv/nul-bytes", bytes(1024 * 1024))


def _pages(disturbance: Disturbance) -> None:
    disturbance.repeat("GET", f"/v1/kv?prefix=filled-&limit={_PAGE_KEYS_COUNT}", clients_count=3)


def _whole_range(disturbance: Disturbance) -> None:
    """Read all keys at once, as clients of etcd do."""
    disturbance.repeat("POST", "/v3/kv/range", b'{"key":"AA==","range_end":"AA=="}', clients_count=3)


def _attach_keys(disturbance: Disturbance) -> None:
    """Grant a lease that ends soon after, and attach as many keys as one may have."""
    lease = json.loads(disturbance.leader.ask("POST", "/v1/leases", {"ttl": 3}).body)["id"]
    for start in range(0, _LEASE_KEYS_COUNT, _OPERATIONS_COUNT):
        numbers = range(start, min(start + _OPERATIONS_COUNT, _LEASE_KEYS_COUNT))
        puts = [{"put": {"key": f"leased-{number}", "value": "v", "lease": lease}} for number in numbers]
        reply = disturbance.leader.ask("POST", "/v1/txn", {"then": puts})
        assert reply.status == 200, reply
        disturbance.leader.ask("POST", f"/v1/leases/{lease}/keepalive")


def _lease_expires(disturbance: Disturbance) -> None:
    """Wait until all keys of the lease are gone."""

    def is_over() -> bool:
        time.sleep(0.2)
        return bool(json.loads(disturbance.leader.ask("GET", "/v1/kv?prefix=leased-&limit=1").body)["count"] == 0)

    wait_until(is_over, "the keys of the lease are gone")
    disturbance.answers["expired"] += 1


def _follower_restarts(disturbance: Disturbance) -> None:
    follower = next(node for node in disturbance.cluster.running() if node is not disturbance.leader)
    follower.kill()
    follower.start().wait_until_started()
    wait_until(lambda: follower.ask("GET", "/readyz").status == 200, "the follower is ready", 10 * PATIENCE_SECONDS)
    disturbance.answers["restarts"] += 1


def _snapshot_is_sent(disturbance: Disturbance) -> None:
    """Let an empty node join."""
    joiner = disturbance.cluster.node(*_OPTIONS, join=[disturbance.leader]).start()
    wait_until(joiner.is_started, "the new node has started", 10 * PATIENCE_SECONDS)
    assert "received a snapshot" in joiner.log(), "the new node was not sent a snapshot; write more --keys"
    disturbance.answers["snapshots"] += 1


_PHASES: dict[str, Callable[[Disturbance], None]] = {
    "bulk writes of 1,000 keys, 1 client": partial(_bulk, 1000, 1),
    "bulk writes of 1,000 keys, 64 clients": partial(_bulk, 1000, 64),
    "bulk writes of 90,000 keys, 1 client": partial(_bulk, 90_000, 1),
    "values of 1 MiB NUL bytes, 1 client": _nul_bytes,
    "pages of 10,000 keys, 3 clients": _pages,
    "all keys for clients of etcd, 3 clients": _whole_range,
    "a lease with 20,000 keys expires": _lease_expires,
    "a follower restarts": _follower_restarts,
    "a snapshot is sent to a new node": _snapshot_is_sent,
}
