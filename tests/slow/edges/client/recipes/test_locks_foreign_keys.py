"""The slow tests that belong to tests/client/recipes/test_locks_foreign_keys.py."""

from __future__ import annotations

from typing import Any

import pytest
from twisted.internet.defer import Deferred

from hraft.kv.commands import GrantLease, Put, Set, Transaction
from tests.client.recipes.locks_foreign_keys_cases import client_of, cluster, delete, done
from tests.support.fake_cluster import FakeCluster

#: The fixtures that pytest must find in this module.
__all__ = ["cluster"]


NAMES = [b"last-run", b"0000000000000001", b"lock-", b"lock-1", b"lock-0000000000000001", b"leader-0000000000000001", b"lock-a/b"]


@pytest.mark.scenario("C13")
@pytest.mark.parametrize("name", NAMES)
@pytest.mark.parametrize("has_lease", [False, True])
def test_ordinary_keys_below_the_name(cluster: FakeCluster, name: bytes, has_lease: bool) -> None:
    """A key such as `nightly/last-run` neither blocks the lock `nightly` nor is reported as the leader."""
    cluster.apply(GrantLease(3600))
    lease = cluster.apply(GrantLease(3600)).lease if has_lease else 0
    cluster.apply(Transaction((), (Put(b"nightly/" + name, b"2026-12-17", lease),), ()))
    client = client_of(cluster)
    observation = client.elect("nightly").observe()
    assert done(cluster, client.elect("nightly").leader()) is None
    assert done(cluster, observation.__anext__()) is None
    first, second = client.lock("nightly"), client_of(cluster).lock("nightly")
    assert done(cluster, first.acquire(0)).key.startswith(b"nightly/")
    waiting: list[Any] = []
    Deferred.fromCoroutine(second.acquire()).addCallback(waiting.append)
    cluster.apply(Set(b"nightly/" + name, b"2026-12-18"))
    cluster.advance(1)
    assert [] == waiting
    election = client.elect("nightly")
    assert done(cluster, election.campaign("me", 0)) is not None, "an election is not a lock of the same name"
    assert b"me" == done(cluster, observation.__anext__()).value
    done(cluster, first.release())
    assert 1 == len(waiting)
    assert b"2026-12-18" == cluster.store.get(b"nightly/" + name).value  # type: ignore[union-attr]
    observation.close()


def test_a_place_in_the_queue_that_was_deleted(cluster: FakeCluster) -> None:
    """A client whose key in the queue was deleted must not get the lock."""
    locks = [client_of(cluster).lock("jobs") for _ in range(3)]
    done(cluster, locks[0].acquire())
    outcomes: list[Any] = []
    for lock in locks[1:]:
        Deferred.fromCoroutine(lock.acquire()).addCallbacks(outcomes.append, lambda failure: outcomes.append(failure.value))
    delete(cluster, locks[1].lease._key)
    cluster.advance(0.5)
    assert [] == outcomes
    done(cluster, locks[0].release(), 1)
    assert ["Fence", "LockLost"] == sorted(type(outcome).__name__ for outcome in outcomes)
    assert [False, False, True] == [lock.is_held for lock in locks]
