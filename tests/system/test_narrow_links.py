"""Real nodes on a link of a few Mbit/s: data crosses it about once, and the leader stays."""

import json
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.paths import ROOT
from tests.support.requirements import needs_program, require

pytestmark = pytest.mark.long

NEW_NAMESPACE = ("unshare", "--map-root-user", "--net")
#: Uses each kind of queue and filter that the situations need.
TRIAL = (
    "tc qdisc add dev lo root handle 1: htb && tc class add dev lo parent 1: classid 1:1 htb rate 1mbit"
    " && tc qdisc add dev lo parent 1:1 tbf rate 1mbit burst 16k latency 200ms"
    " && tc filter add dev lo parent 1: protocol ip u32 match ip dport 1 0xffff flowid 1:1"
)


@pytest.mark.scenario("S18")
@needs_program("tc", "iproute2")
@pytest.mark.parametrize(("situation", "megabits"), [("snapshot", 3), ("log", 3), ("forward", 1)])
def test_data_crosses_a_narrow_link_about_once(situation: str, megabits: int, tmp_path: Path) -> None:
    require("unshare", shutil.which("unshare"), "on Debian: apt-get install util-linux")
    trial = subprocess.run([*NEW_NAMESPACE, "sh", "-c", TRIAL], capture_output=True, text=True)
    require("namespaces", trial.returncode == 0, f"cannot limit the bandwidth in a network namespace: {trial.stderr.strip()}")

    program = [sys.executable, "-m", "tests.system.throttled_link", situation, str(megabits), str(tmp_path)]
    result = subprocess.run([*NEW_NAMESPACE, *program], cwd=ROOT, capture_output=True, text=True)

    assert result.returncode == 0, result.stderr
    counted = json.loads(result.stdout)
    logs = "\n".join(path.read_text("utf-8") for path in sorted(tmp_path.glob("*.log")))
    assert counted["is_done"], logs
    assert 0.9 <= counted["crossed_bytes"] / counted["needed_bytes"] <= 1.5, logs
    assert counted["terms_count"] == 0, logs
