"""Listening: at once or not at all, on every address of a name, with one line that says why not."""

import socket
from typing import Any

import pytest
from twisted.internet import reactor
from twisted.internet.address import IPv4Address, IPv6Address
from twisted.internet.error import ConnectError
from twisted.internet.protocol import Factory, Protocol
from twisted.internet.testing import MemoryReactorClock, StringTransport
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from hraft.client.routing.endpoint_check import CLIENT_CLUSTER_CHECK_SECONDS
from hraft.errors import BadAddress, PortUnusable
from hraft.net.addresses import Address, Endpoint, parse_listening
from hraft.net.sockets import ACCEPTED_CONNECTIONS_COUNT, host_endpoint, listen
from hraft.operating_system import IS_LINUX
from tests.support.ports import free_port_block
from tests.support.requirements import needs_posix


class ListenTests(SynchronousTestCase):
    """Real sockets on this machine, of ports the system chose."""

    def listening(self, where: Address | Endpoint) -> set[str]:
        """Listen, close the ports at the end of the test, and return the interfaces."""
        listener = listen(reactor, where, Factory())
        ports: list[Any] = list(listener._ports)
        for port in ports:
            # Not a Deferred to wait for: the reactor does not run here.
            self.addCleanup(port.connectionLost, None)
            reactor.removeReader(port)  # type: ignore[attr-defined]
        return {port.getHost().host for port in ports}

    def test_every_interface_is_both_families(self) -> None:
        """`:11000` answers IPv4 and, where the machine has it, IPv6, with any setting of the system for sockets on `::`."""
        interfaces = self.listening(Address("", free_port_block(1)))
        self.assertIn("0.0.0.0", interfaces)
        self.assertEqual(set(), interfaces - {"0.0.0.0", "::"})

    def test_localhost(self) -> None:
        """Both `curl localhost` and `curl 127.0.0.1` find it."""
        self.assertIn("127.0.0.1", self.listening(Address("localhost", free_port_block(1))))

    def test_port_0_is_a_free_port(self) -> None:
        """It is the same port on all addresses of the name, so that one URL reaches the node with IPv4 and IPv6."""
        listener = listen(reactor, parse_listening("localhost:0"), Factory())
        ports: list[Any] = list(listener._ports)
        for port in ports:
            self.addCleanup(port.connectionLost, None)
            reactor.removeReader(port)  # type: ignore[attr-defined]
        self.assertEqual({listener.port}, {port.getHost().port for port in ports})
        self.assertGreater(listener.port, 0)

    @needs_posix
    def test_many_connections_are_accepted_in_several_turns(self) -> None:
        """Connections are only read between reactor turns. If all were accepted in one turn, they would all look idle."""

        class Counting(Factory):
            accepted_count = 0

            def buildProtocol(self, addr: Any) -> None:
                self.accepted_count += 1

        for where in (Address("127.0.0.1", 0), parse_listening(f"tcp:{free_port_block(1)}:interface=127.0.0.1")):
            factory = Counting()
            listener = listen(reactor, where, factory)
            (port,) = listener._ports
            self.addCleanup(port.connectionLost, None)  # type: ignore[attr-defined]
            reactor.removeReader(port)  # type: ignore[attr-defined]
            # These are more than Twisted's default backlog holds.
            clients = [socket.create_connection(("127.0.0.1", listener.port), 30) for _ in range(3 * ACCEPTED_CONNECTIONS_COUNT)]
            for turns_count in (1, 2, 3):
                port.doRead()  # type: ignore[attr-defined]
                self.assertEqual(turns_count * ACCEPTED_CONNECTIONS_COUNT, factory.accepted_count)
            for client in clients:
                client.close()

    def test_endpoint_string(self) -> None:
        """Twisted's own strings work as they do elsewhere."""
        port = free_port_block(1)
        self.assertEqual({"127.0.0.1"}, self.listening(parse_listening(f"tcp:{port}:interface=127.0.0.1")))

    def test_port_in_use(self) -> None:
        """One line with the address and the reason, whichever way the address was written."""
        with socket.create_server(("127.0.0.1", 0)) as taken:
            port = taken.getsockname()[1]
            wildcards = (f":{port}", f"tcp:{port}") if IS_LINUX else ()  # Other systems allow them beside one address.
            for where in (f"localhost:{port}", f"127.0.0.1:{port}", *wildcards):
                with self.assertRaisesRegex(PortUnusable, f"cannot listen on {where}: .*in use"):
                    listen(reactor, parse_listening(where), Factory())

    def test_unusable_addresses(self) -> None:
        """A name that does not resolve, an address of another machine, a directory that is not there."""
        for where, reason in (
            ("nonesuch.invalid:7777", "does not resolve"),
            ("192.0.2.77:7777", "use an address of this machine"),
            ("unix:/nonesuch/socket", "cannot listen on unix"),
        ):
            with self.assertRaisesRegex(PortUnusable, reason) as caught:
                listen(reactor, parse_listening(where), Factory())
            self.assertNotIn("\n", str(caught.exception))
            for logged in self.flushLoggedErrors():
                self.fail(logged)

    def test_endpoint_strings_that_twisted_refuses(self) -> None:
        """Its parsers raise what they like; the operator gets one line."""
        for where in ("ssl:7777:privateKey=/nonesuch.pem", "systemd:domain=INET:index=7", "tcp:7777:nonesuch=1"):
            with self.assertRaisesRegex(BadAddress, "bad address") as caught:
                listen(reactor, parse_listening(where), Factory())
            self.assertNotIn("\n", str(caught.exception))


class _Resolver:
    """Resolves every name to the given addresses, as `reactor.nameResolver` does."""

    def __init__(self, *addresses: Any) -> None:
        self.addresses = addresses
        self.names: list[str] = []

    def resolveHostName(self, receiver: Any, hostName: str, portNumber: int = 0, **_: Any) -> None:
        """Answer at once."""
        self.names.append(hostName)
        receiver.resolutionBegan(None)
        for address in self.addresses:
            receiver.addressResolved(address)
        receiver.resolutionComplete()


@pytest.mark.parametrize("host", ["stack_node1", "Stack_Node1.example", "_hraft.example", "ab--cd", "x.ab--cd.example"])
def test_connects_to_host_names_that_idna_rejects(host: str) -> None:
    """Docker Compose creates names with underscores; the system resolves them, and Twisted's own endpoint does not try."""
    memory: Any = MemoryReactorClock()
    memory.nameResolver = resolver = _Resolver(IPv6Address("TCP", "::1", 11000), IPv4Address("TCP", "127.0.0.1", 11000))
    connecting = host_endpoint(memory, host, 11000).connect(Factory.forProtocol(Protocol))
    assert [host] == resolver.names
    [(address, port, factory, *_)] = memory.tcpClients
    assert ("::1", 11000) == (address, port)
    factory.clientConnectionFailed(memory.connectors[0], Failure(ConnectError()))
    memory.advance(1)
    (address, port, factory, *_) = memory.tcpClients[1]
    assert ("127.0.0.1", 11000) == (address, port)
    factory.buildProtocol(None).makeConnection(StringTransport())
    assert isinstance(connecting.result, Protocol)


def test_host_name_without_an_address() -> None:
    """The error names the host."""
    memory: Any = MemoryReactorClock()
    memory.nameResolver = _Resolver()
    connecting = host_endpoint(memory, "stack_node9", 1).connect(Factory.forProtocol(Protocol))
    errors: list[Any] = []
    connecting.addErrback(errors.append)
    assert "stack_node9" in errors[0].getErrorMessage()


def test_a_refusal_is_reported_before_the_check_of_clusters_ends():
    """Otherwise TwistedClient takes a node that is down for a slow network, and does not check the other endpoints."""
    memory = MemoryReactorClock()
    memory.nameResolver = _Resolver(IPv6Address("TCP", "::1", 11000), IPv4Address("TCP", "127.0.0.1", 11000))
    errors = []
    host_endpoint(memory, "localhost", 11000).connect(Factory.forProtocol(Protocol)).addErrback(errors.append)
    for number in range(2):
        memory.tcpClients[number][2].clientConnectionFailed(memory.connectors[number], Failure(ConnectError()))
        memory.advance(CLIENT_CLUSTER_CHECK_SECONDS / 4)
    assert errors[0].check(ConnectError)
