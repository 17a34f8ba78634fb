"""`python -m benchmarks --help`: a command for each measurement in docs/performance.md, and the endurance run."""

from __future__ import annotations

import argparse
import http.client
import os
import signal
import statistics
import sys
import tempfile
import time
from pathlib import Path

from benchmarks.appends import appends
from benchmarks.compare import compare
from benchmarks.fairness import fairness
from benchmarks.fleet.command import fleet
from benchmarks.floor import measure_floor
from benchmarks.load import Figure, sequential_posts, wrk
from benchmarks.million import million
from benchmarks.more_nodes import more_nodes
from benchmarks.processes import cpu_seconds, disk_mib, resident_mib
from benchmarks.settings import settings
from benchmarks.watchers import watching
from hraft import BlockingClient
from hraft.kv.commands import Set, encode_command
from hraft.raft.codec import new_entry
from hraft.raft.node import bootstrap_save
from hraft.raft.types import Entry, EntryKind, Save
from hraft.storage.directory import DataDirectory, Identity
from hraft.storage.files import LocalFileSystem
from hraft.storage.storage import Storage
from tests.support.processes import Node, ProcessCluster, wait_until

_WRITE = '{"key-1":"a value of thirty-two bytes, yes."}'


def writes(cluster: ProcessCluster, arguments: argparse.Namespace) -> None:
    """Measure the latency of one client, and the throughput of many, with reads in parallel."""
    leader = cluster.start(arguments.nodes)[0]
    sequential_posts(leader, 300)
    floor, alone = measure_floor(arguments.directory), sequential_posts(leader, arguments.count)
    _print("POST /key, 1 client, one after the other", alone)
    print(f"physical limit: {floor}; {floor.share(alone.median_ms):.0%} of the median of one client")
    for clients in (1, 16, 64, 256):
        before = _cpu_seconds_of_all(cluster)
        figure = wrk(leader, clients, arguments.seconds)
        cpu_ms = 1e6 * (_cpu_seconds_of_all(cluster) - before) / (figure.per_second * arguments.seconds)
        _print(f"POST /key, {clients} clients, {cpu_ms:.0f} ms of CPU of all nodes per 1,000 writes", figure)
    print(f"POST /key: {fairness(leader.http_port, 'POST /key', _WRITE, 256, arguments.seconds)}", flush=True)
    bulk = sequential_posts(leader, 200, keys=1000)
    _print(f"POST /key of 1,000 keys, 1 client, {1000 * bulk.per_second:,.0f} keys/s", bulk)
    _print("GET /key/key-1, 64 clients", wrk(leader, 64, arguments.seconds, "/key/key-1", is_post=False))
    path = "/key/key-1?level=linearizable"
    _print("GET /key/key-1?level=linearizable, 64 clients", wrk(leader, 64, arguments.seconds, path, is_post=False))
    for node in cluster.nodes:
        assert node.process is not None
        print(f"{node.name}: {resident_mib(node.process.pid):.0f} MiB resident")


def failover(cluster: ProcessCluster, arguments: argparse.Namespace) -> None:
    """Kill the leader repeatedly, and continue to write to one of the other nodes, as a `curl` in a loop does.

    Print the time to the next acknowledged write and all errors, and check that no acknowledged write is lost.
    """
    cluster.start(arguments.nodes)
    gaps: list[float] = []
    errors: list[str] = []
    acknowledged: dict[str, str] = {}
    for number in range(arguments.kills):
        leader, followers = cluster.leader_and_followers()
        survivor = followers[number % len(followers)]
        for count in range(20):
            assert survivor.set(f"kill-{number}-{count}", str(count)).status == 200
            acknowledged[f"kill-{number}-{count}"] = str(count)
        leader.send_signal(signal.SIGKILL)
        began = time.monotonic()
        while (error := _error_of(survivor, f"after-{number}")) is not None:
            errors.append(error)
            time.sleep(0.005)
        gaps.append(time.monotonic() - began)
        acknowledged[f"after-{number}"] = "yes"
        leader.wait_for_exit()
        leader.start().wait_until_started()
        print(f"kill {number + 1}: {gaps[-1]:.3f} s, {len(errors)} errors until now", flush=True)
    for key, value in acknowledged.items():
        for node in cluster.nodes:
            node.wait_for_value(key, value)
    print(f"{len(gaps)} kills: median {statistics.median(gaps):.3f} s, maximum {max(gaps):.3f} s, minimum {min(gaps):.3f} s")
    print(f"{len(errors)} errors", *errors, sep="\n  ")
    print(f"{len(acknowledged)} acknowledged writes, all on all {len(cluster.nodes)} nodes")


def silent_leader(cluster: ProcessCluster, arguments: argparse.Namespace) -> None:
    """Pause the leader repeatedly, which is like a machine that goes silent, and print how long a put of a Python client takes.

    Every second client is new, and does not know yet how quickly the nodes respond.
    """
    cluster.start(arguments.nodes)
    gaps: dict[str, list[float]] = {"a client in use": [], "a new client": []}
    for number in range(arguments.kills):
        kind, leader = list(gaps)[number % 2], cluster.leader()
        is_new = kind == "a new client"
        with BlockingClient([node.http_address for node in cluster.nodes]) as client:
            for _ in range(0 if is_new else 20):
                client.put("key", "before")
            leader.send_signal(signal.SIGSTOP)
            began = time.monotonic()
            client.put("key", "after")
            gaps[kind].append(time.monotonic() - began)
            leader.send_signal(signal.SIGCONT)
    for kind, seconds in gaps.items():
        print(f"{kind}: median {statistics.median(seconds):.2f} s, maximum {max(seconds):.2f} s")


def watches(cluster: ProcessCluster, arguments: argparse.Namespace) -> None:
    """Measure how watches on one node slow down its writes. The kinds alternate, since other load changes all results."""
    leader = cluster.start(arguments.nodes)[0]
    assert leader.process is not None
    sequential_posts(leader, 300)
    for turn in range(1, 4):
        for kind in ("none", "idle", "busy"):
            with watching(leader, arguments.watchers, kind):
                began_seconds = cpu_seconds(leader.process.pid)
                figure = wrk(leader, 64, arguments.seconds)
                cpu_us = 1e6 * (cpu_seconds(leader.process.pid) - began_seconds) / (figure.per_second * arguments.seconds)
                _print(f"turn {turn}: POST /key, 64 clients, watchers: {kind}, {cpu_us:.0f} us of CPU each", figure)
        print(f"{resident_mib(leader.process.pid):.0f} MiB resident", flush=True)


def _cpu_seconds_of_all(cluster: ProcessCluster) -> float:
    return sum(cpu_seconds(node.process.pid) for node in cluster.nodes if node.process is not None)


def _error_of(node: Node, key: str) -> str | None:
    """Set a key, and return the error response, if there is one."""
    try:
        reply = node.ask("POST", "/key", {key: "yes"})
    except (OSError, http.client.HTTPException) as error:
        return repr(error)
    return None if reply.status == 200 else reply.body.decode()


def stability(cluster: ProcessCluster, arguments: argparse.Namespace) -> None:
    """Run at full load for a while, and count unnecessary elections."""
    leader = cluster.start(arguments.nodes)[0]
    before = leader.status()["term"]
    minutes = arguments.minutes or 2.0
    _print(f"POST /key, 64 clients, {minutes:g} minutes", wrk(leader, 64, 60 * minutes))
    after = cluster.leader().status()["term"]
    print(f"term before {before}, after {after}: {after - before} spurious elections")


def endurance(cluster: ProcessCluster, arguments: argparse.Namespace) -> None:
    """Keep clients connected and busy while nodes fail, and check that nothing is lost, hangs or wears out."""
    # gRPC would log each start of a node as a fork, and each lost connection.
    os.environ.update(GRPC_ENABLE_FORK_SUPPORT="0", GRPC_VERBOSITY="NONE")
    from benchmarks.endurance import rounds  # The other commands do not need a client of etcd.

    rounds.endurance(cluster, arguments)


def restart(cluster: ProcessCluster, arguments: argparse.Namespace) -> None:
    """Measure the startup time and memory of a node with many log entries and no snapshot."""
    node = cluster.node("--snapshot-entries", str(10 * arguments.entries))
    began = time.monotonic()
    _fill(node, arguments.entries)
    print(f"{arguments.entries} entries written in {time.monotonic() - began:.0f} s, {disk_mib(node.directory):.0f} MiB on disk")
    for number in range(3):
        began = time.monotonic()
        node.start().wait_until_started()
        wait_until(lambda: node.get("key-99999"), "the last key is there")
        print(f"restart {number + 1}: {time.monotonic() - began:.2f} s until the last key is there", flush=True)
        assert node.process is not None
        print(f"{resident_mib(node.process.pid):.0f} MiB resident after it")
        node.kill()


def _fill(node: Node, entries_count: int) -> None:
    """Create the files of a single node after this number of writes. Keys repeat, so the state stays small."""
    directory = DataDirectory(str(node.directory))
    directory.open(node.node_id)
    directory.remember(Identity("benchmark", node.node_id))
    storage = Storage(LocalFileSystem(), directory.path, "benchmark")
    storage.recover()
    first = bootstrap_save(node.node_id, node.raft_address)
    storage.save(first)
    for start in range(2, entries_count + 2, 1000):
        entries = tuple(_entry(index) for index in range(start, start + 1000))
        storage.save(Save(number=start, hard_state=first.hard_state, entries=entries))
    storage.close()
    directory.close()


def _entry(index: int) -> Entry:
    command = Set(b"key-%d" % (index % 100_000), b"a value of thirty-two bytes, yes.")
    return new_entry(index, 1, EntryKind.COMMAND, encode_command(command))


def _print(what: str, figure: Figure) -> None:
    failed = f", {figure.failed_count} FAILED" if figure.failed_count else ""
    times = f"median {figure.median_ms:.2f} ms, p99 {figure.p99_ms:.2f} ms ({figure.tail:.1f} x)"
    print(f"{what}: {figure.per_second:.0f}/s, {times}{failed}", flush=True)


_COMMANDS = {
    each.__name__: each
    for each in (
        *(writes, failover, silent_leader, stability, endurance, restart),
        *(watches, million, appends, more_nodes, settings),
    )
}


def main() -> None:
    if sys.argv[1:2] == ["fleet"]:
        sys.exit(fleet(sys.argv[2:]))
    parser = argparse.ArgumentParser(prog="python -m benchmarks", description=__doc__)
    parser.add_argument("what", choices=["compare", "stalls", "fleet", *_COMMANDS], help="fleet has its own options and --help")
    parser.add_argument("--nodes", type=int, default=3, help="how many nodes the cluster has")
    parser.add_argument("--seconds", type=float, help="how long each load lasts (default: 10; compare: 2)")
    parser.add_argument("--count", type=int, default=3000, help="how many writes one after the other")
    parser.add_argument("--kills", type=int, default=20, help="how often the leader is killed or paused")
    parser.add_argument("--watchers", type=int, default=1000, help="how many watch")
    parser.add_argument("--minutes", type=float, help="stability (default: 2), endurance (one round): how long it runs")
    parser.add_argument("--memory-mib", type=int, help="endurance: limit the address space of each node, like `ulimit -v`")
    parser.add_argument("--commit", help="endurance: run the nodes of this commit")
    parser.add_argument("--hang-seconds", type=float, default=120.0, help="endurance: how long a call may take with all nodes up")
    parser.add_argument("--entries", type=int, default=1_000_000, help="how many entries the log gets")
    parser.add_argument("--keys", type=int, default=1_000_000, help="million: how many keys")
    parser.add_argument("--rows", default="", help="stalls: only the rows whose names contain one of these words")
    parser.add_argument("--value-bytes", type=int, default=32, help="million: how long each value is")
    parser.add_argument("--reactor", default="default", help="as the option of `twist`")
    parser.add_argument("--systems", default="hraft,etcd", help="compare, stalls: hraft, hraft-v3 (etcd's API), etcd, or commits")
    parser.add_argument(
        "--loads", default="write,read,stale read,linearizable read", help="compare: for wrk; also grpc put and grpc range"
    )
    parser.add_argument("--calls", default="put,get,increment,lock,watch,list", help="compare: for the Python clients")
    parser.add_argument("--clients", default="1,16,64,256", help="compare: how many connections wrk has")
    parser.add_argument(
        "--rounds", type=int, default=5, help="compare, million, more_nodes, settings: how often each has its turn"
    )
    parser.add_argument("--fairness", action="store_true", help="compare: and how the slowest of 256 clients fares in each round")
    parser.add_argument("--json", help="compare: write all figures to this file")
    parser.add_argument("--plot", help="compare: draw the ratios of the Python clients into this PNG")
    parser.add_argument("--directory", help="where the data directories go: a real disk, not tmpfs")
    arguments = parser.parse_args()
    if arguments.what == "fleet":
        parser.error("fleet must come before its options")
    arguments.seconds = arguments.seconds or (2.0 if arguments.what == "compare" else 10.0)
    if arguments.what == "stalls":
        os.environ.update(GRPC_ENABLE_FORK_SUPPORT="0", GRPC_VERBOSITY="NONE")
        from benchmarks.stalls.command import stalls  # The other commands do not need gRPC.

        stalls(arguments)
        return
    if arguments.what == "compare":
        compare(arguments)
        return
    with tempfile.TemporaryDirectory(dir=arguments.directory) as folder:
        cluster = ProcessCluster(Path(folder), arguments.reactor)
        try:
            _COMMANDS[arguments.what](cluster, arguments)
        finally:
            cluster.close()


if __name__ == "__main__":
    main()
