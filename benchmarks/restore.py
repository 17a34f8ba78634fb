"""`python -m benchmarks restore`: measure `hraft restore FILE --into ID` for stores of several sizes.

Each size gets a new cluster, which restores its own backup. So the command and the nodes hold the keys twice.

The table has the highest figure of all nodes. It includes the snapshot that each node takes after the restore. A stall is the CPU
time of one event loop iteration, so it depends little on what else the machine does.
"""

import argparse
import os
import subprocess
import sys
import time
from contextlib import closing
from functools import partial
from typing import Any

from benchmarks.processes import peak_resident_mib, reset_peak, resident_mib
from benchmarks.stalls.measured_node import read_turns
from tests.support.processes import PATIENT, Node, ProcessCluster, wait_until

#: Time limit in seconds for one step on a slow machine.
PATIENCE_SECONDS = 900.0
_KEYS_COUNTS = (10_000, 100_000, 1_000_000)
_TTL_SECONDS = 86_400
_BATCH_KEYS_COUNT = 100
#: The number of granted leases is limited, so several keys share one.
_GRANTED_LEASES_COUNT = 10_000
_HEADS = ("keys", "backup, MiB", "time, s", "command, MiB", "node before, MiB", "node's peak, MiB", "longest stall, ms")


def restore(cluster: ProcessCluster, arguments: argparse.Namespace) -> None:
    """Print a row of a table for each size."""
    print("|", " | ".join(_HEADS), "|")
    print("| --- " * len(_HEADS) + "|", flush=True)
    for keys_count in _KEYS_COUNTS if arguments.keys is None else (arguments.keys,):
        with closing(ProcessCluster(cluster.folder / str(keys_count))) as measured:
            measured.folder.mkdir()
            measured.twist = [sys.executable, "-m", "benchmarks.stalls.measured_node", str(measured.folder)]
            measured.start(arguments.nodes, *PATIENT)
            _fill(measured.leader(), keys_count, arguments)
            figures = _measure(measured)
        print(f"| {keys_count:,} |", " | ".join(f"{figure:.1f}" for figure in figures), "|", flush=True)


def _fill(leader: Node, keys_count: int, arguments: argparse.Namespace) -> None:
    lease_ids = []
    if arguments.leases == "granted":
        grant = {"ttl": _TTL_SECONDS}
        lease_ids = [_post(leader, "/v1/leases", grant)["id"] for _ in range(min(keys_count, _GRANTED_LEASES_COUNT))]
    for start in range(0, keys_count, _BATCH_KEYS_COUNT):
        puts = []
        for number in range(start, min(start + _BATCH_KEYS_COUNT, keys_count)):
            put: dict[str, Any] = {"key": f"big-{number:09d}", "value": f"{number:x}".rjust(arguments.value_bytes, "v")}
            if arguments.leases == "ttl":
                put["ttl"] = _TTL_SECONDS
            elif lease_ids:
                put["lease"] = lease_ids[number % len(lease_ids)]
            puts.append({"put": put})
        _post(leader, "/v1/txn", {"then": puts})


def _post(node: Node, path: str, body: object) -> Any:
    reply = node.ask("POST", path, body, PATIENCE_SECONDS)
    assert reply.status in (200, 201), reply
    return reply.json()


def _measure(cluster: ProcessCluster) -> tuple[float, ...]:
    """Make a backup, restore it, and return the figures of a row."""
    backup, leader = cluster.folder / "backup.jsonl", cluster.leader()
    _run(leader, "backup", str(backup))
    cluster_id = leader.status()["cluster_id"]
    for node in cluster.nodes:
        wait_until(partial(_is_idle, node), f"{node.name} has written its snapshot", PATIENCE_SECONDS)
    pids = [node.process.pid for node in cluster.nodes if node.process is not None]
    before_mib = max(map(resident_mib, pids))
    for pid in pids:
        reset_peak(pid)

    began_at = time.monotonic()
    command_mib = _run(leader, "restore", str(backup), "--into", cluster_id)
    seconds = time.monotonic() - began_at
    for node in cluster.nodes:
        wait_until(partial(_has_saved_restore, node), f"{node.name} has taken a snapshot after the restore", PATIENCE_SECONDS)

    stalls_seconds = [turn.cpu_seconds for pid in pids for turn in read_turns(cluster.folder, pid) if turn.ended_at > began_at]
    peak_mib = max(map(peak_resident_mib, pids))
    return backup.stat().st_size / 2**20, seconds, command_mib, before_mib, peak_mib, 1000 * max(stalls_seconds, default=0.0)


def _is_idle(node: Node) -> bool:
    return not any(node.directory.glob("snapshots/*ing"))


def _has_saved_restore(node: Node) -> bool:
    _, _, log_after_restore = node.log().partition("the keys were replaced")
    return "took a snapshot" in log_after_restore and _is_idle(node)


def _run(node: Node, *words: str) -> float:
    """Run the `hraft` command, and return its peak memory in MiB."""
    cluster = node.cluster
    command = [sys.executable, "-m", "hraft", "--endpoints", node.http_address, *words]
    log_path = cluster.folder / "command.log"
    with (
        log_path.open("wb") as log,
        subprocess.Popen(command, cwd=cluster.folder, env=cluster.environment, stdout=log, stderr=log) as process,
    ):
        _, status, usage = os.wait4(process.pid, 0)
    assert status == 0, log_path.read_text()
    return usage.ru_maxrss / 1024
