"""Make a client of a fake cluster, and wait for its calls."""

from typing import Any

from twisted.internet.defer import Deferred

from hraft.client.twisted_client import TwistedClient
from tests.client.client_cases import client_on
from tests.support.fake_cluster import FakeCluster


def client_of(cluster: FakeCluster, first: int = 0, **options: Any) -> TwistedClient:
    """Return a client that tries the node number `first` first."""
    client = client_on(cluster, **options)
    client._caller.endpoints._order = (*cluster.nodes[first:], *cluster.nodes[:first])
    return client


def outcome_of(cluster: FakeCluster, call: Any, seconds: float) -> Any:
    """Return the result or error of a coroutine, or None if it is not done within so many seconds."""
    outcome: list[Any] = []
    Deferred.fromCoroutine(call).addCallbacks(outcome.append, lambda failure: outcome.append(failure.value))
    cluster.advance(seconds, step=0.05)
    return outcome[0] if outcome else None
