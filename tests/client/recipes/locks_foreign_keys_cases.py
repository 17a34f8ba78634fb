"""What test_locks_foreign_keys.py shares with its slow tests in tests/slow/edges/client/recipes."""

from __future__ import annotations

from typing import Any

import pytest
from twisted.internet.defer import Deferred

from hraft.client.twisted_client import TwistedClient
from hraft.kv.commands import DeleteRange, Transaction
from tests.client.client_cases import client_on
from tests.support.fake_cluster import FakeCluster


@pytest.fixture
def cluster() -> FakeCluster:
    """Three nodes without any key."""
    return FakeCluster()


def client_of(cluster: FakeCluster) -> TwistedClient:
    return client_on(cluster)


def done(cluster: FakeCluster, call: Any, seconds: float = 0.0) -> Any:
    """Return the result or error of a coroutine, or None if it is not done within so many seconds."""
    outcome: list[Any] = []
    Deferred.fromCoroutine(call).addCallbacks(outcome.append, lambda failure: outcome.append(failure.value))
    cluster.advance(seconds, step=0.25)
    return outcome[0] if outcome else None


def delete(cluster: FakeCluster, key: bytes) -> None:
    cluster.apply(Transaction((), (DeleteRange(key),), ()))
