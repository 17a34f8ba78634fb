"""A proxy that says "try later"."""

import time
from itertools import pairwise

import pytest
from twisted.internet.defer import succeed

from hraft.client.errors import OutcomeUnknown, Unavailable
from tests.client.client_cases import client_on
from tests.support.client_calls import outcome_of
from tests.support.fake_cluster import FakeCluster, Response
from tests.support.requirements import needs_posix

STATUSES = (429, 502, 503, 504)
DATE = "Mon, 01 Mar 2027 10:00:00 GMT"


class Proxy:
    """The only endpoint of a client."""

    def __init__(self, **options):
        self.cluster = FakeCluster()
        self.client = client_on(self.cluster, self.cluster.nodes[:1], **options)
        self.refused_at = []

    def refuse(self, count, status, headers=None, body=b"<html>later</html>"):
        def fault(_):
            self.refused_at.append(self.cluster.clock.seconds())
            return succeed(Response(status, body, headers or {}))

        self.cluster.faults.extend([fault] * count)

    def outcome(self, call, seconds=31):
        return outcome_of(self.cluster, call, seconds)

    def pauses(self):
        return [later - earlier for earlier, later in pairwise(self.refused_at)]


@pytest.mark.parametrize("body", [b"<html>later</html>", {"code": "rate_limited"}, {"code": [429]}])
@pytest.mark.parametrize("status", STATUSES)
def test_a_call_is_repeated_whatever_the_page_says(status, body):
    proxy = Proxy()
    for call, expected in ((proxy.client.get("a"), None), (proxy.client.increment("a"), 1), (proxy.client.increment("a"), 2)):
        proxy.refuse(3, status, body=body)
        assert expected == proxy.outcome(call)
        assert not proxy.cluster.faults


@pytest.mark.parametrize("headers", [{"Retry-After": "3"}, {"Retry-After": DATE.replace(":00 ", ":03 "), "Date": DATE}])
@pytest.mark.parametrize("status", STATUSES)
def test_a_call_waits_as_told(status, headers):
    proxy = Proxy()
    proxy.refuse(3, status, headers)
    assert 0 == proxy.outcome(proxy.client.count("a"))
    assert [3, 3] == [int(seconds) for seconds in proxy.pauses()]


@pytest.mark.parametrize("text", ["", "soon", "-5", "²", DATE.replace("2027", "1999"), DATE.replace("2027", "9" * 30)])
def test_a_header_without_a_time_to_come_is_ignored(text):
    proxy = Proxy()
    proxy.refuse(2, 429, {"Retry-After": text})
    assert 0 == proxy.outcome(proxy.client.count("a"), 1)


@pytest.mark.parametrize("text", ["3600", "9" * 5000])
def test_a_call_tries_again_before_its_deadline(text):
    proxy = Proxy()
    proxy.refuse(1, 503, {"Retry-After": text})
    assert 0 == proxy.outcome(proxy.client.count("a"))
    proxy.refuse(99, 429, {"Retry-After": text})
    assert isinstance(proxy.outcome(proxy.client.increment("a")), Unavailable)
    assert len(proxy.refused_at) < 9


def test_a_call_does_not_wait_for_a_proxy_while_another_endpoint_has_an_election():
    proxy = Proxy()
    cluster = proxy.cluster
    client = client_on(cluster, cluster.nodes[:2])
    proxy.refuse(1, 429, {"Retry-After": "9"})
    cluster.faults.append(cluster.say(503, "no_leader", "not done"))
    assert 0 == outcome_of(cluster, client.count("a"), 1)


@pytest.mark.parametrize("status", STATUSES)
def test_a_write_without_a_session_is_only_repeated_after_429(status):
    """With the others, the proxy may have passed it on."""
    proxy = Proxy(idempotent=False)
    proxy.refuse(1, status, {"Retry-After": "1"})
    outcome = proxy.outcome(proxy.client.increment("a"))
    assert 1 == outcome if status == 429 else isinstance(outcome, OutcomeUnknown)


def test_429_does_not_settle_an_earlier_attempt():
    proxy = Proxy()
    assert 1 == proxy.outcome(proxy.client.increment("a"))
    proxy.cluster.faults.append(proxy.cluster.lose_answer)
    proxy.refuse(2, 429)
    assert 2 == proxy.outcome(proxy.client.increment("a"))
    proxy.cluster.faults.append(proxy.cluster.lose_answer)
    proxy.refuse(99, 429, {"Retry-After": "1"})
    assert isinstance(proxy.outcome(proxy.client.increment("a")), OutcomeUnknown)


@needs_posix
def test_a_date_without_a_zone_is_in_utc(monkeypatch):
    proxy = Proxy()
    try:
        with monkeypatch.context() as patched:
            patched.setenv("TZ", "JST-9")
            time.tzset()
            proxy.refuse(2, 503, {"Retry-After": "Sun Nov  6 08:49:40 1994", "Date": "Sun, 06 Nov 1994 08:49:37 GMT"})
            assert 0 == proxy.outcome(proxy.client.count("a"))
    finally:
        time.tzset()
    assert [3] == [int(seconds) for seconds in proxy.pauses()]
