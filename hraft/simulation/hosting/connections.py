"""HTTP in a simulation: each node serves its real API, and real HTTP bytes travel over in-memory connections.

`Routes` models the network between clients and nodes. Simulations override its methods to inject faults.
"""

from collections import deque
from collections.abc import Callable, Mapping
from enum import Enum
from functools import partial
from typing import Any, cast

from hraft.client.drivers.interface import UNKNOWN_HOST, NotSent
from hraft.http.site import HttpSite
from hraft.node import NodeService
from hraft.simulation.hosting.work_queue import WorkQueue
from hraft.simulation.machine.disk import SimulatedDisk
from hraft.simulation.machine.node import Instance, Observer, SimulatedNode
from hraft.simulation.machine.world import World
from hraft.web.startup import StartupApi
from hraft.web.tree import node_api

#: The simulated TCP retransmits a lost packet after this time.
RETRANSMISSION_SECONDS = 0.2


class PacketOutcome(Enum):
    """What happens to bytes that are sent."""

    ARRIVE = "arrive"
    #: The bytes are lost and the connection is reset. Both ends are notified.
    RESET = "reset"
    #: The bytes are lost, and so are all later bytes on the connection. Neither end is notified.
    FORGET = "forget"


class Routes:
    """A fault-free network between clients and nodes. In its methods, `client` is the name of the client's driver."""

    def __init__(self, world: World) -> None:
        self.world = world
        self.random = world.stream("routes")

    def resolve(self, client: str, host: str) -> SimulatedNode | None:
        """Return the node that a new connection to `host` reaches, or None if nothing responds.

        Raise `NotSent` if the connection attempt fails at once.
        """
        if host not in self.world.nodes:
            raise NotSent(UNKNOWN_HOST)
        return self.world.nodes[host]

    def delay_seconds(self, client: str, node: SimulatedNode) -> float:
        """Return the network latency for a packet that is sent now, in either direction."""
        return self.random.uniform(0.0002, 0.003)

    def work_seconds(self, node: SimulatedNode) -> float:
        """Return the extra delay of the bytes that `node` sends now, which simulates a busy node."""
        return 0.0

    def request_seconds(self, node: SimulatedNode) -> float:
        """Return how long `node` currently takes to process one request. Other requests and new connections wait meanwhile."""
        return 0.0

    def is_cut(self, client: str, node: SimulatedNode) -> bool:
        """Return whether all packets between `client` and `node` are currently dropped.

        TCP retransmits the packets, so they arrive when the link works again. If the node crashes while the link is cut, the
        client does not see its connections close, as if the node's machine had lost power.
        """
        return False

    def fate(self, connection: Connection, is_response: bool) -> PacketOutcome:
        """Return what happens to bytes that are sent now, by the node or by the client."""
        return PacketOutcome.ARRIVE

    def proxy_response(self, connection: Connection) -> bytes | None:
        """Return a proxy's own response to the request that is being sent, or None if the request is passed on to the node."""
        return None


class Servers(Observer):
    """The HTTP servers of all simulated nodes, including nodes that start later, and the connections to these servers.

    `options` is called whenever a node's HTTP server starts. It returns extra keyword arguments for `node_api`, such as a `guard`
    that authenticates users.
    """

    def __init__(self, routes: Routes, options: Callable[[SimulatedNode], Mapping[str, Any]] = lambda node: {}) -> None:
        self.routes = routes
        self.world = routes.world
        self.sites: dict[str, HttpSite] = {}
        self.queues: dict[str, WorkQueue] = {}
        #: The connections that a running node regards as open, oldest first.
        self.connections: dict[Connection, None] = {}
        #: The content of each file on the simulated machine that all clients share, by path.
        self.client_files: dict[str, bytes] = {}
        #: Called with the path and the new content whenever a client writes a file.
        self.file_written: Callable[[str, bytes], None] = lambda path, content: None
        #: Called with the node and its `HttpSite` whenever a node starts.
        self.serving: Callable[[SimulatedNode, HttpSite], None] = lambda node, site: None
        self._options = options
        self.world.observers.append(self)
        for node in self.world.up():
            self.started(node)

    def started(self, node: SimulatedNode) -> None:
        self.queues[node.node_id] = WorkQueue(node.running.process, partial(self.routes.request_seconds, node))
        site = self.sites[node.node_id] = HttpSite(StartupApi({}), node.running.process)
        options: dict[str, Any] = {"wall_seconds": node.running.process.seconds, **self._options(node)}
        site.serve(node_api(plain_service(node), site, leases=node.running.leases, **options))
        self.serving(node, site)

    def crashed(self, node: SimulatedNode, instance: Instance, disk: SimulatedDisk) -> None:
        del self.sites[node.node_id], self.queues[node.node_id]
        for connection in [each for each in self.connections if each.node is node]:
            del self.connections[connection]
            if not self.routes.is_cut(connection.client, node):
                connection.loseConnection()


class _PlainService:
    def __init__(self, service: NodeService) -> None:
        self._service = service

    @property
    def state_machine(self) -> Any:
        return cast(Any, self._service.state_machine).inner

    def __getattr__(self, name: str) -> Any:
        return getattr(self._service, name)


def plain_service(node: SimulatedNode) -> NodeService:
    """Return a proxy for the service of a running node, whose `state_machine` is the store itself.

    The real service's `state_machine` is an `ObservedStateMachine`, the simulator's wrapper around the store.
    """
    return cast(NodeService, _PlainService(node.service))


class _Direction:
    """One direction of a connection.

    Bytes arrive in order and after a delay. Once bytes are lost, no later bytes arrive. Sending b"" closes the connection.
    """

    def __init__(self, connection: Connection, routes: Routes, deliver: Callable[[bytes], None]) -> None:
        self._connection, self._routes, self._deliver = connection, routes, deliver
        self._clock = routes.world.clock
        self._packets: deque[tuple[float, bytes]] = deque()

    def send(self, data: bytes, work_seconds: float = 0.0) -> None:
        delay_seconds = work_seconds + self._routes.delay_seconds(self._connection.client, self._connection.node)
        self._packets.append((self._clock.now + delay_seconds, data))
        if len(self._packets) == 1:
            self._clock.callLater(delay_seconds, self._arrive)

    def _arrive(self) -> None:
        if self._connection.is_forgotten:
            self._packets.clear()
        elif self._routes.is_cut(self._connection.client, self._connection.node):
            self._clock.callLater(RETRANSMISSION_SECONDS, self._arrive)
        else:
            _, data = self._packets.popleft()
            if self._packets:
                self._clock.callLater(max(0.0, self._packets[0][0] - self._clock.now), self._arrive)
            self._deliver(data)


class Connection:
    """A TCP connection from a client to a running node. It is also the transport of the node's HTTP server."""

    def __init__(self, servers: Servers, client: str, host: str, node: SimulatedNode) -> None:
        self.client, self.host, self.node = client, host, node
        #: Whether the client's end of the connection is closed.
        self.is_closed = False
        #: If true, all bytes are dropped and neither end is notified, as when a firewall has discarded the connection's state.
        self.is_forgotten = False
        #: Called with the bytes that arrive at the client, and with b"" when the connection is closed.
        self.receiver: Callable[[bytes], None] | None = None
        self._servers, self._process = servers, node.running.process
        self._to_node = _Direction(self, servers.routes, self._at_node)
        self._to_client = _Direction(self, servers.routes, self._at_client)
        self._protocol = servers.sites[node.node_id].buildProtocol(None)
        self._process.callLater(0, self._protocol.makeConnection, self)
        servers.connections[self] = None
        self._queue = servers.queues[node.node_id]
        #: The data that has reached the node before the handshake finished. None after the handshake.
        self._early: list[bytes] | None = []
        self._queue.add_handshake(self._end_handshake)

    def send(self, data: bytes) -> None:
        """Send one request from the client."""
        if (response := self._servers.routes.proxy_response(self)) is not None:
            self._to_client.send(response)
        else:
            self._carry(self._to_node, data)

    def close(self) -> None:
        """Close the connection from the client's side."""
        if not self.is_closed:
            self._at_client(b"")
            self._to_node.send(b"")

    def reset(self) -> None:
        """Reset the connection from within the network, so that both the client and the node see it close."""
        self._to_client.send(b"")
        self._to_node.send(b"")

    def _carry(self, direction: _Direction, data: bytes) -> None:
        routes, is_response = self._servers.routes, direction is self._to_client
        fate = routes.fate(self, is_response)
        if fate is PacketOutcome.ARRIVE:
            direction.send(data, routes.work_seconds(self.node) if is_response else 0.0)
        elif fate is PacketOutcome.RESET:
            self.reset()
        else:
            self.is_forgotten = True

    def _at_node(self, data: bytes) -> None:
        if self not in self._servers.connections:
            if data:
                self._to_client.send(b"")
        elif self._early is not None:
            self._early.append(data)
        elif data:
            self._queue.add(1, partial(self._process.callLater, 0, self._read, data))
        else:
            self._queue.add(0, self._close_at_node)

    def _end_handshake(self) -> None:
        early, self._early = self._early or [], None
        # If the client closed the connection (b"") during the handshake, drop its request. A real client would not have sent the
        # request before the handshake finished.
        for data in [b""] if b"" in early else early:
            self._at_node(data)

    def _read(self, data: bytes) -> None:
        if self._protocol is not None:
            self._protocol.dataReceived(data)

    def _close_at_node(self) -> None:
        if self in self._servers.connections:
            del self._servers.connections[self]
            self._process.callLater(0, self._tell_protocol)

    def _tell_protocol(self) -> None:
        protocol, self._protocol = self._protocol, None
        protocol.connectionLost()

    def _at_client(self, data: bytes) -> None:
        if not self.is_closed:
            self.is_closed = not data
            if self.receiver is not None:
                self.receiver(data)

    # --- the transport of the node ---------------------------------------------------------------

    def write(self, data: bytes) -> None:
        if data:
            self._carry(self._to_client, data)

    def loseConnection(self) -> None:
        self._to_client.send(b"")
        self._close_at_node()

    abortConnection = loseConnection

    def _ignore(self, *arguments: object) -> None:
        """Do nothing. A simulated client has no address, and the unlimited buffers need no flow control."""

    getPeer = registerProducer = unregisterProducer = pauseProducing = resumeProducing = _ignore
