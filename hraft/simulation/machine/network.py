"""The simulated network: it implements `hraft.peers.interface.Transport` on a virtual clock, with losses, delays and partitions.

All randomness comes from one `random.Random`, so the same seed and calls give the same faults. Messages are passed as objects;
their encoding is not simulated.

    network = Network(clock, Random(7), Faults(loss_chance=0.1, delay_seconds=(0.001, 0.05)))
    transport = network.transport(identity, "node0:12000")
    network.cut("node0", "node1")       # one direction; see also `partition`, `narrow` and `heal`

As over TCP, requests (`call`) are not lost one by one: they fail when a process stops or a link is cut.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from random import Random
from typing import Any

from twisted.internet.defer import Deferred, fail, succeed
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.python.failure import Failure

from hraft.errors import HraftError, OutcomeUnknown, PeerUnreachable, WrongPeer
from hraft.peers.interface import (
    FORWARD_TIMEOUT_SECONDS,
    PEER_DIAL_TIMEOUT_SECONDS,
    ChunkEnvelope,
    PeerIdentity,
    PeerRequest,
    Receivers,
)
from hraft.raft.types import Envelope
from hraft.simulation.machine.throttled_link import QueuedMessage, ThrottledLink, size_on_link

#: One direction between two nodes: the node ids of the sender and the receiver.
Link = tuple[str, str]


@dataclass(frozen=True, slots=True)
class Faults:
    """The network faults that can affect each message between nodes.

    `loss_chance` and `duplicate_chance` are probabilities from 0 to 1. `delay_seconds` is the lowest and the highest delay of a
    message. A wide range of delays reorders messages.
    """

    loss_chance: float = 0.0
    duplicate_chance: float = 0.0
    delay_seconds: tuple[float, float] = (0.001, 0.001)


class Network:
    """The links between all nodes. `faults` may be replaced at any time."""

    def __init__(self, clock: IReactorTime, random: Random, faults: Faults | None = None) -> None:
        self.clock = clock
        self.faults = faults or Faults()
        #: A filter that is called with every message that is sent. If the filter returns False, the message is dropped. Requests
        #: (`call`) and their responses bypass the filter.
        self.lets_pass: Callable[[Envelope | ChunkEnvelope], bool] = lambda envelope: True
        #: Set at the end of a simulation. While it is true, `cut_links`, `clog`, `delay` and `narrow` have no effect.
        self.is_reliable = False
        self._random = random
        self._cut: set[Link] = set()
        #: The cut links whose nodes know that their connection is closed. On the other cut links, the peer merely goes silent.
        self._closed: set[Link] = set()
        #: For each link that `clog` has blocked, the callbacks that deliver the messages held back on it.
        self._clogged: dict[Link, list[Callable[[], None]]] = {}
        #: The extra delay of each link, which is added to the usual random delay.
        self._delays_seconds: dict[Link, float] = {}
        #: The distance of each remote node from the main site, as a delay in one direction. `heal` does not change the distances.
        self.distances_seconds: dict[str, float] = {}
        self._narrow: dict[Link, ThrottledLink] = {}
        self._listening: dict[str, SimulatedTransport] = {}

    def transport(self, identity: PeerIdentity, address: str) -> SimulatedTransport:
        """Return a transport that is reachable at `address` while it runs."""
        return SimulatedTransport(self, identity, address)

    # --- partitions ------------------------------------------------------------------------------

    def cut(self, sender: str, to: str) -> None:
        """Drop all traffic from the node `sender` to the node `to`. The opposite direction is not affected."""
        self.cut_links([(sender, to)])

    def cut_links(self, links: Iterable[Link]) -> None:
        if not self.is_reliable:
            self._cut.update(links)

    def close_connections(self, links: Iterable[Link]) -> None:
        """Let the nodes notice those of these links that are cut in both directions, as if a firewall had sent a reset."""
        self._closed.update((sender, to) for sender, to in links if self.is_cut(sender, to) and self.is_cut(to, sender))

    def is_closed(self, sender: str, to: str) -> bool:
        return (sender, to) in self._closed and (to, sender) in self._closed

    def restore_links(self, links: Iterable[Link]) -> None:
        self._cut.difference_update(links)
        self._closed &= self._cut

    def isolate(self, node_id: str, others: Iterable[str]) -> None:
        """Cut the links between a node and the others, in both directions."""
        self.cut_links(links_between([node_id], [other for other in others if other != node_id]))

    def partition(self, *groups: Iterable[str]) -> None:
        """Cut all links between nodes of different groups."""
        parts = [tuple(group) for group in groups]
        for part in parts:
            for node_id in part:
                self.isolate(node_id, [other for group in parts if group is not part for other in group])

    def is_cut(self, sender: str, to: str) -> bool:
        return (sender, to) in self._cut

    def clog(self, link: Link) -> None:
        """Hold back everything on this link until `unclog`. Nothing is lost."""
        if not self.is_reliable:
            self._clogged.setdefault(link, [])

    def unclog(self, link: Link) -> None:
        """Deliver everything that was held back, at once."""
        for arrived in self._clogged.pop(link, []):
            self.clock.callLater(0.0, arrived)

    def delay(self, link: Link, seconds: float) -> None:
        """Delay all traffic on this link by an extra `seconds`, like a connection with a long send queue."""
        if not self.is_reliable:
            self._delays_seconds[link] = seconds

    def narrow(self, links: Iterable[Link], bytes_per_second: float) -> None:
        """Limit the bandwidth of these links until `widen` is called. Excess data is queued, and nothing is lost."""
        if not self.is_reliable:
            for link in links:
                self._narrow.setdefault(link, ThrottledLink(self.clock, bytes_per_second)).bytes_per_second = bytes_per_second

    def widen(self, links: Iterable[Link]) -> None:
        for link in links:
            if link in self._narrow:
                self._narrow.pop(link).flush()

    @property
    def crossed_bytes(self) -> int:
        """The total number of bytes that have crossed the currently bandwidth-limited links since they were limited."""
        return sum(link.crossed_bytes for link in self._narrow.values())

    def heal(self) -> None:
        """Restore all links."""
        self.widen(list(self._narrow))
        self._delays_seconds.clear()
        self._cut.clear()
        self._closed.clear()
        for link in list(self._clogged):
            self.unclog(link)

    # --- for the transports ----------------------------------------------------------------------

    def listen(self, transport: SimulatedTransport) -> None:
        if transport.address in self._listening:
            raise ValueError(f"another node listens at {transport.address} already")
        self._listening[transport.address] = transport

    def stop_listening(self, transport: SimulatedTransport) -> None:
        if self._listening.get(transport.address) is transport:
            del self._listening[transport.address]

    def at(self, address: str) -> SimulatedTransport | None:
        """Return the transport that listens at an address."""
        return self._listening.get(address)

    def listening(self) -> tuple[SimulatedTransport, ...]:
        return tuple(self._listening.values())

    def carry(self, sender: SimulatedTransport, to: SimulatedTransport, envelope: Envelope | ChunkEnvelope) -> None:
        """Send one message across the network, which may lose, delay or duplicate it according to `faults`."""
        if not self.lets_pass(envelope) or self._random.random() < self.faults.loss_chance:
            return
        copies_count = 2 if self._random.random() < self.faults.duplicate_chance else 1
        is_bulk = isinstance(envelope, ChunkEnvelope)
        for _ in range(copies_count):
            self.transmit(sender, to, envelope.message, lambda: to.receive(envelope), is_bulk)

    def transmit(
        self,
        sender: SimulatedTransport,
        to: SimulatedTransport,
        message: object,
        deliver: Callable[[], None],
        is_bulk: bool = False,
    ) -> None:
        """Schedule `deliver` through `deliver_later`. On a bandwidth-limited link, first wait until `message` has been sent."""
        narrow = self._narrow.get((sender.node_id, to.node_id))
        if narrow is None:
            self.deliver_later(sender, to, deliver)
            return
        waiting = QueuedMessage(
            size_on_link(message),
            is_connected=lambda: sender.is_listening and to.is_listening,
            crossed=lambda: self.deliver_later(sender, to, deliver),
            partly_crossed=lambda: self.deliver_later(sender, to, lambda: to.receive_part(sender.node_id)),
        )
        narrow.add(waiting, is_bulk)

    def is_chunk_in_flight(self, link: Link) -> bool:
        return link in self._narrow and bool(self._narrow[link].bulk)

    def deliver_later(self, sender: SimulatedTransport, to: SimulatedTransport, deliver: Callable[[], None]) -> None:
        """Call `deliver` after a random delay, unless the link is cut or one of the processes has stopped by then."""
        link = (sender.node_id, to.node_id)

        def arrived() -> None:
            if not sender.is_listening or not to.is_listening or link in self._cut:
                return
            waiting = self._clogged.get(link)
            if waiting is not None:
                waiting.append(arrived)
            else:
                deliver()

        seconds = self._random.uniform(*self.faults.delay_seconds) + self._delays_seconds.get(link, 0.0)
        if self.distances_seconds:
            seconds += abs(self.distances_seconds.get(sender.node_id, 0.0) - self.distances_seconds.get(to.node_id, 0.0))
        self.clock.callLater(seconds, arrived)


def links_between(some: Iterable[str], others: Iterable[str]) -> list[Link]:
    """Return the links between each node of the first group and each of the second, in both directions."""
    others = list(others)
    return [link for one in some for other in others for link in ((one, other), (other, one))]


class SimulatedTransport:
    """The transport of one node, from its start to its stop."""

    def __init__(self, network: Network, identity: PeerIdentity, address: str) -> None:
        self.identity = identity
        self.address = address
        self.is_listening = False
        self._network = network
        self._receivers: Receivers | None = None
        self._peers: dict[str, str] = {}
        self._suggested: dict[str, str] = {}
        self._http_addresses: dict[str, str] = {}
        #: The pending requests. This dict serves as an ordered set, because the order of a real set would differ from run to run.
        self._requests: dict[_PendingRequest, None] = {}

    @property
    def node_id(self) -> str:
        return self.identity.node_id

    # --- hraft.peers.interface.Transport ---------------------------------------------------------

    def start(self, receivers: Receivers) -> None:
        self._receivers = receivers
        self.is_listening = True
        self._network.listen(self)

    def set_peers(self, addresses: Mapping[str, str]) -> None:
        self._peers = dict(addresses)

    def suggest_address(self, peer: str, address: str) -> None:
        self._suggested[peer] = address

    def is_connected(self, peer: str) -> bool:
        return self.connection_to(peer) is not None and not self._network.is_closed(self.node_id, peer)

    def recent_pings_seconds(self, peer: str) -> Sequence[float]:
        """Return no durations, because simulated nodes send no pings."""
        return ()

    def send(self, envelope: Envelope) -> None:
        self._send(envelope)

    def send_chunk(self, envelope: ChunkEnvelope) -> None:
        self._send(envelope)

    def is_chunk_in_flight(self, peer: str) -> bool:
        return self._network.is_chunk_in_flight((self.node_id, peer))

    def call(self, to: str, request: PeerRequest[Any]) -> Deferred[Any]:
        return _PendingRequest(self._network, self, to, request).response

    def dial_back(self, address: str) -> Deferred[PeerIdentity]:
        """Return a Deferred for the identity of the node that listens at `address`.

        The Deferred succeeds or fails at once, unless the link is cut. In that case it fails after the dial timeout.
        """
        other = self._network.at(address)
        if other is None:
            return fail(PeerUnreachable(f"no node listens at {address}"))
        if self._network.is_cut(self.node_id, other.node_id) or self._network.is_cut(other.node_id, self.node_id):
            return self._time_out(PeerUnreachable(f"no response from {address}"))
        if other.identity.cluster_id != self.identity.cluster_id:
            return fail(WrongPeer(f"{address} belongs to cluster {other.identity.cluster_id}, not {self.identity.cluster_id}"))
        return succeed(other.identity)

    def disconnect(self, node_id: str) -> None:
        """Do nothing, because the simulation has no connections to close.

        Instead, `receive` checks for each message whether its sender was removed from the cluster.
        """

    def identity_of(self, node_id: str) -> PeerIdentity | None:
        other = self.connection_to(node_id)
        return None if other is None else other.identity

    def http_address(self, node_id: str) -> str | None:
        return self._http_addresses.get(node_id)

    def stop(self) -> Deferred[None]:
        self.crash()
        return succeed(None)

    # --- for the network and its users -----------------------------------------------------------

    def crash(self) -> None:
        """Stop the transport, as when its process ends: receive nothing more, and fail all pending requests."""
        self.is_listening = False
        self._network.stop_listening(self)
        for request in list(self._requests):
            request.lose("the connection was closed")

    def connection_to(self, node_id: str) -> SimulatedTransport | None:
        """Return the transport of the peer `node_id`, or None if neither node has the address at which the other listens.

        Whether the link between the two nodes is cut makes no difference here.
        """
        found = self._dial(node_id)
        if found is not None:
            return found
        for other in self._network.listening():
            if other.node_id == node_id and other._dial(self.node_id) is self:
                return other
        return None

    def _dial(self, node_id: str) -> SimulatedTransport | None:
        if node_id not in self._peers:
            return None
        for address in (self._peers[node_id], self._suggested.get(node_id, "")):
            other = self._network.at(address)
            if other is not None and other.node_id == node_id:
                return other
        return None

    def receive(self, envelope: Envelope | ChunkEnvelope) -> None:
        """Pass a message to the node.

        If the sender was removed from the cluster, drop the message and try to notify the sender.
        """
        assert self._receivers is not None
        index = self._receivers.removal_of(envelope.sender)
        if index is not None:
            self._report_removal(envelope.sender, index)
            return
        sender = self.connection_to(envelope.sender)
        if sender is not None:
            self._http_addresses[envelope.sender] = sender.identity.http_address
        if isinstance(envelope, Envelope):
            self._receivers.messages((envelope,))
        else:
            self._receivers.chunk(envelope)

    def receive_part(self, sender: str) -> None:
        """Notify the node that some data from `sender` has arrived, and that more is on its way."""
        assert self._receivers is not None
        self._receivers.arriving(sender)

    def receive_request(self, sender: str, request: PeerRequest[Any]) -> Deferred[Any]:
        assert self._receivers is not None
        return self._receivers.request(sender, request)

    def receive_removal(self, index: int) -> None:
        """Notify the node that the log entry at `index` has removed it from the cluster."""
        if self.is_listening and self._receivers is not None:
            self._receivers.removed(index)

    def _report_removal(self, node_id: str, index: int) -> None:
        for other in self._network.listening():
            if other.node_id == node_id and not self._network.is_cut(self.node_id, node_id):
                self._network.clock.callLater(0, other.receive_removal, index)

    def _send(self, envelope: Envelope | ChunkEnvelope) -> None:
        to = self.connection_to(envelope.to)
        if to is not None and self.is_listening:
            self._network.carry(self, to, envelope)

    def _time_out(self, error: HraftError) -> Deferred[Any]:
        waiting: Deferred[Any] = Deferred(lambda _: timeout.cancel())
        timeout = self._network.clock.callLater(PEER_DIAL_TIMEOUT_SECONDS, waiting.errback, error)
        return waiting


class _PendingRequest:
    """A request to a peer, until its response arrives or is lost."""

    def __init__(self, network: Network, sender: SimulatedTransport, to: str, request: PeerRequest[Any]) -> None:
        self.response: Deferred[Any] = Deferred(lambda _: self._end())
        self._network = network
        self._sender = sender
        self._request = request
        self._is_over = False
        self._timeout: IDelayedCall | None = None
        other = sender.connection_to(to)
        if other is None or network.is_cut(sender.node_id, to):
            self._fail(PeerUnreachable(f"no connection to {to}"))
            return
        sender._requests[self] = None
        self._timeout = network.clock.callLater(FORWARD_TIMEOUT_SECONDS, self.lose, "no response in time")
        network.transmit(sender, other, request, lambda: self._arrived(other))

    def lose(self, reason: str) -> None:
        """Fail the request with OutcomeUnknown, because it was sent but no response has arrived."""
        self._fail(OutcomeUnknown(reason))

    def _arrived(self, other: SimulatedTransport) -> None:
        def respond(result: Any) -> None:
            self._network.transmit(other, self._sender, result, lambda: self._finish(result))

        other.receive_request(self._sender.node_id, self._request).addBoth(respond)

    def _finish(self, result: Any) -> None:
        if not self._is_over:
            self._end()
            if isinstance(result, Failure):
                self.response.errback(result)
            else:
                self.response.callback(result)

    def _fail(self, error: HraftError) -> None:
        if not self._is_over:
            self._end()
            self.response.errback(error)

    def _end(self) -> None:
        self._is_over = True
        self._sender._requests.pop(self, None)
        if self._timeout is not None and self._timeout.active():
            self._timeout.cancel()
