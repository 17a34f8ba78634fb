"""Each kind of waiter meets each event at each of its requests."""

from itertools import count
from weakref import ref

import pytest
from twisted.internet.defer import Deferred

from hraft import Closed, JobRun, LockLost, LockTimeout
from hraft.kv.commands import RevokeLease
from tests.support.client_calls import client_of, outcome_of
from tests.support.fake_cluster import FakeCluster

pytestmark = [pytest.mark.integration, pytest.mark.edge]

TTL_SECONDS = 60
KINDS = pytest.mark.parametrize("kind", ["lock", "semaphore", "election", "once"])


def wanting(client, kind, timeout_seconds=None):
    """Return a wait, and what gives it up."""
    if kind == "election":
        election = client.elect("a", ttl_seconds=TTL_SECONDS)
        return election.campaign("me", timeout_seconds), election.resign
    if kind == "once":
        run = client.once("a", "1", ttl_seconds=TTL_SECONDS, timeout_seconds=timeout_seconds)
        return run.__aenter__(), lambda: run.__aexit__(OSError, None, None)
    lock = client.lock("a", limit=1 if kind == "lock" else 5, ttl_seconds=TTL_SECONDS)
    return lock.acquire(timeout_seconds), lock.release


class Waiter:
    """Waits behind others until its request with this number finds all nodes `down` or `stopped`."""

    def __init__(self, kind, broken, number, timeout_seconds):
        cluster = self.cluster = FakeCluster(1)
        for _ in range(5 if kind == "semaphore" else 1):
            wait, self.give_way = wanting(client_of(cluster), kind)
            outcome_of(cluster, wait, 0)
        self.leases_of_others = set(cluster.deadlines)
        self.client, self.broken, self.requests, self.outcome = client_of(cluster), getattr(cluster, broken), [], []
        send = self.client._caller.driver.send

        def break_once(request):
            if len(self.requests) == number:
                self.broken.update(cluster.nodes)
            self.requests.append(request.url)
            return send(request)

        self.client._caller.driver.send = break_once
        wait, self.give_up = wanting(self.client, kind, timeout_seconds)
        Deferred.fromCoroutine(wait).addCallbacks(self.outcome.append, lambda failure: self.outcome.append(failure.type))
        if not self.broken:
            outcome_of(cluster, self.give_way(), 0)

    @property
    def is_queued(self):
        return any(record.lease not in self.leases_of_others for _, record in self.cluster.store.range())


@pytest.fixture(params=["down", "stopped"])
def waiters(request):
    def each(kind, first_number=0, timeout_seconds=None):
        for number in count(first_number):
            waiter = Waiter(kind, request.param, number, timeout_seconds)
            if not waiter.broken:
                assert number > 3
                return
            yield waiter

    return each


@KINDS
def test_a_waiter_outlasts_an_outage_after_its_first_response(waiters, kind):
    for waiter in waiters(kind, first_number=1):
        waiter.cluster.advance(7)
        waiter.broken.clear()
        outcome_of(waiter.cluster, waiter.give_way(), 10)
        [outcome] = waiter.outcome
        assert bool(outcome) if kind == "once" else outcome.revision, waiter.requests


@KINDS
def test_closing_ends_the_wait_at_once_and_leaves_the_queue(waiters, kind):
    for waiter in waiters(kind):
        waiter.broken.clear()
        outcome_of(waiter.cluster, waiter.client.close(), 0)
        assert [Closed] == waiter.outcome, waiter.requests
        assert not waiter.is_queued, waiter.requests


@KINDS
def test_closing_in_an_outage_takes_a_moment(waiters, kind):
    for waiter in waiters(kind):
        waiter.cluster.advance(2.5)
        closing = Deferred.fromCoroutine(waiter.client.close())
        waiter.cluster.advance(0.5)
        assert (None, [Closed]) == (closing.result, waiter.outcome)


@pytest.mark.parametrize("kind", ["lock", "semaphore", "election"])
def test_resigning_ends_the_wait_at_once(waiters, kind):
    for waiter in waiters(kind):
        outcome_of(waiter.cluster, waiter.give_up(), 0)
        assert [LockLost] == waiter.outcome, waiter.requests
        waiter.broken.clear()
        waiter.cluster.advance(5)
        assert not waiter.is_queued


@KINDS
def test_a_lost_lease_ends_the_wait_and_a_job_joins_again(waiters, kind):
    for waiter in waiters(kind):
        for lease in set(waiter.cluster.deadlines) - waiter.leases_of_others:
            waiter.cluster.apply(RevokeLease(lease))
            waiter.broken.clear()
            outcome_of(waiter.cluster, waiter.give_way(), TTL_SECONDS / 2)
            [outcome] = waiter.outcome
            assert (isinstance(outcome, JobRun) and outcome) if kind == "once" else outcome is LockLost, waiter.requests


@KINDS
def test_the_timeout_ends_a_wait_behind_others_during_an_outage(waiters, kind):
    behind = [each for each in waiters(kind, timeout_seconds=5) if any("/v1/watch" in url for url in each.requests[-2:])]
    assert 2 == len(behind)
    for waiter in behind:
        waiter.cluster.advance(4.5)
        assert [] == waiter.outcome
        waiter.cluster.advance(5)
        assert [LockTimeout] == waiter.outcome


def test_closing_ends_a_thousand_waiting_writes_at_once():
    cluster, errors = FakeCluster(), []
    client = client_of(cluster)
    cluster.faults.append(cluster.hang)
    for _ in range(1000):
        Deferred.fromCoroutine(client.put("a", "1")).addErrback(lambda failure: errors.append(failure.type))
    outcome_of(cluster, client.close(), 0)
    assert [Closed] * 1000 == errors


def test_a_watch_that_is_collected_after_its_client_was_closed_schedules_nothing():
    cluster, scheduled = FakeCluster(1), []
    client = client_of(cluster)
    client._caller.driver.call_from_finalizer = scheduled.append
    watch = client.watch("a")
    reference = ref(watch)
    outcome_of(cluster, client.close(), 0)
    del watch
    assert reference() is None
    assert [] == scheduled
