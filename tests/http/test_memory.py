"""What clients make a node keep is bounded for all of them together, and strangers make it keep nothing."""

from base64 import b64encode
from collections.abc import Iterator
from typing import Any

import pytest
from twisted.internet.defer import Deferred

from hraft.http.http1 import ANSWER_PORTION_BYTES, ANSWER_PORTIONS_COUNT, REFUSED_LINGER_SECONDS
from hraft.http.memory import UNCOUNTED_BYTES, MemoryBudget
from hraft.kv.commands import Set
from tests.support.users_doubles import EVERYBODY, GuardedSite
from tests.support.web_doubles import Client, SiteHarness, get, post

LARGE = b"x" * 1_000_000


@pytest.fixture
def served() -> Iterator[SiteHarness]:
    """A node whose clients may make it keep four large bodies or answers."""
    served = SiteHarness()
    served.site.memory.limit_bytes = 4_100_000
    served.node.is_fresh = True
    served.node.put(Set(b"large", LARGE))
    yield served
    for client in served.clients:
        if client.transport.connected:
            client.hang_up()
    assert served.site.memory.used_bytes == 0


def status_and_code(client: Client) -> tuple[int, str]:
    """Return the status and the error code of the last response."""
    head, _, body = client.transport.value().rpartition(b"HTTP/1.1 ")[2].partition(b"\r\n\r\n")
    return int(head[:3]), body.partition(b'"code":"')[2].partition(b'"')[0].decode()


def connected(served: SiteHarness, data: bytes, is_reading: bool = True) -> Client:
    client = served.connect()
    client.transport.is_slow_to_send = not is_reading
    for start in range(0, len(data), 65536):  # As a real transport hands it in.
        client.send(data[start : start + 65536])
    return client


def test_partial_bodies(served: SiteHarness) -> None:
    """Small requests continue, and large ones resume when a client has disconnected."""
    slow = [connected(served, post(LARGE)[:-1]) for _ in range(4)]
    assert status_and_code(connected(served, post(LARGE)[:-1])) == (503, "memory_full")
    assert status_and_code(connected(served, post(b'{"a":"b"}'))) == (200, "")
    slow[0].hang_up()
    assert status_and_code(connected(served, post(b'{"a":"%b"}' % LARGE))) == (200, "")


def test_unread_answers(served: SiteHarness) -> None:
    """A client that reads gets all of a large answer, one that does not is counted, and small answers are not refused."""
    slow = [connected(served, get("/v1/kv/large"), is_reading=False) for _ in range(4)]
    refused = connected(served, get("/v1/kv/large") + get("/v1/kv/missing"), is_reading=False)
    assert status_and_code(refused) == (404, "key_not_found")
    assert b'"code":"memory_full"' in refused.transport.value()
    body = b""
    while data := slow[0].received():
        body += data
    assert LARGE in body
    assert status_and_code(connected(served, get("/v1/kv/large"), is_reading=False)) == (200, "")


def test_a_client_that_reads_fast_does_not_stop_the_others() -> None:
    """Its transport is never full, but it gets a very large response in several turns; its next request waits until then."""
    served = SiteHarness()
    served.node.put(Set(b"large", LARGE * 9))
    for is_patient in (True, False):
        client = connected(served, get("/key/large?level=stale") + get("/key/missing?level=stale"))
        parts = [client.received()]
        assert 0 < len(parts[0]) < ANSWER_PORTIONS_COUNT * ANSWER_PORTION_BYTES + 2_000
        while is_patient and parts[-1]:
            served.clock.advance(0)
            parts.append(client.received())
        if is_patient:
            assert LARGE * 9 in b"".join(parts)
            assert b'{"missing":""}' in b"".join(parts[1:])
        client.hang_up()
        served.clock.advance(0)
        assert served.site.memory.used_bytes == 0
        assert not served.clock.getDelayedCalls()


def test_an_unread_answer_to_a_write(served: SiteHarness) -> None:
    """The write was done, so the response must not invite a retry."""
    for _ in range(4):
        connected(served, get("/v1/kv/large"), is_reading=False)
    put = post(b"new", path="/v1/kv/large?prev").replace(b"POST", b"PUT")
    assert status_and_code(connected(served, put, is_reading=False)) == (503, "outcome_unknown")
    record = served.node.state_machine.get(b"large")
    assert record is not None and record.value == b"new"


def test_messages_for_slow_watchers(served: SiteHarness) -> None:
    """Watchers share one copy of a message. A watcher that exceeds the memory budget is disconnected, and can resume."""
    watch = get("/v1/watch?level=stale&prefix=")
    slow = [connected(served, watch, is_reading=False) for _ in range(20)]
    served.node.change(Set(b"a", LARGE * 2))
    served.clock.advance(0)
    assert UNCOUNTED_BYTES < served.site.memory.used_bytes < 3 * len(LARGE)
    assert all(client.transport.connected for client in slow)
    served.site.memory.limit_bytes = 0
    late = connected(served, watch, is_reading=False)
    served.node.change(Set(b"a", LARGE))
    served.clock.advance(0)
    assert late.is_closed


def test_a_budget_counts_what_is_shared_once() -> None:
    """However many refer to it, and until the last has gone."""
    budget, message = MemoryBudget(100), bytes(60)
    assert budget.share(message) and budget.share(message) and budget.hold("one", 40)
    assert (100, False, False) == (budget.used_bytes, budget.hold("two", 1), budget.hold("one", 41))
    budget.unshare(message)
    assert budget.used_bytes == 100
    budget.unshare(message)
    assert (40, True) == (budget.used_bytes, budget.hold("one", 100))


# --- authentication before the body ---------------------------------------------------------------


@pytest.fixture
def guarded() -> GuardedSite:
    """A node with users."""
    return GuardedSite()


def begin(site: GuardedSite, method: str, target: str, who: str, body: bytes = b"") -> Client:
    """The headers of a request whose body does not come, or not all of it."""
    said = EVERYBODY[who]
    lines = [f"{method} {target} HTTP/1.1", "Host: localhost", "Content-Length: 1000"]
    lines += [] if said is None else [f"Authorization: {said}"]
    client = site.served.connect()
    client.send("\r\n".join([*lines, "", ""]).encode() + body)
    return client


@pytest.mark.parametrize(
    ("method", "target", "who", "expected"),
    [
        ("POST", "/key", "nobody", (401, "unauthorized")),
        ("POST", "/key", "wrong", (401, "unauthorized")),
        ("POST", "/key", "reader", (403, "forbidden")),
        ("POST", "/join", "writer", (403, "forbidden")),
        ("POST", "/v1/txn", "nobody", (401, "unauthorized")),
        ("PUT", "/v1/kv/other/a", "web", (403, "forbidden")),
        ("GET", "/livez", "nobody", (401, "unauthorized")),
        ("POST", "/nowhere", "nobody", (401, "unauthorized")),
    ],
)
def test_refused_before_the_body_arrives(
    guarded: GuardedSite, method: str, target: str, who: str, expected: tuple[int, str]
) -> None:
    """The node must not buffer up to 1 MiB for an unauthenticated client."""
    client = begin(guarded, method, target, who)
    assert status_and_code(client) == expected
    guarded.served.clock.advance(REFUSED_LINGER_SECONDS)
    assert client.is_closed


def test_a_user_is_asked_for_the_body(guarded: GuardedSite) -> None:
    """Where it is not known yet which keys are written, too."""
    for method, target, who in (("POST", "/key", "web"), ("PUT", "/v1/kv/web/a", "web"), ("POST", "/v1/txn", "writer")):
        client = begin(guarded, method, target, who)
        assert client.received() == b""
        client.send(bytes(1000))
        assert status_and_code(client)[0] in (200, 400)


@pytest.mark.parametrize(("password", "expected"), [("sesame:street", 200), ("wrong", 401)])
def test_nothing_is_read_while_a_password_is_hashed(password: str, expected: int) -> None:
    """That takes a while, in which a stranger could send much."""
    hashing: list[tuple[Deferred[Any], Any]] = []

    def later(function: Any, *arguments: Any) -> Deferred[Any]:
        hashing.append((Deferred(), lambda: function(*arguments)))
        return hashing[-1][0]

    site = GuardedSite(run_in_thread=later)
    client = site.served.connect()
    login = b64encode(f"admin:{password}".encode()).decode()
    client.send(f"PUT /v1/kv/a HTTP/1.1\r\nHost: localhost\r\nAuthorization: Basic {login}\r\nContent-Length: 9\r\n\r\n".encode())
    assert ("paused", 1) == (client.transport.producerState, len(hashing))
    deferred, function = hashing[0]
    deferred.callback(function())
    assert client.transport.producerState == "producing"
    client.send(b"value 123")
    assert status_and_code(client)[0] == expected


def test_a_client_that_hangs_up_while_its_password_is_hashed() -> None:
    """Nothing of it is left, so the node can stop."""
    hashing: list[Deferred[Any]] = []

    def later(function: Any, *arguments: Any) -> Deferred[Any]:
        hashing.append(Deferred())
        return hashing[-1].addCallback(lambda _: function(*arguments))

    site = GuardedSite(run_in_thread=later)
    client = site.served.connect()
    login = b64encode(b"admin:wrong").decode()
    client.send(f"PUT /v1/kv/a HTTP/1.1\r\nHost: localhost\r\nAuthorization: Basic {login}\r\nContent-Length: 9\r\n\r\n".encode())
    client.hang_up()
    hashing[0].callback(None)
    assert site.served.site.drained().called
    assert site.served.clock.getDelayedCalls() == []
