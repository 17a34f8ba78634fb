"""Search for a planted bug with the unit tests of its package, and with simulated worlds.

Each runs in a separate process that imports the planted copy.
"""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

from tests.release.planted.planted_bug import ROOT

TESTS_TIMEOUT_SECONDS = 600
#: CPU time after which a world counts as endless.
WORLD_CPU_SECONDS = 60
_MEMORY_BYTES = 4 << 30

#: Test directories by package. Errors in storage may also be found by the node tests with real storage.
TESTS = {
    "raft": ("raft", "slow/simulation/test_scenarios_reads.py"),
    "storage": (
        "storage",
        "slow/faults/test_storage_crashes.py",
        "node",
        "slow/simulation/test_snapshot_transfer.py",
        "slow/faults/test_missing_files.py",
    ),
    "node": (
        "node",
        "slow/simulation/test_corruption_check.py",
        "slow/simulation/test_membership_removal.py",
        "slow/simulation/test_narrow_links.py",
        "slow/simulation/test_snapshot_transfer.py",
        "slow/simulation/test_scenarios_reads.py",
        "slow/faults/test_missing_files.py",
    ),
    "peers": ("peers",),
    "kv": ("kv", "slow/test_store_model.py", "slow/test_snapshot_replicas.py", "slow/upgrades/test_store_releases.py"),
    "etcd": ("etcd", "slow/edges/test_grpc_lasting.py"),
    "net": ("net", "peers"),
    "auth": ("auth", "slow/test_logins.py"),
    "web": (
        "etcd/test_users_without_leader.py",
        "web/store/test_watch_hub.py",
        "web/test_permissions.py",
        "web/test_guard.py",
        "web/test_guard_hosts.py",
        "web/test_dashboard.py",
    ),
    "http": ("web/test_guard.py", "web/test_guard_hosts.py", "http", "slow/edges/test_http1.py"),
    "client": (
        "client/routing/test_outcomes.py",
        "client/routing/test_caller_silent_nodes.py",
        "client/recipes/test_once.py",
        "slow/edges/test_lock_queue.py",
        "client/routing/test_endpoints.py",
        "client/routing/test_caller_members.py",
        "client/routing/test_caller_strangers.py",
        "client/routing/test_sessions.py",
        "client/recipes/test_locks.py",
        "client/recipes/test_locks_foreign_keys.py",
        "client/test_credentials.py",
        "cli/security/test_users.py",
    ),
    "server": (
        "server/test_security.py",
        "slow/simulation/test_lease_expiry.py",
        "server/test_bootstrap.py",
        "server/test_server_service.py",
        "server/test_worker.py",
    ),
    "cli": ("cli/backup/test_recovery.py",),
}
#: Tests that name a rule come before those that find many errors without details.
_LAST = ("test_transcripts.py", "test_node_fuzz.py")

_WORLDS = f"""
import json, resource, signal, sys, time
from hraft.simulation.__main__ import run_quietly
from hraft.simulation.clients.plan import draw_plan
from hraft.simulation.machine.shape import Selection

class NoEnd(Exception):
    pass

def no_end(*_):
    raise NoEnd("a world of {WORLD_CPU_SECONDS} s of processor time")

resource.setrlimit(resource.RLIMIT_AS, ({_MEMORY_BYTES}, {_MEMORY_BYTES}))
signal.signal(signal.SIGPROF, no_end)
seeds_count, seconds, deadline = int(sys.argv[1]), float(sys.argv[2]), time.monotonic() + float(sys.argv[3])
seed = 0
while seed < seeds_count and time.monotonic() < deadline:
    signal.setitimer(signal.ITIMER_PROF, {WORLD_CPU_SECONDS}, 1)
    outcome = run_quietly(draw_plan(seed) if sys.argv[4] == "client" else Selection(seed, seconds))
    signal.setitimer(signal.ITIMER_PROF, 0)
    seed += 1
    if not outcome.passed:
        lines = outcome.detail.strip().splitlines() or [""]
        print(json.dumps([seed, outcome.rule, lines[-1 if "Traceback" in lines[0] else 0]]))
        break
else:
    print(json.dumps([seed, "", ""]))
"""


@dataclass(frozen=True, slots=True)
class Worlds:
    """The number of worlds up to the first failure, and the rule that it reported, if any."""

    count: int
    rule: str
    what: str


def found_by_simulator(folder: Path, seeds_count: int, seconds: float, limit_seconds: float, area: str = "") -> Worlds:
    """Run worlds of this number of simulated `seconds`, beginning with seed 0; start none after `limit_seconds`.

    For the area `client`, they are worlds with real clients, which have their own duration.
    """
    timeout_seconds = limit_seconds + 10 * WORLD_CPU_SECONDS
    arguments = (str(seeds_count), str(seconds), str(limit_seconds), area)
    status, output = run_planted(folder, [sys.executable, "-c", _WORLDS, *arguments], timeout_seconds)
    if status:
        raise RuntimeError(f"the simulator itself ends with status {status}: {output[-1000:]}")
    return Worlds(*json.loads(output.splitlines()[-1]))


def found_by_tests(folder: Path, area: str, known_test: str = "") -> str:
    """Return the name of the first unit test that fails; empty if all pass. To save time, `known_test` runs first."""
    files = []
    for part in TESTS[area]:
        place = ROOT / "tests" / part
        found = [place] if place.is_file() else sorted(place.glob("test_*.py"), reverse=True)
        files += sorted(found, key=lambda path: path.name in _LAST)
    known_files = [path for path in files if f"def {known_test}(" in path.read_text("utf-8")]
    return (known_files and _first_failure(folder, known_files, "-k", known_test)) or _first_failure(folder, files)


def _first_failure(folder: Path, files: list[Path], *options: str) -> str:
    arguments = ["-x", "-q", "-n", "0", "--no-header", "-p", "no:cacheprovider", *options]
    arguments += ["-c", str(ROOT / "pyproject.toml"), "--rootdir", str(ROOT), *map(str, files)]
    status, output = run_planted(folder, [sys.executable, "-m", "pytest", *arguments], TESTS_TIMEOUT_SECONDS)
    if not status:
        return ""
    failed = re.search(r"^(?:FAILED|ERROR|SUBFAILED).*?test_\w+\.py((?:::\w+)+)", output, re.MULTILINE)
    if not failed:  # Otherwise a pytest that cannot start would find every bug.
        raise RuntimeError(f"pytest itself ends with status {status}: {output[-1000:]}")
    return failed.group(1).removesuffix("::runTest").rpartition("::")[2]


def run_planted(folder: Path, command: list[str], timeout_seconds: float) -> tuple[int, str]:
    """Run a command with the planted hraft. Return its status and output."""
    environment = {
        **os.environ,
        "PYTHONPATH": os.pathsep.join([str(folder), str(ROOT)]),
        "PYTHONDONTWRITEBYTECODE": "1",
        "HYPOTHESIS_STORAGE_DIRECTORY": str(folder / "hypothesis"),
    }
    try:
        done = subprocess.run(
            command,
            cwd=folder,
            env=environment,
            text=True,
            timeout=timeout_seconds,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
        )
    except subprocess.TimeoutExpired:
        return 1, f"no end after {timeout_seconds:g} s"
    return done.returncode, done.stdout.strip()
