"""A preferred address of another cluster is reported, and never used."""

import subprocess
import sys

import pytest

from tests.support.processes import PATIENCE_SECONDS

pytestmark = pytest.mark.integration


def test_the_preference_never_leads_to_a_second_cluster(cluster):
    staging, production = (cluster.node("--inmem").start().wait_until_started() for _ in range(2))
    environment = {
        **cluster.environment,
        "HRAFT_ENDPOINTS": staging.http_address,
        "HRAFT_PREFERRED_ENDPOINTS": production.http_address,
    }
    both_names = f"{staging.http_address},127.0.0.1:{staging.http_port}"

    def run(*words):
        done = subprocess.run([sys.executable, *words], env=environment, capture_output=True, text=True, timeout=PATIENCE_SECONDS)
        return done.returncode, done.stderr.count("HRAFT_PREFERRED_ENDPOINTS has")

    assert (2, 1) == run("-m", "hraft", "put", "a", "default")
    assert (2, 1) == run("-m", "hraft", "lock", "a", sys.executable, "-V")
    assert (1, 1) == run("-c", "import hraft; hraft.BlockingClient().put('a', 'default')")
    assert "" == staging.get("a")
    assert (0, 0) == run("-m", "hraft", "-e", staging.http_address, "put", "a", "single")
    assert (0, 1) == run("-m", "hraft", "put", "a", "explicit", "-e", both_names)
    assert (0, 1) == run("-c", f"import hraft; hraft.BlockingClient('{both_names}').put('a', 'program')")
    assert ("program", "") == (staging.get("a"), production.get("a"))
