"""Each part of a batch gets what it would get alone."""

import json
from base64 import b64decode, b64encode

import pytest

from hraft import limits
from hraft.auth.logins import FAILED_LOGINS_OF_USER_COUNT
from hraft.http.memory import UNCOUNTED_BYTES
from hraft.kv.commands import Set
from tests.support.route_examples import EXAMPLES
from tests.support.users_doubles import EVERYBODY, GuardedSite, basic


def part(method, path, body=b"", **headers):
    return {"method": method, "path": path, "headers": headers, "body_base64": b64encode(body).decode()}


def body_of(*parts):
    return json.dumps({"requests": parts}).encode()


def batch(site, *parts, who="writer", **headers):
    return site.ask("POST", "/v1/batch", body_of(*parts), who, **headers)


@pytest.fixture
def site():
    return GuardedSite()


def test_each_user_gets_the_response_of_a_single_request(site):
    """The examples are those of the table of permissions."""
    examples = [each for each in EXAMPLES if site.served.api.find(each.method.encode(), each.path)[0].endpoint.may_be_part]
    assert len(examples) > 30
    for example in examples:
        headers = {} if example.session is None else {"Idempotency-Key": f"{example.session}/1"}
        for who in ("guest", "web", "writer"):
            site.reset()
            alone = site.ask(example.method, example.target, example.body, who, **headers)
            state = site.node.state_machine.state_hash()
            site.reset()
            [found] = batch(site, part(example.method, example.target, example.body or b"", **headers), who=who).json()[
                "responses"
            ]
            assert alone.status == found["status"], example
            assert alone.json() == found["body"] if "body" in found else alone.body == b64decode(found["body_base64"]), example
            assert found["headers"].items() <= alone.headers.items(), example
            assert state == site.node.state_machine.state_hash(), example


def test_a_part_that_fails_does_not_affect_the_others(site):
    parts = [part("PUT", "/v1/kv/web/b", b"\xff"), part("PUT", "/v1/kv/other/b"), part("GET", "/v1/kv/web/b?raw")]
    responses = batch(site, *parts, who="web").json()["responses"]
    assert [200, 403, 200] == [each["status"] for each in responses]
    assert b"\xff" == b64decode(responses[2]["body_base64"])


def test_a_user_revokes_only_its_own_lease_in_a_batch(site):
    own, foreign = part("DELETE", "/v1/leases/11"), part("DELETE", "/v1/leases/12")
    responses = batch(site, own, foreign, who="web").json()["responses"]
    assert [200, 403] == [each["status"] for each in responses]
    assert site.node.state_machine.lease(12) is not None


def test_the_limit_of_leases_refuses_only_the_grants_that_exceed_it(site, monkeypatch):
    # A user must hold fewer leases than are still free, and this user has none yet.
    monkeypatch.setattr(limits, "LEASES_COUNT", site.node.state_machine.leases_count + 1)
    grant = part("POST", "/v1/leases", b'{"ttl":5}')
    responses = batch(site, grant, grant, who="admin").json()["responses"]
    assert [201, 429] == [each["status"] for each in responses]


@pytest.mark.parametrize(
    "wrong",
    [
        part("POST", "/v1/batch", body_of()),
        part("GET", "/v1/watch"),
        part("GET", "/v1/snapshot"),
        part("GET", "/v1/leases/11"),
        part("GET", "/v1/kv?prefix=a"),
        part("POST", "/v3/auth/authenticate", b"{}"),
        part("GET", "/v1/kv/a\n"),
        part("GET", '/v1/kv/a HTTP/1.1" 200'),
        part("GET", "/v1/kv/a", Authorization=EVERYBODY["admin"]),
        {**part("PUT", "/v1/kv/a"), "body": "twice"},
    ],
    ids=range(10),
)
def test_an_invalid_batch_executes_nothing(site, wrong):
    reply = batch(site, part("PUT", "/v1/kv/new"), wrong)
    assert (400, "not done") == (reply.status, reply.json()["outcome"])
    assert site.node.state_machine.get(b"new") is None


def test_a_batch_past_its_limits_is_refused(site):
    assert 200 == batch(site, *[part("GET", "/v1/kv/a")] * limits.BATCH_REQUESTS_COUNT).status
    assert f"<= {limits.BATCH_REQUESTS_COUNT}" in batch(site, *[part("GET", "/v1/kv/a")] * 65).json()["detail"]
    assert 413 == batch(site, part("PUT", "/v1/kv/a", bytes(limits.BATCH_BYTES))).status
    assert 413 == batch(site, *[part("GET", "/v1/kv/" + "%" * 1000)] * 17).status


def test_a_batch_is_one_attempt_at_a_password(site):
    parts = [part("GET", "/v1/kv/a")] * 64
    statuses = [batch(site, *parts, who=None, Authorization=basic("admin", str(number))).status for number in range(11)]
    assert [401] * FAILED_LOGINS_OF_USER_COUNT + [429] == statuses


def test_a_large_response_is_left_out(site):
    site.node.put(Set(b"large", b"x" * limits.BATCH_RESPONSE_BYTES))
    large, small = batch(site, part("GET", "/v1/kv/large"), part("GET", "/v1/kv/web/a")).json()["responses"]
    assert (413, "response_too_large") == (large["status"], large["body"]["code"])
    assert 200 == small["status"]


def test_responses_that_wait_count_for_the_memory_until_the_client_hangs_up(site):
    site.node.put(Set(b"a", b"x" * 30_000))
    site.node.at_once, memory = False, site.served.site.memory
    memory.limit_bytes = 4 * UNCOUNTED_BYTES
    parts = [*[part("GET", "/v1/kv/a?level=stale")] * 20, part("PUT", "/v1/kv/b"), part("PUT", "/v1/kv/c")]
    client = site.begin("POST", "/v1/batch", body_of(*parts), "writer")
    assert 3 * UNCOUNTED_BYTES < memory.used_bytes <= memory.limit_bytes
    client.hang_up()
    assert [True, True] == [asked.is_cancelled for asked in site.node.asked[-2:]]
    assert 0 == memory.used_bytes


def test_the_parts_are_counted_by_their_routes(site):
    batch(site, part("PUT", "/v1/kv/a"), part("PUT", "/v1/kv/b"), part("GET", "/v1/kv/a"))
    counters = site.served.api.counters
    counts = {(route.method, route.path): route.counts[2] for route in counters.routes if route.counts[2]}
    assert {("PUT", "/v1/kv/{key}"): 2, ("GET", "/v1/kv/{key}"): 1, ("POST", "/v1/batch"): 1} == counts
    assert 1 == counters.reads.count
