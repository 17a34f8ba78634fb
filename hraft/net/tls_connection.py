"""TLS connections with a handshake timeout, which complete any verification of the other end before they send data.

    Secured(factory, ...)            wraps the factory of a server
    SecuredEndpoint(endpoint, ...)   wraps a client endpoint: connects after the handshake, or fails with HandshakeFailed

`SecuredConnection` adds two limits to Twisted's own TLS connection:

- Clients must complete the handshake in time. Otherwise, they could keep connections open forever.
- A server's handshakes may use only a part of each event loop iteration, so that they do not delay heartbeats between nodes. When
  200 clients connect at once, a request on another connection takes up to 0.1 s, compared with 0.7 s with Twisted's class alone.

`SecuredConnection` also sends its records at once. With Twisted's class alone, each message waits for a timer, and then for the
next event loop iteration.
"""

from collections.abc import Callable
from functools import cache
from typing import Any

from OpenSSL import SSL
from twisted.internet.defer import CancelledError, Deferred, fail, succeed
from twisted.internet.interfaces import (
    IAddress,
    IDelayedCall,
    IOpenSSLClientConnectionCreator,
    IOpenSSLServerConnectionCreator,
    IProtocolFactory,
    IReactorTime,
    IStreamClientEndpoint,
)
from twisted.internet.protocol import connectionDone
from twisted.protocols.tls import BufferingTLSTransport, TLSMemoryBIOFactory
from twisted.python.failure import Failure
from zope.interface import implementer, providedBy
from zope.interface.declarations import Provides

from hraft.errors import HandshakeFailed
from hraft.net.certificates import is_ip
from hraft.net.sockets import send
from hraft.net.tls import explain_error
from hraft.time_budget import TLS_TURN_SECONDS, TimeBudget

#: The time allowed from connecting to the end of the handshake, which needs two round trips and a few milliseconds of CPU time.
TLS_HANDSHAKE_TIMEOUT_SECONDS = 10.0
#: How long a closing client connection waits for the server's TLS close alert before it is aborted.
TLS_CLOSE_TIMEOUT_SECONDS = 3.0
#: A handshake that has been queued for this long without starting is dropped. If the queue could grow longer, every handshake in
#: it would time out. On a port with `AcceptPacing`, only clients that send their first data late can fill this queue.
TLS_QUEUE_SECONDS = TLS_HANDSHAKE_TIMEOUT_SECONDS * 0.7

#: The first byte of every TLS connection: the type of a handshake record.
_HANDSHAKE = b"\x16"
#: How much of OpenSSL's output is taken at a time. Twisted takes the output after each record, which has at most half this size.
_RECORDS_BYTES = 2**15
_FULL_RECORD_BYTES = 16 * 1024


@cache
def _keep_declarations(interfaces: Any) -> list[object]:
    """Keep the declarations alive that Twisted creates for each new connection, one for each of its transport's `interfaces`.

    zope.interface caches declarations only weakly, and rebuilding them is a large part of the cost of accepting a connection.
    """
    return [Provides(SecuredConnection, interface) for interface in interfaces]


class SecuredConnection(BufferingTLSTransport):
    """A TLS connection, and the transport of the wrapped protocol. `objection` is the reason if the connection was rejected."""

    factory: Secured
    transport: Any

    def __init__(self, factory: Secured, inner: Any) -> None:
        super().__init__(factory, inner)
        #: The host that a client connects to; None on the server.
        self.host = factory.host
        self.objection = ""
        #: Whether the certificate matches `host`.
        self.is_host_verified = False
        self._is_handshake_done = False
        #: Whether `_settle` has processed the end of the handshake. That work must not run inside OpenSSL's callback, so the
        #: callback only sets `_is_handshake_done`.
        self._is_settled = False
        self._is_first = True
        self._is_not_tls = False
        self._is_paused = False
        self._timer: IDelayedCall | None = None
        self._pending_handshake: Deferred[None] | None = None

    def when_handshake_done(self) -> Deferred[None]:
        """Return a Deferred that fires after the handshake, or fails with HandshakeFailed. Cancelling it closes the connection.

        Must be called only once.
        """
        if self._is_settled:
            return succeed(None)
        if not self.connected:
            return fail(HandshakeFailed(self.objection or "the connection was lost"))
        self._pending_handshake = Deferred(self._cancelled)
        return self._pending_handshake

    def makeConnection(self, transport: Any) -> None:
        self._timer = self.factory.clock.callLater(TLS_HANDSHAKE_TIMEOUT_SECONDS, self._too_slow)
        _keep_declarations(providedBy(transport))
        super().makeConnection(transport)  # type: ignore[no-untyped-call]
        self._settle()

    def handshake_done(self) -> None:
        """Record that the handshake is complete. OpenSSL's callback calls this, with TLS 1.3 possibly more than once."""
        self._is_handshake_done = True

    def dataReceived(self, data: bytes) -> None:
        if self._is_first and self.host is None and data[:1] != _HANDSHAKE:
            self._is_not_tls = True
            self.objection = "the received data is not TLS"
            if data[:1].isalpha():
                self.transport.write(self.factory.answer_to_plain)
            self.transport.loseConnection()
        is_first, self._is_first = self._is_first, False
        if self._is_not_tls:
            return
        if self._is_settled or self.host is not None:
            self.decrypt(data)
        else:
            self.factory.continue_handshake(self, data, is_first)

    def decrypt(self, data: bytes) -> None:
        """Decrypt TLS records and pass the data to the wrapped protocol."""
        super().dataReceived(data)  # type: ignore[no-untyped-call]
        self._settle()

    def _settle(self) -> None:
        if self._is_settled or not self._is_handshake_done:
            return
        if self.host is not None and not self.is_host_verified:
            # A safety net: the verification callback rejects a wrong certificate during the handshake. This check covers
            # the case that OpenSSL accepts a certificate without calling that callback.
            self.objection = self.objection or "the certificate was not verified"
            self.abortConnection()
            return
        self._is_settled = True
        self._stop_timer()
        if self._is_paused:
            self.transport.pauseProducing()
        shaken, self._pending_handshake = self._pending_handshake, None
        if shaken is not None:
            shaken.callback(None)

    def _cancelled(self, shaken: Deferred[None]) -> None:
        self._pending_handshake = None
        self.abortConnection()

    def _too_slow(self) -> None:
        self._timer = None
        self.objection = f"no TLS handshake within {TLS_HANDSHAKE_TIMEOUT_SECONDS:g} s"
        self.abortConnection()

    def _stop_timer(self) -> None:
        timer, self._timer = self._timer, None
        if timer is not None:
            timer.cancel()

    # --- TCP options: Twisted expects them of every TLS connection, but a transport may lack them ---

    def setTcpNoDelay(self, enabled: bool) -> None:
        getattr(self.transport, "setTcpNoDelay", _ignore)(enabled)

    def setTcpKeepAlive(self, enabled: bool) -> None:
        getattr(self.transport, "setTcpKeepAlive", _ignore)(enabled)

    # --- writing ---------------------------------------------------------------------------------

    def write_now(self, data: bytes) -> None:
        """Encrypt and send `data` at once, after any data that `write` has gathered for the next event loop iteration."""
        if not self.connected:
            return
        try:
            flush = self._aggregator.flush
        except AttributeError:  # This release of Twisted lacks the private name.
            self.write(data)  # type: ignore[no-untyped-call]
            return
        flush()
        super().write(data)  # type: ignore[no-untyped-call]

    def _flushSendBIO(self) -> None:
        """Pass OpenSSL's output to the socket. In three cases, it goes into the transport's buffer, which an abort discards.

        - Between the end of the handshake and `_settle`, the output can contain data for a server that `_settle` will reject.
        - The close alert of an aborted connection would make incomplete data look complete.
        - Bulk data must fill that buffer, so that its producer is paused, and other work runs in between.
        """
        try:
            records = self.getHandle().bio_read(_RECORDS_BYTES)  # type: ignore[no-untyped-call]
        except SSL.WantReadError:
            return
        if self.disconnecting or (self._is_handshake_done and not self._is_settled) or len(records) >= _FULL_RECORD_BYTES:
            self.transport.write(records)
        else:
            send(self.transport, records)

    # --- reading ---------------------------------------------------------------------------------

    def pauseProducing(self) -> None:
        """Stop reading, but not until the handshake is complete: it needs to read, and no data can be written before it ends."""
        self._is_paused = True
        if self._is_settled:
            self.transport.pauseProducing()

    def resumeProducing(self) -> None:
        self._is_paused = False
        self.transport.resumeProducing()

    # --- closing ---------------------------------------------------------------------------------

    def loseConnection(self) -> None:
        super().loseConnection()
        if self.host is not None and self.connected and self._timer is None:
            # Only a client connection gets a close timeout here. A server has its own timeouts, which depend on how much data it
            # still has to send.
            self._timer = self.factory.clock.callLater(TLS_CLOSE_TIMEOUT_SECONDS, self._close_timed_out)

    def _close_timed_out(self) -> None:
        self._timer = None
        self.abortConnection()

    def abortConnection(self) -> None:
        """Close the connection at once. Unlike Twisted's method, this can be called after the connection was lost."""
        if self.connected:
            super().abortConnection()  # type: ignore[no-untyped-call]

    def _tlsShutdownFinished(self, reason: Failure | None) -> None:
        super()._tlsShutdownFinished(reason)  # type: ignore[no-untyped-call]
        if reason is not None:
            reason.cleanFailure()  # Break reference cycles: the traceback refers to this connection and to the failure itself.

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self._stop_timer()
        self.factory.forget(self)
        if not self._is_settled and not self.objection and (tls_failure := getattr(self, "_reason", None)) is not None:
            self.objection = explain_error(tls_failure.value)
        super().connectionLost(reason)
        # Drop what Twisted keeps after the connection is lost: the unsent data, and the producer. The producer can be the
        # wrapped protocol, which refers back to this object and so forms a reference cycle.
        self._producer = None
        self._appSendBuffer = []
        shaken, self._pending_handshake = self._pending_handshake, None
        if shaken is not None:
            reason_text = f"the connection was closed during the TLS handshake: {explain_error(reason.value)}"
            shaken.errback(HandshakeFailed(self.objection or reason_text))


def _ignore(enabled: bool) -> None:
    return None


@implementer(IProtocolFactory)
class _FactoryWithoutAlpn:
    """Wraps a factory so that Twisted does not see that it supports protocol negotiation (ALPN).

    For a factory with that support, Twisted 25.5 modifies the OpenSSL context for every connection, which newer versions of
    pyOpenSSL reject.
    """

    def __init__(self, factory: Any) -> None:
        self._factory = factory
        self.buildProtocol = factory.buildProtocol
        self.doStart = factory.doStart
        self.doStop = factory.doStop

    def logPrefix(self) -> str:
        return type(self._factory).__name__


@implementer(IOpenSSLClientConnectionCreator, IOpenSSLServerConnectionCreator)
class _Creator:
    """Creates OpenSSL connections. It fetches the context for each connection, so that reloaded certificates take effect."""

    def __init__(self, context: Callable[[], SSL.Context], host: str | None, protocols: tuple[str, ...]) -> None:
        self._context = context
        self._host = host
        self._protocols = protocols

    def serverConnectionForTLS(self, tlsProtocol: Any) -> SSL.Connection:
        connection = SSL.Connection(self._context(), None)
        connection.set_app_data(tlsProtocol)
        return connection

    def clientConnectionForTLS(self, tlsProtocol: Any) -> SSL.Connection:
        connection = self.serverConnectionForTLS(tlsProtocol)
        if self._host is not None and not is_ip(self._host):
            # Server name indication does not allow IP addresses (RFC 6066, Section 3).
            connection.set_tlsext_host_name(self._host.rstrip(".").encode("ascii"))
        if self._protocols:
            connection.set_alpn_protos([name.encode("ascii") for name in self._protocols])
        return connection


class Secured(TLSMemoryBIOFactory):
    """Adds TLS to the connections of another factory.

    - `context` returns the OpenSSL context.
    - `host` is the name of the server when the factory is used for a client, and None when it is used for a server.
    - `answer_to_plain` is sent to a client that uses plain HTTP instead of TLS.
    - `protocols` is the ALPN list that a client offers.
    """

    noisy = False
    protocol = SecuredConnection

    def __init__(
        self,
        factory: IProtocolFactory,
        context: Callable[[], SSL.Context],
        clock: IReactorTime,
        host: str | None = None,
        answer_to_plain: bytes = b"",
        protocols: tuple[str, ...] = (),
    ) -> None:
        super().__init__(_Creator(context, host, protocols), host is not None, _FactoryWithoutAlpn(factory), clock)
        self.clock = clock
        self.host = host
        self.answer_to_plain = answer_to_plain
        #: New handshakes and handshakes in progress have separate time budgets, so that a handshake in progress never waits
        #: behind new ones. If its client timed out while waiting, the work already done would be wasted.
        self._new, self._begun = TimeBudget(clock, TLS_TURN_SECONDS / 2), TimeBudget(clock, TLS_TURN_SECONDS / 2)
        #: The received data of the handshakes that are postponed to a later event loop iteration.
        self._waiting: dict[SecuredConnection, bytes] = {}

    def continue_handshake(self, connection: SecuredConnection, data: bytes, is_first: bool) -> None:
        """Process handshake data now, or in a later event loop iteration if the time budget is used up.

        The budget is needed because each handshake takes about 1 ms, and all clients may connect at once. `is_first` means that
        `data` is the first data of the connection.
        """
        share, now = self._new if is_first else self._begun, self.clock.seconds()
        if connection in self._waiting:
            self._waiting[connection] += data
        elif share.is_over:
            self._waiting[connection] = data
            share.later(lambda: self._continue(connection, is_first, now))
        else:
            connection.decrypt(data)
            share.spend(self.clock.seconds() - now)

    def forget(self, connection: SecuredConnection) -> None:
        """Drop the pending data of a lost connection."""
        self._waiting.pop(connection, None)

    def _continue(self, connection: SecuredConnection, is_first: bool, arrived_at: float) -> None:
        data = self._waiting.pop(connection, None)
        if data is None or not connection.connected:
            return
        if is_first and self.clock.seconds() - arrived_at > TLS_QUEUE_SECONDS:
            connection.objection = "too many handshakes are waiting"
            connection.abortConnection()
        else:
            self.continue_handshake(connection, data, is_first)

    def logPrefix(self) -> str:
        return f"{self.wrappedFactory.logPrefix()} (TLS)"

    def buildProtocol(self, addr: IAddress | None) -> Any:
        inner = self.wrappedFactory.buildProtocol(addr)
        return None if inner is None else SecuredConnection(self, inner)


@implementer(IStreamClientEndpoint)
class SecuredEndpoint:
    """Adds TLS to another endpoint. The certificate of the server must match `host`."""

    def __init__(
        self, endpoint: IStreamClientEndpoint, context: Callable[[], SSL.Context], host: str, clock: IReactorTime
    ) -> None:
        self._endpoint = endpoint
        self._context = context
        self._host = host
        self._clock = clock
        #: The ALPN list to offer.
        self.protocols: tuple[str, ...] = ()

    def connect(self, protocolFactory: Any) -> Deferred[Any]:
        """Connect, and return a Deferred that fires with the protocol after the TLS handshake.

        The Deferred fails with HandshakeFailed, or with the error of the wrapped endpoint.
        """
        protocolFactory.noisy = False  # Otherwise, Twisted logs "Starting factory" and "Stopping factory" for each connection.

        async def connected() -> Any:
            factory = Secured(protocolFactory, self._context, self._clock, self._host, protocols=self.protocols)
            connection: Any = await self._endpoint.connect(factory)
            inner = connection.wrappedProtocol
            try:
                await connection.when_handshake_done()
            except CancelledError as error:  # Raise HandshakeFailed instead, which tells the caller that no request was sent.
                raise HandshakeFailed("the TLS handshake was cancelled") from error
            return inner

        return Deferred.fromCoroutine(connected())
