"""The collections that really happen in the process of a node with many clients."""

import gc
from collections.abc import Iterator
from typing import Any

import pytest

from hraft.server import tap
from hraft.server.service import HraftService
from tests.support.manual_thread import NullReactor
from tests.support.web_doubles import Client, get

pytestmark = pytest.mark.edge

PORTS = (
    *("--haddr", "tcp:11000:interface=127.0.0.1", "--haddr-adv", "127.0.0.1:11000"),
    *("--raddr", "tcp:12000:interface=127.0.0.1", "--raddr-adv", "127.0.0.1:12000"),
    "--insecure",  # The ports of NullReactor claim to listen on all interfaces.
)
#: With their watches, they are many.
CONNECTIONS_COUNT = 300


@pytest.fixture
def generations(monkeypatch: pytest.MonkeyPatch) -> Iterator[list[int]]:
    """The generation of each collection."""
    seen: list[int] = []

    def record(phase: str, details: dict[str, int]) -> None:
        if phase == "start":
            seen.append(details["generation"])

    monkeypatch.setattr(tap, "reload_on_hangup", lambda *_: None)
    thresholds = gc.get_threshold()
    gc.callbacks.append(record)
    yield seen
    gc.callbacks.remove(record)
    gc.set_threshold(*thresholds)
    gc.unfreeze()
    gc.enable()


def options() -> tap.Options:
    parsed = tap.Options()
    parsed.parseOptions([*PORTS, "--inmem"])
    return parsed


def watching_clients(service: HraftService, reactor: NullReactor) -> list[Client]:
    reactor.pump([0.1] * 20)
    clients = [Client(service._api.site) for _ in range(CONNECTIONS_COUNT)]
    for client in clients:
        client.send(get("/v1/watch?level=stale&key=a"))
        reactor.advance(0)
    reactor.advance(0.1)
    assert {b"HTTP/1.1 200"} == {client.received()[:12] for client in clients}
    return clients


def test_a_node_with_many_clients_never_visits_old_objects(generations: list[int]) -> None:
    reactor = NullReactor()
    process: Any = tap.makeService(options(), reactor)
    process.startService()
    [service] = process
    watching_clients(service, reactor)
    gc.collect()  # Python postpones a full collection if the last one has found many objects.
    generations.clear()
    requests: list[object] = []
    for _ in range(30):
        requests.append([[] for _ in range(50_000)])
        reactor.advance(0.1)
    assert set() == set(generations) - {0}


def test_the_schedule_follows_the_number_of_clients(generations: list[int]) -> None:
    reactor = NullReactor()
    process: Any = tap.makeService(options(), reactor)
    process.startService()
    [service] = process
    clients = watching_clients(service, reactor)
    assert not gc.isenabled()
    generations.clear()
    reactor.pump([0.02] * 50)
    assert 8 <= len(generations) <= 10
    for client in clients:
        client.hang_up()
    reactor.pump([0.1] * 5)
    assert gc.isenabled()


def test_the_schedule_needs_no_timer_of_its_own(generations: list[int]) -> None:
    """Each timer wakes an idle node."""
    own, embedding = NullReactor(), NullReactor()
    tap.makeService(options(), own).startService()
    HraftService(embedding, options().settings).startService()
    for reactor in (own, embedding):
        reactor.pump([0.1] * 20)
    assert len(embedding.getDelayedCalls()) == len(own.getDelayedCalls())


def test_an_embedded_node_leaves_the_collector_alone(generations: list[int]) -> None:
    reactor, thresholds = NullReactor(), gc.get_threshold()
    service = HraftService(reactor, options().settings)
    service.startService()
    watching_clients(service, reactor)
    assert gc.isenabled()
    assert thresholds == gc.get_threshold()
