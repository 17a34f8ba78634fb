"""The slow tests that belong to tests/client/routing/test_caller_silent_nodes.py."""

from __future__ import annotations

from typing import Any

import pytest
from twisted.internet.defer import Deferred

from tests.support.client_calls import client_of, outcome_of
from tests.support.fake_cluster import FakeCluster


@pytest.mark.scenario("C12")
@pytest.mark.parametrize("first", [0, 1, 2])
@pytest.mark.parametrize("stopped", [0, 1, 2])
def test_locks_survive_one_stopped_node(first: int, stopped: int) -> None:
    cluster = FakeCluster()
    lock = client_of(cluster, first).lock("jobs")
    assert outcome_of(cluster, lock.acquire(), 1) is not None
    lease = lock.lease
    ended = Deferred.fromCoroutine(lease.ended())
    cluster.stopped.add(cluster.nodes[stopped])
    if stopped == 0:
        cluster.clock.callLater(2.0, setattr, cluster, "leader", 2)
    cluster.advance(100, step=0.1)
    assert lock.is_held
    assert not ended.called
    assert cluster.store.lease(lease.id) is not None


def test_a_write_in_doubt_is_repeated_until_the_deadline() -> None:
    """A write of unknown outcome is retried until the deadline. A read gives up a second earlier."""
    cluster = FakeCluster()
    client = client_of(cluster)
    outcome_of(cluster, client.put("a", "1"), 1)
    cluster.faults.append(cluster.lose_answer)
    cluster.faults.extend([cluster.say(503, "no_leader", "not done")] * 300)
    writing: list[Any] = []
    Deferred.fromCoroutine(client.put("a", "2")).addBoth(writing.append)
    cluster.advance(29.2, step=0.01)
    assert [] == writing
    cluster.faults.clear()
    cluster.advance(1, step=0.01)
    assert 2 == writing[0].version
