"""The `hraft` command renews its lock regardless of the system clock."""

import subprocess
import sys

import pytest

from tests.support.processes import PATIENCE_SECONDS, wait_until
from tests.support.requirements import needs_program

pytestmark = [pytest.mark.integration, needs_program("faketime")]


def wait_for_renewal(node, lease):
    seen = [float("inf")]

    def is_renewed():
        reply = node.ask("GET", f"/v1/leases/{lease}")
        assert 200 == reply.status, "the lease has ended"
        seen.append(reply.json()["remaining"])
        return seen[-1] > seen[-2]

    wait_until(is_renewed, "the lease is renewed")


def test_a_clock_that_is_set_back_does_not_cost_the_lock(cluster, tmp_path):
    node = cluster.node("--inmem").start().wait_until_started()
    clock, earlier_clock = tmp_path / "clock", tmp_path / "earlier"
    clock.write_text("+0")
    earlier_clock.write_text("-1d")
    # libfaketime reads the file only if the variable FAKETIME is not set.
    faketime = ["faketime", "-m", "--exclude-monotonic", "-f", "+0", "env", "-u", "FAKETIME"]
    faketime += [f"FAKETIME_TIMESTAMP_FILE={clock}", "FAKETIME_NO_CACHE=1"]
    hraft = [sys.executable, "-m", "hraft", "-e", node.http_address, "lock", "job", "--ttl", "6"]
    command = [*faketime, *hraft, "--", "sh", "-c", "date +%s; read line; date +%s"]
    with subprocess.Popen(command, env=cluster.environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
        started_at = int(holder.stdout.readline())
        [lock] = node.ask("GET", "/v1/locks").json()["locks"]
        earlier_clock.replace(clock)
        for _ in range(2):  # The first renewal may have begun before the clock was set back.
            wait_for_renewal(node, lock["lease"])
        ended_at = int(holder.communicate(b"\n", PATIENCE_SECONDS)[0])
    assert ended_at < started_at
    assert 0 == holder.returncode
