"""Listening sockets, client endpoints, and functions that send data without waiting for the next reactor turn.

Listening is synchronous, so that a node whose port is in use fails to start instead of running without that port.
"""

from __future__ import annotations

import errno
import socket
from contextlib import suppress
from typing import Any, cast

from twisted.internet import tcp
from twisted.internet.abstract import isIPAddress
from twisted.internet.defer import Deferred, gatherResults, maybeDeferred
from twisted.internet.endpoints import (
    HostnameEndpoint,
    TCP4ClientEndpoint,
    serverFromString,
)
from twisted.internet.interfaces import IListeningPort, IProtocolFactory, IReactorTime, IStreamClientEndpoint
from twisted.internet.protocol import connectionDone
from twisted.protocols.policies import ProtocolWrapper

from hraft.errors import BadAddress, PortUnusable
from hraft.net.addresses import Address, Endpoint
from hraft.operating_system.network import TCP_NOTSENT_LOWAT, allow_restart, skip_reset_connections, socket_error_text

#: Connections that the kernel keeps while the reactor is busy.
BACKLOG_CONNECTIONS_COUNT = 4096
#: Connections that are accepted in one reactor turn, from clients and from other nodes. A full port aborts as many, and their
#: sockets are closed in the next turn. They are among the 64 files in `limits.RESERVED_FILES_COUNT`.
ACCEPTED_CONNECTIONS_COUNT = 32
ACCEPTED_PEERS_COUNT = 4
#: Data that the kernel takes for a connection before it can send it: see `limit_unsent`.
UNSENT_BYTES = 128 * 1024

#: How long to wait for a TCP connection, unless the caller passes another value.
CONNECT_TIMEOUT_SECONDS = 30.0
#: Twisted waits this long after each address of a host, also after the last one has refused. With its default, a node that is
#: down would look like a slow network to `Caller.check_clusters`.
_NEXT_ADDRESS_SECONDS = 0.05
#: A name may resolve to an address of a family that this machine has switched off (often ::1 in containers).
_FAMILY_ABSENT = (errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT)


class Listener:
    """All listening ports of one address."""

    def __init__(self, ports: list[IListeningPort]) -> None:
        self._ports = ports

    @property
    def port(self) -> int:
        """The TCP port. Do not call this for other endpoints, or after `stop`."""
        port: int = self._ports[0].getHost().port  # type: ignore[attr-defined]
        return port

    def stop(self) -> Deferred[Any]:
        """Accept no more connections. Open ones are kept. Can be called again."""
        ports, self._ports = self._ports, []
        return gatherResults([maybeDeferred(port.stopListening) for port in ports])


def listen(
    reactor: Any, where: Address | Endpoint, factory: IProtocolFactory, accepted_count: int = ACCEPTED_CONNECTIONS_COUNT
) -> Listener:
    """Listen on an address, and accept `accepted_count` connections in each turn. Raises PortUnusable or BadAddress."""
    if isinstance(where, Endpoint):
        ports = [_listen_on_endpoint(reactor, where, factory)]
    else:
        ports = [_adopt(reactor, bound, factory) for bound in _bind(where)]
    for port in ports:
        if hasattr(port, "doRead"):  # The endpoint of a plugin may return any object.
            _accept_few_at_a_time(port, accepted_count)
    return Listener(ports)


def host_endpoint(reactor: Any, host: str, port: int, timeout_seconds: float = CONNECT_TIMEOUT_SECONDS) -> IStreamClientEndpoint:
    """Return the endpoint that connects to a host name or IP address (IPv6 without brackets)."""
    if isIPAddress(host):  # Otherwise a thread would look it up, and go on after a cancellation.
        return TCP4ClientEndpoint(reactor, host, port, timeout=timeout_seconds)
    endpoint: Any = HostnameEndpoint(reactor, host, port, timeout=timeout_seconds, attemptDelay=_NEXT_ADDRESS_SECONDS)
    # Twisted refuses to resolve names that are invalid under IDNA, such as those of Docker Compose, which have underscores.
    endpoint._badHostname = False
    return cast(IStreamClientEndpoint, endpoint)


def _listen_on_endpoint(reactor: Any, where: Endpoint, factory: IProtocolFactory) -> IListeningPort:
    try:
        endpoint = serverFromString(reactor, where.description)
    except LookupError as error:
        raise BadAddress(_not_handed_over(where, error)) from error
    except Exception as error:  # string parsers are plugins, and some read key files
        raise BadAddress(f"bad address {where.description!r}: {_one_line(error)}") from error
    results: list[Any] = []
    endpoint.listen(factory).addBoth(results.append)
    if not results:
        raise PortUnusable(f"cannot listen on {where}: the endpoint did not report immediately whether it listens")
    if hasattr(results[0], "getErrorMessage"):
        raise PortUnusable(f"cannot listen on {where}: {_one_line(results[0].value)}")
    port: IListeningPort = results[0]
    # Twisted's default is 50. A socket of systemd has the backlog of its unit.
    if isinstance(port, tcp.Port) and "systemd:" not in where.description and "backlog=" not in where.description:
        port.socket.listen(BACKLOG_CONNECTIONS_COUNT)
    return port


def _not_handed_over(where: Endpoint, error: LookupError) -> str:
    """Explain a failed lookup. For a missing systemd socket, Twisted's error contains only its name or index."""
    reason = _one_line(error)
    if where.kind == "systemd":
        reason = f"systemd passed no socket {reason}; start the node through its socket unit, or use host:port"
    return f"bad address {where.description!r}: {reason}"


def _bind(where: Address) -> list[socket.socket]:
    """Bind a socket to each address of the host. If one fails, close all of them and raise PortUnusable."""
    bound: list[socket.socket] = []
    absent = None
    for family, (host, port, *scope) in _resolve(where):
        if port == 0 and bound:
            # The system chose a port for the first address, which must also be free on the others.
            port = bound[0].getsockname()[1]
        try:
            bound.append(_bound_socket(family, (host, port, *scope)))
        except OSError as error:
            if error.errno in _FAMILY_ABSENT:
                absent = error
                continue
            for other in bound:
                other.close()
            if where.port == 0 and bound and error.errno == errno.EADDRINUSE:
                return _bind(where)
            raise _unusable(where, error) from error
    if not bound:
        raise _unusable(where, absent)
    return bound


def _resolve(where: Address) -> list[tuple[int, Any]]:
    """Resolve the host name. This blocks, which is acceptable before the reactor runs."""
    try:
        found = socket.getaddrinfo(where.host or None, where.port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE)
    except (OSError, UnicodeError) as error:
        raise PortUnusable(f"cannot listen on {where}: the host name {where.host!r} does not resolve") from error
    return list(dict.fromkeys((family, name) for family, _, _, _, name in found))


def _bound_socket(family: int, name: Any) -> socket.socket:
    made = socket.socket(family, socket.SOCK_STREAM)
    try:
        allow_restart(made)
        if family == socket.AF_INET6:
            # Otherwise it depends on the system whether :: includes the IPv4 port.
            made.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        made.bind(name)
        made.listen(BACKLOG_CONNECTIONS_COUNT)
        made.setblocking(False)
    except OSError:
        made.close()
        raise
    return made


def _adopt(reactor: Any, bound: socket.socket, factory: IProtocolFactory) -> IListeningPort:
    """Pass a bound socket to the reactor, which duplicates the descriptor, so the original is closed."""
    with bound:
        port: IListeningPort = reactor.adoptStreamPort(bound.fileno(), bound.family, factory)
    skip_reset_connections(port)
    return port


def _accept_few_at_a_time(port: Any, count: int) -> None:
    """Limit the connections that a port accepts in one reactor turn. Twisted accepts more when many arrive.

    The reactor reads from the accepted connections between two turns. So clients that send a request at once can be told apart
    from those that never send one.
    """
    accept = port.doRead

    def accept_few() -> None:
        port.numberAccepts = count
        accept()

    port.doRead = accept_few


def _unusable(where: Address, error: OSError | None) -> PortUnusable:
    if error is None or error.errno is None:
        return PortUnusable(f"cannot listen on {where}: this machine has no such address")
    advice = {
        errno.EADDRINUSE: "; another process uses this port, choose another one",
        errno.EADDRNOTAVAIL: "; use an address of this machine",
        errno.EACCES: "; ports below 1024 require root or CAP_NET_BIND_SERVICE",
    }.get(error.errno, "")
    return PortUnusable(f"cannot listen on {where}: {socket_error_text(error)}{advice}")


def _one_line(error: BaseException) -> str:
    return " ".join(str(error).split()) or type(error).__name__


# --- sending ----------------------------------------------------------------------------------------
#
# Twisted sends written data in the next reactor turn, when the socket is reported as writable. For a small response, that turn
# costs more than the sending itself, and the other end waits meanwhile. `send` also saves the two system calls that register the
# socket for writing and remove it again.


#: `tcp.Server` first: for an exact match of the type, `isinstance` is faster.
_CONNECTIONS = (tcp.Server, tcp.Connection)


def send(transport: Any, data: bytes) -> None:
    """Write data to a transport and send it at once, if no earlier data is pending. The transport sends the rest later.

    If this is not a plain TCP connection, for example with TLS, the transport sends all of it later.
    """
    if (
        isinstance(transport, _CONNECTIONS)
        and transport.connected
        and not (transport.disconnecting or transport.TLS or transport.dataBuffer or transport._tempDataBuffer)
    ):
        try:
            data = data[transport.getHandle().send(data) :]
        except OSError:
            # The send buffer is full, or the connection is lost, which the reactor will notice.
            pass
    if data:
        transport.write(data)


def close_now(transport: Any, clock: IReactorTime) -> None:
    """Close a connection before the reactor polls again, whatever the other end does.

    `abortConnection` resets it, so the other end may lose what was sent. That is avoided for plain TCP without pending data.
    """
    if (
        isinstance(transport, _CONNECTIONS)
        and transport.connected
        and not (transport.disconnecting or transport.TLS or transport.dataBuffer or transport._tempDataBuffer)
    ):
        transport.stopReading()
        clock.callLater(0, transport.connectionLost, connectionDone)
    else:
        transport.abortConnection()


def _socket_of(transport: Any) -> Any:
    """Return the socket below a transport and its wrappers, or None if there is no open TCP connection."""
    while isinstance(transport, ProtocolWrapper):
        transport = transport.transport
    return transport.getHandle() if isinstance(transport, tcp.Connection) and transport.connected else None


def limit_unsent(transport: Any) -> None:
    """Let a transport resume its producer in small steps as the other end reads, so that timeouts can count from the last one.

    By default, Linux takes up to 4 MiB, and asks for more only when a third of that was read. A slow client would look like one
    that does not read. Data in transit is not limited. Does nothing if this is not a TCP connection.
    """
    handle = _socket_of(transport)
    if handle is not None and TCP_NOTSENT_LOWAT is not None:
        with suppress(OSError):  # Some sandboxes lack the option.
            handle.setsockopt(socket.IPPROTO_TCP, TCP_NOTSENT_LOWAT, UNSENT_BYTES)


def lose_after(transport: Any, seconds: float) -> None:
    """Close the connection when the other end has not responded to data or TCP keep-alives within this time.

    Needed for connections that only send, because the other end may disappear without closing them. Systems other than Linux
    close it after their own timeouts. Does nothing if this is not a TCP connection.
    """
    handle = _socket_of(transport)
    if handle is None:
        return
    interval_seconds = max(1, int(seconds / 4))
    values = {"TCP_USER_TIMEOUT": int(1000 * seconds), "TCP_KEEPIDLE": interval_seconds, "TCP_KEEPINTVL": interval_seconds}
    with suppress(OSError):  # As in `enable_options`.
        handle.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        for name, value in values.items():
            if hasattr(socket, name):
                handle.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)


def enable_options(transport: Any, *setters: str) -> None:
    """Call these methods of a TCP transport, such as `setTcpNoDelay`. UNIX sockets do not have them."""
    with suppress(OSError):  # macOS refuses options for a connection that was reset. The reactor will notice that.
        for name in setters:
            if hasattr(transport, name):
                getattr(transport, name)(True)


def http_hint(sentence: str) -> bytes:
    """Return an HTTP response with this text, for a client that sends plain HTTP to a port that does not support it."""
    body = f"{sentence}\n".encode()
    lines = ("Content-Type: text/plain; charset=utf-8", f"Content-Length: {len(body)}", "Connection: close")
    return "\r\n".join(("HTTP/1.1 400 Bad Request", *lines, "", "")).encode() + body
