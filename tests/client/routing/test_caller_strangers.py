"""Addresses that do not lead to the API: a port that requires HTTPS, or another program."""

import pytest
from twisted.internet.defer import succeed

from hraft.client.errors import BadResponse, OutcomeUnknown
from hraft.client.wire.messages import Request
from hraft.kv.commands import Set
from tests.client.client_cases import client_on
from tests.support.client_calls import client_of, outcome_of
from tests.support.fake_cluster import FakeCluster, Response

ONCE = Request("PUT", "/v1/kv/a", body=b"1", is_write=True, is_repeatable=False)


def stranger(status):
    return lambda _: succeed(Response(status, b"This port requires HTTPS", {"Content-Type": "text/html"}))


def call(cluster, request, *faults):
    client = client_of(cluster)
    client._caller.endpoint_check.is_due = False
    cluster.faults.extend(faults)
    return outcome_of(cluster, client._caller.call(request), 1)


@pytest.mark.parametrize("status", [200, 302, 400, 404])
def test_a_read_moves_on(status):
    """The third endpoint serves it."""
    cluster = FakeCluster()
    cluster.apply(Set(b"a", b"1"))
    response = call(cluster, Request("GET", "/v1/kv/a"), stranger(status), stranger(status))
    assert (200, False) == (response.status, b"HTTPS" in response.body)


def test_a_write_only_moves_on_if_it_was_rejected():
    """A page with status 200 may come from a proxy that has passed the write on."""
    assert call(FakeCluster(), ONCE, stranger(400)).status < 300
    assert isinstance(call(FakeCluster(), ONCE, stranger(200)), OutcomeUnknown)


def test_a_call_ends_if_no_endpoint_serves_the_api():
    """It does not wait for its deadline, and does not hide that an earlier attempt may have succeeded."""
    cluster = FakeCluster()
    cluster.faults.extend([stranger(400)] * 3)
    assert isinstance(outcome_of(cluster, client_of(cluster).get("a"), 0), BadResponse)
    cluster = FakeCluster()
    write = Request("PUT", "/v1/kv/a", body=b"1", is_write=True)
    assert isinstance(call(cluster, write, cluster.lose_answer, *[stranger(400)] * 3), OutcomeUnknown)


@pytest.mark.parametrize(("status", "code"), [(401, "unauthorized"), (403, "host_not_allowed")])
def test_the_endpoints_forward_if_the_leader_only_accepts_their_requests(status, code):
    """They are proxies that add the credentials, or change the host."""
    cluster = FakeCluster()
    refusal = cluster.say(status, code, "not done")
    cluster.faults.extend([lambda received: refusal(received) if received.node == cluster.nodes[0] else None] * 100)
    client = client_on(cluster, cluster.nodes[1:])
    assert [1, 2] == [outcome_of(cluster, client.put("a", "1"), 1).version for _ in range(2)]


def test_a_page_of_a_proxy_does_not_make_a_refusal_certain():
    cluster = FakeCluster()
    client = client_of(cluster)
    outcome_of(cluster, client.put("a", "1"), 0)
    cluster.faults.extend([cluster.lose_answer, cluster.say(403, "forbidden"), *[stranger(200)] * 99])
    client._caller.endpoints.urls = client._caller.endpoints._order = client._caller.endpoints.urls[:1]
    assert isinstance(outcome_of(cluster, client.put("a", "2"), 31), OutcomeUnknown)
