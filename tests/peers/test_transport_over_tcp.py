"""Two transports over real TCP: what a fake network cannot show."""

from collections.abc import AsyncIterator, Callable, Sequence
from dataclasses import dataclass

import pytest
import pytest_twisted
from twisted.internet import reactor
from twisted.internet.defer import Deferred, maybeDeferred, succeed
from twisted.internet.endpoints import clientFromString, serverFromString

from hraft import limits
from hraft.peers.interface import ForwardedResult, ForwardProposal, PeerIdentity, Receivers
from hraft.peers.transport import AmpTransport
from hraft.raft.codec import new_entry
from hraft.raft.types import AppendEntries, EntryKind, Envelope, TimeoutNow


class Arrivals:
    """What arrived, and Deferreds that wait for more of it."""

    def __init__(self) -> None:
        self.messages: list[Envelope] = []
        self._waiting: list[tuple[Callable[[], bool], Deferred[None]]] = []

    def add(self, envelopes: Sequence[Envelope]) -> None:
        self.messages += envelopes
        for waiting in list(self._waiting):
            if waiting[0]():
                self._waiting.remove(waiting)
                waiting[1].callback(None)

    def until(self, condition: Callable[[], bool]) -> Deferred[None]:
        deferred: Deferred[None] = Deferred()
        self._waiting.append((condition, deferred))
        return deferred


@dataclass
class Loopback:
    """Two nodes that listen on 127.0.0.1; only the first one dials."""

    first: AmpTransport
    second: AmpTransport
    second_address: str
    #: What the second node received.
    received: Arrivals


@pytest_twisted.async_yield_fixture
async def loopback() -> AsyncIterator[Loopback]:
    """Start two transports, and close their connections and ports afterwards."""
    transports, ports, received = [], [], Arrivals()
    for name in ("n1", "n2"):
        identity = PeerIdentity("c1", name, f"{name}:80")
        transport = AmpTransport(reactor, identity, lambda address: clientFromString(reactor, address), lambda: 0.0)
        ports.append(await serverFromString(reactor, "tcp:0:interface=127.0.0.1").listen(transport.factory))
        transport.start(Receivers(received.add, print, lambda sender, request: succeed(ForwardedResult(7, b'"done"'))))
        transports.append(transport)
    address = f"tcp:127.0.0.1:{ports[1].getHost().port}"
    transports[0].set_peers({"n2": address})
    yield Loopback(*transports, address, received)
    for transport in transports:
        await maybeDeferred(transport.stop)
    for port in ports:
        await port.stopListening()


@pytest_twisted.ensureDeferred
async def test_both_ends_set_tcp_nodelay(loopback: Loopback) -> None:
    """With it at one end only, small answers wait 40 ms for a delayed acknowledgement."""
    loopback.first.send(Envelope("n1", "n2", TimeoutNow(1)))
    await loopback.received.until(lambda: bool(loopback.received.messages))
    ends = [*loopback.first._dialled, *loopback.second._accepted.connections]
    assert 2 == len(ends)
    for end in ends:
        assert end.transport.getTcpNoDelay()
        assert end.transport.getTcpKeepAlive()


@pytest.mark.scenario("O2", "O5")
@pytest_twisted.ensureDeferred
async def test_large_and_small_messages_arrive_whole_and_in_order(loopback: Loopback) -> None:
    """Through Twisted's own flow control, which pauses and resumes the producer."""
    sent = []
    for number, size in enumerate((10, limits.REQUEST_BODY_BYTES, 70_000, 3 * limits.REQUEST_BODY_BYTES, 1), 1):
        entry = new_entry(number, 1, EntryKind.COMMAND, b'"' + b"x" * size + b'"')
        sent.append(Envelope("n1", "n2", AppendEntries(1, number - 1, 1, (entry,), 0)))
    for envelope in sent:
        loopback.first.send(envelope)
    await loopback.received.until(lambda: len(loopback.received.messages) == len(sent))
    assert sent == loopback.received.messages


@pytest_twisted.ensureDeferred
async def test_calls_and_dial_back(loopback: Loopback) -> None:
    """Both over the sockets that production uses."""
    result = await loopback.first.call("n2", ForwardProposal(b"1", 1))
    assert ForwardedResult(7, b'"done"') == result
    assert PeerIdentity("c1", "n2", "n2:80") == await loopback.first.dial_back(loopback.second_address)
