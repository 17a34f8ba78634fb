"""The slow tests that belong to tests/client/routing/test_caller_own_writes.py."""

from __future__ import annotations

import pytest
from twisted.internet.defer import Deferred

from hraft.client.errors import OutcomeUnknown, Refused, Unavailable
from hraft.client.transactions import Compare, Delete, Increment, Put, Txn
from hraft.limits import CLIENT_DEADLINE_SECONDS
from tests.client.client_cases import client_on
from tests.client.routing.caller_own_writes_cases import (
    CALLS,
    OLD,
    RECOVERED,
    RESTORED,
    SOON_SECONDS,
    assert_split_brain,
    conditions,
    network,
    run_job,
    writer,
)

#: The fixtures that pytest must find in this module.
__all__ = ["conditions", "network"]


@pytest.mark.parametrize("idempotent", [True, False])
@pytest.mark.parametrize("name", CALLS)
def test_a_call_fails_soon_and_does_nothing_in_the_older_cluster(network, name, idempotent):
    client, entries_count = writer(network, idempotent=idempotent), network.old_entries_count
    network.place(None, OLD, OLD)
    for _ in range(2):
        assert_split_brain(network.run(CALLS[name](client)))
    assert entries_count == network.old_entries_count


def test_the_older_cluster_is_refused_at_the_address_of_the_own_one(network):
    client = writer(network, network.nodes[0])
    network.place(OLD, OLD, OLD)
    assert_split_brain(network.name_for(client))


def test_calls_in_a_batch_are_refused(network):
    client, entries_count = writer(network), network.old_entries_count
    client._caller.batches.batching_threshold = 0
    network.place(None, OLD, OLD)
    errors = []
    for name in ("get", "get", "put", "put"):
        Deferred.fromCoroutine(CALLS[name](client)).addBoth(errors.append)
    network.advance(SOON_SECONDS, 0.05)
    assert any(each.path == "/v1/batch" for each in network.received)
    assert ["split_brain"] * 4 == [failure.value.code for failure in errors]
    assert entries_count == network.old_entries_count


def test_a_write_that_may_have_reached_the_own_cluster_has_an_unknown_outcome(network):
    client = writer(network)

    def crash(received):
        lost = network.lose_answer(received)
        network.place(None, OLD, OLD)
        return lost

    network.faults.append(crash)
    error = network.run(client.put("a", "1"), CLIENT_DEADLINE_SECONDS)
    assert isinstance(error, OutcomeUnknown)
    assert "restart the program" in str(error)


async def lock_once(client):
    async with client.lock("nightly"):
        pass


BINDING = {
    "put": CALLS["put"],
    "increment": CALLS["increment"],
    "delete": lambda client: client.delete("name"),
    "delete_prefix": lambda client: client.delete_prefix("n"),
    "put in a transaction": lambda client: client.txn([], [Put("a", "1")]),
    "increment in a transaction": lambda client: client.txn([], [Increment("a")]),
    "delete in a nested transaction": lambda client: client.txn([], [Txn([], [Delete("name")])]),
    "otherwise": lambda client: client.txn([Compare("name").version == 0], [], [Put("a", "1")]),
    "lock": lock_once,
    "once": run_job,
}


@pytest.mark.parametrize("name", BINDING)
def test_a_change_of_keys_binds_the_client(network, name):
    client = client_on(network)
    network.run(BINDING[name](client))
    network.place(None, OLD, OLD)
    assert_split_brain(network.name_for(client))


def test_a_job_that_waits_for_its_lock_fails(network):
    network.run(client_on(network).lock("billing/once").acquire(), 0.1)
    errors = []
    Deferred.fromCoroutine(run_job(client_on(network))).addBoth(errors.append)
    network.advance(1)
    network.place(None, OLD, OLD)
    network.advance(2 * CLIENT_DEADLINE_SECONDS)
    assert_split_brain(errors[0].value)


@pytest.mark.parametrize("name", ["get", "put"])
@pytest.mark.parametrize("has_written", [True, False])
@pytest.mark.parametrize("number", [0, 2])
def test_the_client_continues_with_the_only_machine_that_is_left(network, conditions, name, has_written, number):
    network.place(OLD, OLD, OLD)
    client = conditions.client(has_written=has_written)
    network.place(*(RECOVERED if each == number else None for each in range(3)))
    result = conditions.run(CALLS[name], client)
    assert result is not None and not isinstance(result, Exception), result
    assert RECOVERED == client._caller.endpoints.cluster


@pytest.mark.parametrize("has_written", [True, False])
@pytest.mark.parametrize(
    ("claim", "stays"),
    [
        pytest.param({"has_leader": False, "has_majority": True}, True, id="election"),
        pytest.param({"has_leader": True}, True, id="earlier release"),
        pytest.param({"has_leader": True, "is_paused": True, "is_serving": True}, True, id="paused"),
        pytest.param({"has_leader": True, "is_paused": True, "is_serving": False}, False, id="waiting"),
        pytest.param({"has_leader": False, "has_majority": False}, False, id="majority lost"),
    ],
)
def test_a_client_stays_with_a_cluster_that_has_a_majority(network, conditions, has_written, claim, stays):
    """A restore by mistake has a higher revision than production, and must not get its clients during an election."""
    network.place(OLD, OLD, OLD)
    client = conditions.client(has_written=has_written)
    network.place(RESTORED, OLD, None)
    network.override(1, 503, "no_leader")
    network.claims[network.nodes[1]] = claim
    restored_entries_count = network.backends[RESTORED].index
    outcomes = [conditions.run(CALLS[name], client) for name in ("get", "put")]
    if stays:
        assert all(isinstance(outcome, Unavailable | OutcomeUnknown | Refused) for outcome in outcomes), outcomes
        assert restored_entries_count == network.backends[RESTORED].index
        network.overrides.clear()
    assert (OLD if stays else RESTORED) == conditions.name_for(client)
