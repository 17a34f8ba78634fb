"""`GET /v1/requests`."""

import json
from typing import Any

import pytest

from hraft.web.access_log import Observer
from tests.support.users_doubles import GuardedSite
from tests.support.web_doubles import Client


class Counting:
    """A client that waits for /v1/requests."""

    def __init__(self, site: GuardedSite, seconds: int = 2) -> None:
        self._site = site
        self._seconds = seconds
        self.client: Client = site.begin("GET", f"/v1/requests?seconds={seconds}", who="admin")

    def result(self) -> Any:
        self._site.served.clock.advance(self._seconds)
        return json.loads(self.client.received().partition(b"\r\n\r\n")[2])


@pytest.fixture
def observers() -> list[Observer]:
    return []


@pytest.fixture
def site(observers: list[Observer]) -> GuardedSite:
    return GuardedSite(observers=observers)


def names(uses: list[dict[str, Any]]) -> dict[str, int]:
    return {use["name"]: use["count"] for use in uses}


def test_requests_are_counted_by_client_route_and_folder(site: GuardedSite) -> None:
    """Clients, routes and folders, each with the number of its requests. The keys of a transaction are in its body."""
    site.ask("GET", "/v1/kv/web/a", who="web")
    counting = Counting(site)
    for _ in range(3):
        site.ask("GET", "/v1/kv/web/a", who="web")
    site.ask("PUT", "/v1/kv/top", b"x", who="writer")
    site.ask("POST", "/v1/txn", b'{"then":[{"put":{"key":"web/a","value":"x"}},{"get":{"key":"shared/a"}}]}', who="web")
    site.ask("GET", "/v1/kv?prefix=", who="reader", If_Match="1")  # rejected
    found = counting.result()
    assert (2, 6) == (found["seconds"], found["count"])
    assert {"web 192.0.2.1": 4, "writer 192.0.2.1": 1, "reader 192.0.2.1": 1} == names(found["clients"])
    expected = {"GET /v1/kv/{key}": 3, "PUT /v1/kv/{key}": 1, "POST /v1/txn": 1, "GET /v1/kv": 1}
    assert expected == names(found["routes"])
    assert {"web/": 4, "top": 1, "shared/": 1} == names(found["prefixes"])


def test_the_slowest_requests(site: GuardedSite) -> None:
    """With what they asked for, so that a client can be found."""
    counting = Counting(site)
    site.node.at_once = False
    slow = site.begin("PUT", "/v1/kv/a%2Fb%FF", b"x", who="writer")
    site.served.clock.advance(0.5)
    slow.hang_up()
    assert [{"ms": 500.0, "method": "PUT", "path": "/v1/kv/a/b\\xff", "client": "writer 192.0.2.1", "status": 503}] == (
        counting.result()["slowest"]
    )


def test_nothing_is_counted_without_a_client(site: GuardedSite, observers: list[Observer]) -> None:
    """Also when it disconnects while it waits."""
    first, second = Counting(site), Counting(site)
    assert 2 == len(observers)
    first.client.hang_up()
    assert 1 == len(observers)
    second.result()
    assert [] == observers


def test_only_admins_see_it(site: GuardedSite) -> None:
    """The result has keys and users."""
    assert {403} == {site.ask("GET", "/v1/requests", who=who).status for who in ("reader", "writer", "web")}
