"""`hraft lock` and `hraft once` get a signal at a random moment, while the next holder and two strangers stand by."""

import fcntl
import random
import signal
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

from hraft import BlockingClient
from tests.support.processes import PATIENCE_SECONDS, wait_until
from tests.support.requirements import needs_linux, needs_program

pytestmark = [pytest.mark.long, needs_linux, needs_program("flock", "util-linux")]

RUNS_COUNT = 100
SIGNALS = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGKILL)
#: Each script lasts longer than the test waits, but ends by itself after a failed test.
SCRIPTS = {
    "one process": "exec sleep 90",
    "pipeline": "sleep 90 | cat",
    "finishes its step": "trap 'sleep 0.5; exit 0' TERM; for _ in $(seq 300); do sleep 0.3; done",
    "leaves a stubborn worker": "trap 'exit 0' TERM; (trap '' TERM; exec sleep 90) & wait",
    "orphans": "for _ in $(seq 900); do (sleep 0.5 &); sleep 0.1; done",
    "daemon": "setsid --fork sleep 90; sleep 90",
    "own process group": "exec timeout 1h sh -c 'sleep 90; true'",
}
#: All processes of a script share a lock on the file `busy`, so the next holder can tell whether one of them is left.
PROLOGUE = "exec 9>> busy; flock --nonblock 9 || echo overlap; echo started >&9; "
#: A shell that passes a background job on to hraft. That job copies hraft's input to hraft's output.
WITH_INHERITED_CHILD = ("sh", "-c", 'exec 3<&0; cat <&3 & exec "$@" < /dev/null', "sh")


def run_once(node, folder, seed):
    """Check one run. Return whether its script had started."""
    chance = random.Random(seed)
    number = SIGNALS[seed % len(SIGNALS)]
    script = chance.choice(list(SCRIPTS.values()))
    name = f"jobs/{seed}"
    words, lock_name = chance.choice([(("lock", name), name), (("once", name, "--period", "1"), f"{name}/once")])
    # After a signal that hraft can handle, a lock that stays behind must not expire within the test.
    ttl_seconds = 4 if number == signal.SIGKILL else 600
    shell = chance.choice([(), WITH_INHERITED_CHILD])
    command = [*shell, sys.executable, "-m", "hraft", "-e", node.http_address, *words, "--ttl", str(ttl_seconds)]
    command += ["--", "sh", "-c", PROLOGUE + script]
    folder.mkdir()
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with ExitStack() as stack:
        client = stack.enter_context(BlockingClient(node.http_address))
        busy = stack.enter_context((folder / "busy").open("a"))
        stranger = stack.enter_context(subprocess.Popen(["cat"], **pipes))
        stack.callback(stranger.kill)
        holder = stack.enter_context(subprocess.Popen(command, cwd=folder, env=node.cluster.environment, **pipes))
        stack.callback(holder.kill)
        if chance.random() < 0.9:  # The other runs get their signal while hraft starts.
            wait_until(lambda: client.count(prefix=f"{lock_name}/"), "hraft has asked for the lock")
        time.sleep(chance.uniform(0, chance.choice([0.03, 0.3, 2.0])))
        if shell:
            wait_until(lambda: is_hraft(holder.pid), "the shell has replaced itself")
        holder.send_signal(number)

        with client.lock(lock_name, ttl_seconds=600, timeout_seconds=PATIENCE_SECONDS):
            fcntl.flock(busy, fcntl.LOCK_EX | fcntl.LOCK_NB)  # This raises BlockingIOError if a process of the script is left.
            holder.wait(PATIENCE_SECONDS)
            line = b"alive" if shell else b""
            assert line == holder.communicate(line, PATIENCE_SECONDS)[0]
        wait_until(lambda: not client.count(prefix=f"{lock_name}/"), "no lock is left")
        assert b"alive" == stranger.communicate(b"alive", PATIENCE_SECONDS)[0]
    return bool((folder / "busy").read_text())


def is_hraft(pid):
    with open(f"/proc/{pid}/cmdline", "rb") as file:
        return file.read().split(b"\0")[1:2] == [b"-m"]


def test_no_work_overlaps_no_lock_stays_and_no_stranger_is_stopped(cluster, tmp_path, record_property):
    node = cluster.node("--inmem").start().wait_until_started()
    with ThreadPoolExecutor(6) as threads:
        runs = [threads.submit(run_once, node, tmp_path / f"run{seed}", seed) for seed in range(RUNS_COUNT)]
    assert {} == {seed: run.exception() for seed, run in enumerate(runs) if run.exception()}
    started_count = sum(run.result() for run in runs)
    record_property("started_count", started_count)
    assert started_count > RUNS_COUNT / 2
