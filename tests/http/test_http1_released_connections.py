"""A closed connection releases its memory at once, in every state."""

from collections.abc import Callable, Iterator

import pytest

import twisted
from hraft import limits
from hraft.kv.commands import Set
from tests.support.cycles import cyclic_garbage
from tests.support.web_doubles import SiteHarness, get, post, tls

LARGE = b"x" * 100_000
POINTS = {
    "before a request": b"",
    "in the headers": b"GET /key/foo HTTP/1.1\r\nHos",
    "in a body": post(LARGE)[:-1],
    "in a chunked body": b"POST /key HTTP/1.1\r\nHost: h\r\nTransfer-Encoding: chunked\r\n\r\n%x\r\n%b" % (len(LARGE), LARGE[1:]),
    "while a write waits": post(b'{"foo":"%b"}' % LARGE),
    "while a read waits": get("/v1/kv/foo"),
    "while a write waits and more has been sent": post(b"{}") + post(LARGE),
    "after an answer": get("/status"),
    "after an error": get("/nowhere"),
    "after nonsense": b"\0\1\2\r\n\r\n",
    "after a body that is too large": b"POST /key HTTP/1.1\r\nHost: h\r\nContent-Length: 99999999\r\n\r\n" + LARGE,
    "with an unread answer": get("/v1/kv/large?level=stale") * 5,
    "in a watch": get("/v1/watch?level=stale&prefix="),
    "in an unread watch": get("/v1/watch?level=stale&prefix=&since=0"),
    "before a watch begins": get("/v1/watch?prefix="),
    "in the events of the dashboard": get("/v1/events"),
    "before a backup begins": get("/v1/snapshot"),
}


@pytest.fixture(params=["plain", "TLS"])
def served(request: pytest.FixtureRequest) -> Iterator[SiteHarness]:
    """A site that is used in one of the ways that a node's is."""
    before, tls["is_used"] = tls["is_used"], request.param == "TLS"
    served = SiteHarness()
    served.node.put(Set(b"large", LARGE))
    yield served
    tls["is_used"] = before


def connect_and_hang_up(served: SiteHarness, data: bytes, meanwhile: Callable[[], object] = lambda: None) -> None:
    """One client, as a real transport treats it: one that is lost forgets its protocol and its producer."""
    client = served.connect()
    served.clients.clear()
    client.transport.is_slow_to_send = True
    if data:
        client.send(data)
    meanwhile()
    if client.transport.producer is not None:
        client.transport.producer.stopProducing()
    if client.transport.connected:
        client.hang_up()
    client.transport.protocol = None
    client.transport.producer = None
    for asked in served.node.asked:
        asked.answer.cancel()
    served.node.asked.clear()
    served.clock.advance(limits.REQUEST_TIMEOUT_SECONDS)


@pytest.mark.parametrize("point", POINTS)
def test_released_without_a_garbage_collection(served: SiteHarness, point: str) -> None:
    """1,500 connections that ended in the middle of a body would occupy 1.4 GiB."""
    served.node.at_once = False
    connect_and_hang_up(served, POINTS[point])  # Objects that are created only once exist from now on.
    assert_nothing_is_kept(lambda: connect_and_hang_up(served, POINTS[point]))


@pytest.mark.parametrize("point", ["in a watch", "in an unread watch"])
def test_a_watch_that_the_node_ends_is_released(served: SiteHarness, point: str) -> None:
    def lose_the_leader() -> None:
        assert 1 == served.watchers_count
        served.node.fake_leaderless_seconds = limits.WATCH_LEADERLESS_SECONDS
        served.clock.advance(1.0)
        served.node.fake_leaderless_seconds = 0.0
        assert 0 == served.watchers_count

    connect_and_hang_up(served, POINTS[point], lose_the_leader)
    assert_nothing_is_kept(lambda: connect_and_hang_up(served, POINTS[point], lose_the_leader))


def assert_nothing_is_kept(scenario: Callable[[], object]) -> None:
    kept = cyclic_garbage(scenario)
    allowed: set[str] = set()
    if (twisted.version.major, twisted.version.minor) < (26, 10):
        # Twisted's own TLS connections refer to themselves there, and leave memory to the garbage collection.
        # They keep their factory and its share of a turn, which these tests create for each client.
        allowed = {name for name in kept if name.startswith("hraft.net.tls_connection.")} | {"hraft.time_budget.TimeBudget"}
        if tls["is_used"]:
            allowed |= {name for name in kept if not name.startswith("hraft.")} - {"large data"}
    assert kept <= allowed
