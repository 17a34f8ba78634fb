"""The slow tests that belong to tests/node/test_reads_lease.py."""

from __future__ import annotations

import pytest

from tests.support.node_clusters import ELECTION_TIMEOUT_SECONDS, Cluster


@pytest.mark.parametrize("delay_seconds", [0.0, 3.0])
def test_age_does_not_trust_the_arrival_of_a_message(delay_seconds: float) -> None:
    """A link may deliver each heartbeat seconds late, and without a gap. With a quick link, the age stays that of a heartbeat."""
    cluster = Cluster().bootstrap(3)
    leader, follower = cluster.the_leader(), cluster.followers()[0]
    acknowledged_at = []
    for number in range(160):
        cluster.network.delay((leader.node_id, follower.node_id), min(delay_seconds, number * 0.04))
        cluster.write("a", str(number))
        acknowledged_at.append(cluster.clock.seconds())
        cluster.run(0.05)
        missing_since = acknowledged_at[int(follower.get("a") or -1) + 1 :]
        real_seconds = cluster.clock.seconds() - missing_since[0] if missing_since else 0.0
        age_seconds = follower.service.age_seconds()
        assert real_seconds - ELECTION_TIMEOUT_SECONDS <= age_seconds <= 2 * delay_seconds + 0.11
    assert real_seconds >= delay_seconds - 0.1
