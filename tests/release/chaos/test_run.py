"""The order of faults in a chaos run, with a simulated clock and without nodes."""

from itertools import pairwise
from types import SimpleNamespace

import pytest

from tests.release.chaos import run
from tests.release.chaos.run import Run

#: The nodes need longer to start than any pause between two faults, as five nodes do on a small machine.
START_SECONDS = 20.0
RUN_SECONDS = 120.0


class SlowCluster:
    """A clock, and the times at which a fault has restarted the cluster's nodes."""

    def __init__(self):
        self.now = 0.0
        self.restarted_at = []

    def monotonic(self):
        return self.now

    def sleep(self, seconds):
        self.now += seconds

    def restart_all(self, stage):
        stage.inject("restart-all", "")
        self.restarted_at.append(self.now)
        yield 1.0

    def status(self, seconds):
        if self.now < self.restarted_at[-1] + START_SECONDS:
            return {}
        return {"term": 1, "leader": {"id": "node1"}}

    @property
    def longest_uptime_seconds(self):
        return max(later - earlier - START_SECONDS for earlier, later in pairwise(self.restarted_at))


@pytest.fixture
def cluster(monkeypatch):
    cluster = SlowCluster()
    monkeypatch.setattr(run, "time", cluster)
    monkeypatch.setitem(run.FAULTS, "restart-all", cluster.restart_all)
    return cluster


def inject_faults(cluster, folder, missing):
    chaos = Run(None, folder, 1, RUN_SECONDS, 1, ["restart-all"], print)
    chaos.stage.nodes = (SimpleNamespace(name="node1", status=cluster.status, is_running=lambda: True),)
    chaos._python_clients = SimpleNamespace(missing=lambda: missing)
    chaos._torment()


def test_clients_that_have_achieved_too_little_get_time_with_a_running_cluster(cluster, tmp_path):
    inject_faults(cluster, tmp_path, missing=["fenced write by blocking"])
    assert cluster.longest_uptime_seconds >= run.RECOVERED_SECONDS


def test_faults_do_not_wait_for_a_recovery_once_the_clients_have_achieved_enough(cluster, tmp_path):
    inject_faults(cluster, tmp_path, missing=[])
    assert cluster.longest_uptime_seconds < 0
