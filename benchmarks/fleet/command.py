"""Run many programs on one cluster. Exit with 1 unless each gets each change and keeps what it holds."""

import argparse
import resource
import signal
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path

from benchmarks.fleet.crowd import Crowd
from benchmarks.fleet.messages import Job
from benchmarks.fleet.nodes import Nodes
from benchmarks.fleet.phases import Phases
from benchmarks.systems import ROOT, checkout_of


def fleet(words: list[str]) -> int:
    """Judge one system after the other, and return the exit status."""
    options, faults = _parse(words), list[str]()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    for name in options.systems.split(","):
        try:
            with ExitStack() as stack:
                faults += [f"{name}, {fault}" for fault in _run(stack, name, options)]
        except (OSError, EOFError, RuntimeError, subprocess.SubprocessError) as error:
            faults.append(f"{name}, no result: {error!r}")
    print("\n".join(f"WRONG: {fault}" for fault in faults) or "All is right.")
    return int(bool(faults))


def _run(stack: ExitStack, name: str, options: argparse.Namespace) -> list[str]:
    folder = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=options.directory))).resolve()
    checkout = ROOT if name in ("hraft", "etcd") else checkout_of(name, folder / "nodes")
    clients = checkout_of(options.clients_of, folder / "clients") if options.clients_of else checkout
    nodes = Nodes(stack, folder, checkout, options.tls, options.files)
    if name == "etcd":
        nodes.start_etcd()
    else:
        nodes.start_hraft(options.replicas)
    if options.cpu < 1:
        nodes.throttle(options.cpu)
    voters, replicas = [node.url for node in nodes.voters], [node.url for node in nodes.replicas]
    job = Job("aetcd" if name == "etcd" else options.client, voters, replicas, nodes.cacert, options.mirrors, options.contenders)
    job = replace(job, restarts=options.surge)
    phases = Phases(name, nodes, Crowd(stack, job, options.programs, clients), job, options.seconds)
    phases.start(options.rate or options.programs)
    if options.newcomers:
        theirs = replace(job, prefix="newcomers/", contenders_count=0)
        phases.wave(lambda stay: Crowd(stay, theirs, options.newcomers, clients), options.newcomers_rate or options.newcomers)
    for failure in options.failures.split(","):
        if failure != "none":
            phases.fail(failure, options.pause_seconds)
    return phases.faults


def _parse(words: list[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks fleet", description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter
    )
    add = parser.add_argument
    add("--systems", default="hraft,etcd", help="hraft, etcd, or commits")
    add("--programs", type=int, default=1000, help="how many programs run")
    add("--client", choices=("asyncio", "blocking"), default="asyncio", help="the client of hraft; etcd always has aetcd")
    add("--clients-of", metavar="COMMIT", help="use the clients of this commit, and not those of the nodes")
    add("--mirrors", type=int, default=1, help="how many mirrors each program has")
    add("--contenders", type=int, default=0, help="how many programs also compete for locks and in elections, in groups of ten")
    add("--rate", type=float, default=100, help="how many programs start in a second; with 0, all do")
    add("--tls", action="store_true", help="use TLS, and with hraft also a password")
    add("--cpu", type=float, default=1, help="the share of the time in which the nodes run")
    add("--surge", action="store_true", help="expect an overload: restart programs that fail to start, and wait longer")
    add("--failures", default="killed", help="a list of none, rolling (restart), killed (leader) and silent (leader)")
    add("--pause-seconds", type=float, default=0, help="how long a rolling restart waits after each node is ready")
    add("--files", type=int, help="how many files each node may open")
    add("--newcomers", type=int, default=0, help="how many more programs come and go before the failures")
    add("--newcomers-rate", type=float, default=500, help="like --rate")
    add("--replicas", type=int, default=0, help="how many learners serve the mirrors")
    add("--seconds", type=float, default=10, help="how long each phase measures the fleet at rest")
    add("--directory", help="where the data directories go: a real disk, not tmpfs")
    options = parser.parse_args(words)
    if set(options.failures.split(",")) - {"none", "rolling", "killed", "silent"}:
        parser.error("--failures takes none, rolling, killed and silent")
    if min(options.programs, options.mirrors, options.cpu, options.seconds) <= 0:
        parser.error("--programs, --mirrors, --cpu and --seconds must be above 0")
    if "etcd" in options.systems.split(",") and (options.contenders or options.replicas):
        parser.error("--contenders and --replicas need --systems without etcd")
    return options
