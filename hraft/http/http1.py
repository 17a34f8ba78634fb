# mypy: allow-untyped-calls
"""HTTP/1.1 connections: receives requests and sends the responses of the API.

    client --bytes--> RequestParser --Request--> ApiResource --Response--> HttpConnection --bytes--> client
                                                                 |
                                                                 '-- streaming response: Http1Stream --bytes--> client

A connection answers one request at a time, and is always in one of these states:

    IDLE --first byte--> RECEIVING --last byte--> ANSWERING --response sent--> IDLE
                                                      |
                                                      '--> STREAMING --last chunk--> IDLE

The state becomes CLOSING after a timeout, an invalid request or `Connection: close`, and when the node stops. A connection that
begins with the HTTP/2 preface is handed over to `hraft.http.http2`.
"""

from collections.abc import Callable, Sequence
from enum import Enum
from functools import partial
from typing import Any, Protocol, TypeAlias

from twisted.internet import protocol
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IDelayedCall, IHalfCloseableProtocol, IPushProducer, IReactorTime
from twisted.internet.protocol import connectionDone
from twisted.python.failure import Failure
from twisted.web.http import datetimeToString
from twisted.web.server import version
from zope.interface import implementer

from hraft import limits
from hraft.cooperative_scheduler import CooperativeScheduler
from hraft.http.admission import (
    ASKED,
    GUEST_SECONDS,
    HOLDING,
    HTTP_GRACE_SECONDS,
    KEPT_SECONDS,
    NEW,
    SERVED,
    UNKNOWN,
    Admission,
    ConnectionPriority,
)
from hraft.http.http2 import PREFACE, Application, Http2Connection
from hraft.http.memory import UNCOUNTED_BYTES, MemoryBudget
from hraft.http.messages import CLOSE, CLUSTER, Request, Response, Sender, address_of, chunk, encode_response
from hraft.http.problems import Problem, stopping, too_slow
from hraft.http.request_parser import RequestParser
from hraft.http.resource import ApiResource
from hraft.http.streams import StreamedResponse, Streaming
from hraft.http.turns import Renewals, Scheduler
from hraft.net.sockets import enable_options, limit_unsent, send
from hraft.time_budget import SLICE_SECONDS, PostponedCall

#: Large responses are written to the transport in portions of this size, as the client reads.
ANSWER_PORTION_BYTES = 64 * 1024
#: The most portions that are written in one event loop iteration. Without this limit, a fast client could take 30 MB without a
#: pause, and other clients would have to wait.
ANSWER_PORTIONS_COUNT = 64
#: How much pipelined data is read while the client is still waiting for a response. Beyond that, reading pauses.
PIPELINED_BYTES = 16 * 1024
#: How long the node answers one client's pipelined requests before it serves other clients.
PIPELINED_SECONDS = SLICE_SECONDS
#: How long a refused connection stays open and discards incoming data, so that the client can read the error response.
REFUSED_LINGER_SECONDS = 2.0
#: How long a closing connection may take to deliver its buffered data. The end of a large response gets more time.
HTTP_CLOSE_TIMEOUT_SECONDS = 15.0
#: On a node with at least GATHERING_COUNT connections, a lease renewal is delayed briefly, to be batched with other renewals.
#: This only applies if its connection has been idle for at least _REGULAR_SECONDS.
GATHERING_COUNT, _REGULAR_SECONDS = 200, 0.5


class HttpApplication(Protocol):
    """The application that a site serves."""

    #: The value of the X-Hraft-Cluster header in responses (see `ServerHeaders`). If it is empty, the header is omitted.
    cluster: bytes
    #: Answers the requests of HTTP/2 connections. None means that HTTP/2 is not supported.
    http2: Application | None
    #: Routes and executes each request.
    resource: ApiResource
    #: The parts of the application that send streaming responses. They must be stopped when the site stops.
    streaming: Sequence[Streaming]

    def check_head(self, request: Request, body_bytes: int) -> Problem | Deferred[Problem | None] | None:
        """Check a request before its body has arrived. Return the error with which to refuse it, or None to accept it."""


class Site(Protocol):
    """The parts of `hraft.http.site.HttpSite` that a connection uses."""

    api: HttpApplication
    clock: IReactorTime
    scheduler: Scheduler
    renewals: Renewals
    events: CooperativeScheduler
    memory: MemoryBudget
    common: ServerHeaders
    admission: Admission

    def admits_guest(self, data: bytes) -> bool: ...

    def opened(self, connection: Connection, is_guest: bool = False) -> None: ...

    @property
    def waits_for(self) -> Callable[[Connection, ConnectionPriority], None]: ...

    @property
    def connections_count(self) -> int: ...

    def refused(self, connection: Connection) -> None: ...

    def closed(self, connection: Connection) -> None: ...


class ServerHeaders:
    """The headers that HTTP/1 responses share: Server, Date and X-Hraft-Cluster. They are rendered once per second.

    The error responses of `HttpConnection.refuse` do not use this class.
    """

    def __init__(self, cluster: bytes) -> None:
        self._cluster_line = b"%b: %b\r\n" % (CLUSTER, cluster) if cluster else b""
        self.lines = b""
        self.valid_until_seconds = -1.0

    def renewed(self, now: float) -> bytes:
        """Render `lines` with the current date, and return them."""
        self.valid_until_seconds = now // 1 + 1
        self.lines = b"Server: %b\r\nDate: %b\r\n%b" % (version, datetimeToString(), self._cluster_line)
        return self.lines


class State(Enum):
    """The state of a connection. Request timeouts only run while the node is waiting for the client."""

    #: Waiting for the next request, or for the client to read more of a response. Times out after
    #: IDLE_CONNECTION_TIMEOUT_SECONDS.
    IDLE = "idle"
    #: Waiting for the rest of a request. Times out REQUEST_TIMEOUT_SECONDS after the request's first byte.
    RECEIVING = "receiving"
    #: The client is waiting for the node: its request is being executed, or is queued behind those of other clients.
    ANSWERING = "answering"
    #: Sending a streaming response, such as a watch.
    STREAMING = "streaming"
    #: The last response was written, and further data is discarded. A connection that was handed over to HTTP/2 also has this
    #: state, but passes its data on.
    CLOSING = "closing"


#: Module-level aliases for speed: each lookup such as `State.IDLE` would take 0.2 µs.
IDLE, RECEIVING, ANSWERING, STREAMING, CLOSING = State


@implementer(IPushProducer, IHalfCloseableProtocol)
class HttpConnection(protocol.Protocol):
    """Answers the HTTP/1.1 requests of one client, one at a time and in order.

    `dataReceived` buffers the input. `_serve` parses requests and passes them to the application, and `_answered` encodes each
    response. `_wait` then sets the state and its timeout. When the time for requests in this event loop iteration is used up, the
    work continues in a later iteration.

    A connection has at most one timer, which is rarely rescheduled.
    """

    transport: Any

    def __init__(self, site: Site, refusal: Problem | None = None, is_guest: bool = False) -> None:
        """Create a connection. If `refusal` is set, the client gets that error as soon as it connects.

        `is_guest` marks a connection that was accepted beyond the connection limit. A guest gets `refusal` only if it does not
        send an urgent request, such as a lease renewal, in time.
        """
        self._site = site
        self._clock = site.clock
        self._scheduler = site.scheduler
        self.events = site.events
        self._memory = site.memory
        self._refusal = refusal
        self._is_guest = is_guest
        self._standing = NEW
        #: When an authenticated user (any client, if authentication is off) last got a response on this connection; initially,
        #: when the connection was made.
        self._user_seen_seconds = self._clock.seconds()
        self._requests = RequestParser()
        self._sender = self._requests.sender = Sender(False)
        self.serve(site.api, site.common)
        self._state = IDLE
        #: When the node began to wait for the client, in the states IDLE and RECEIVING.
        self._waiting_since_seconds = 0.0
        self._timer: IDelayedCall | PostponedCall | None = None
        self._has_asked = False
        #: The HTTP/2 protocol that has taken over this connection, or None if the client uses HTTP/1.
        self._successor: Http2Connection | None = None

        # --- the current request
        self._current_request: Request | None = None
        self._waiting: Deferred[Response] | None = None
        #: The pending check of a request whose body has not arrived yet. A check is asynchronous if it must hash a password.
        self._checking: Deferred[Problem | None] | None = None
        #: The body size of the incoming request when the request was last checked; None before its first check.
        self._checked_bytes: int | None = None
        #: Whether `_serve` is running. If so, its loop starts the next request, and `_answered` must not call it again.
        self._is_serving = False
        #: The call that continues with buffered requests, or with a large response, after other clients have been served.
        self._later: PostponedCall | None = None
        #: Close the connection after the current response.
        self._is_last = False
        #: The client has closed its sending side. It may still be reading, or it may have disconnected.
        self._is_half_closed = False

        # --- responses and back-pressure
        #: Encoded responses that have not been written yet. Responses to pipelined requests collect here, to be sent in one
        #: write.
        self._unsent = b""
        #: The part of a large response that was not written yet.
        self._rest = memoryview(b"")
        #: The streaming response that is being sent, if any.
        self._streamed: Http1Stream | None = None
        #: The transport's write buffer is full: the client does not read its responses fast enough.
        self._is_full = False
        #: The deadline for the client to read the last written portion of a large response. The timeout in `_close` lasts at
        #: least until then.
        self._readable_until_seconds = 0.0
        #: Reading from the transport is paused.
        self._is_paused = False

    def serve(self, api: HttpApplication, common: ServerHeaders) -> None:
        """Switch to `api`, starting with the next request. `common` renders the headers that its responses share."""
        self._api = api
        self._common = common
        self._admission = self._site.admission
        self._sender.is_user = not self._admission.has_logins
        self._requests.check_cluster(api.cluster)

    # --- connection lifecycle --------------------------------------------------------------------

    def connectionMade(self) -> None:
        enable_options(self.transport, "setTcpNoDelay")
        limit_unsent(self.transport)
        self.transport.registerProducer(self, True)
        self._site.opened(self, self._is_guest)
        if self._refusal is None:
            self._wait(self._clock.seconds())
        elif self._is_guest:
            self._start_timer(GUEST_SECONDS, partial(self._dismiss_guest, self._refusal))
        else:
            self.refuse(self._refusal)

    def _dismiss_guest(self, refusal: Problem) -> None:
        if self._current_request is None:
            self.refuse(refusal)
        else:  # Give the request in progress more time: a lease renewal may have to wait for a leader election.
            self._start_timer(GUEST_SECONDS, partial(self._dismiss_guest, refusal))

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        successor, self._successor = self._successor, None
        if successor is not None:
            successor.connectionLost(reason)
            return
        self._state = CLOSING
        self._stop()
        self._rest = memoryview(b"")
        self._memory.hold(self, 0)
        self._site.closed(self)

    def readConnectionLost(self) -> None:
        """Handle a half-close by the client: answer the requests that have arrived, then close.

        A half-close cannot be told from a disconnect. So requests that could last indefinitely, such as a streaming response or a
        wait for a lock, are ended instead.
        """
        self._is_half_closed = True
        if self._successor is not None:
            self._successor.readConnectionLost()
        elif self._state in (STREAMING, CLOSING):
            self._close()
        else:
            self._standing = ASKED if self._has_asked else NEW
            self._site.waits_for(self, self._standing)
            self._wait(self._clock.seconds())

    def writeConnectionLost(self) -> None:
        """Do nothing: the node never half-closes a connection."""

    def _stop(self) -> None:
        """Cancel the timers, the request and the streaming response of this connection, and free its request buffers."""
        for call in (self._timer, self._later):
            if call is not None:
                call.cancel()
        self._timer = self._later = None
        waiting, checking, streamed = self._waiting, self._checking, self._streamed
        # Clear these attributes before cancelling the Deferreds. Otherwise, the cancelled request would still send a response.
        self._current_request = self._waiting = self._checking = self._streamed = None
        for deferred in (waiting, checking):
            if deferred is not None:
                deferred.cancel()
        if streamed is not None:
            streamed.ended()
        self._requests.close()

    def finish(self, is_fresh: bool) -> None:
        """Close the connection after the response to the current request, because the node is stopping.

        `is_fresh` means that the client has only just connected, so its first request is probably in transit. The connection then
        stays open briefly, so that the client gets an error response instead of a closed connection.
        """
        if self._current_request is not None or self._rest:
            self._is_last = True
        elif self._requests.size_bytes or self._requests.headers is not None:
            self.refuse(stopping())
        elif is_fresh and self._state is IDLE:
            self._refusal = stopping()
            self._start_timer(HTTP_GRACE_SECONDS, self._close)
        elif self._state is not CLOSING:
            self._close()

    def refuse(self, problem: Problem) -> None:
        """Discard all unanswered requests, send an error response and close.

        Closing a socket with unread data resets the connection, and the client may lose the response. Therefore incoming data
        is read and discarded for REFUSED_LINGER_SECONDS.
        """
        if self._state is CLOSING:
            self._site.refused(self)
            return
        request, response = self._requests.head(), problem.refusal()
        if self._current_request is not None:
            # Close without a response: the request in progress may still take effect, so an error would be wrong. This happens
            # when the site evicts a busy connection to make room for a new client (see `turn`).
            self._end(b"")
        else:
            if self._requests.size_bytes or self._requests.headers is not None:
                self._api.resource.refused(request, response)
            lines = b"Date: %b\r\nConnection: close\r\n" % datetimeToString()
            self._end(encode_response(response, lines, request.method == b"HEAD"))
        self._site.refused(self)
        self._start_timer(REFUSED_LINGER_SECONDS, self._close)

    def abort(self) -> None:
        """Close at once and discard unsent data."""
        self._state = CLOSING
        self.transport.abortConnection()

    def _close(self) -> None:
        """Close the connection once all data is sent. If the client does not read the data in time, abort the connection."""
        if self._state is not CLOSING:
            self._end(b"")
        seconds = max(HTTP_CLOSE_TIMEOUT_SECONDS, self._readable_until_seconds - self._clock.seconds())
        self._start_timer(seconds, self.transport.abortConnection)
        self.transport.unregisterProducer()
        self.transport.loseConnection()

    def _end(self, last: bytes) -> None:
        """Enter CLOSING: write all pending responses followed by `last`, and discard any further input."""
        self._state = CLOSING
        unsent, rest = self._unsent, self._rest
        self._unsent, self._rest = b"", memoryview(b"")
        self._stop()
        self._memory.hold(self, len(rest))
        if unsent or rest or last:
            send(self.transport, b"".join((unsent, rest, last)))
        if self._is_paused:
            self._is_paused = False
            self.transport.resumeProducing()

    @property
    def eviction_rank(self) -> tuple[ConnectionPriority, float] | None:
        """The connection's priority and the time since when it is idle, or None if it must not be closed to make room.

        The site uses this at its connection limit, to choose the connection that a new client replaces.

        The result is None for a guest (a connection accepted beyond the limit), and while a user's connection is busy or closing.
        A half-closed connection counts as idle even while its request is in progress, because the client may be gone. Otherwise,
        abandoned requests would use up all connections of a node that has no leader.
        """
        if self._is_guest:
            return None
        is_waiting = self._state in (IDLE, RECEIVING) or (self._is_half_closed and self._state is ANSWERING)
        if is_waiting:
            return self._standing, self._waiting_since_seconds
        if self._standing >= SERVED or self.is_busy_for_user or not self._admission.has_logins:
            return None
        return UNKNOWN, self._user_seen_seconds

    @property
    def is_busy_for_user(self) -> bool:
        """Whether a request of an authenticated user (any client, if authentication is off) is being answered.

        A streaming response always counts, because all HTTP/1 streaming endpoints require a login if authentication is on.
        """
        return self._state is STREAMING or (self._current_request is not None and self._sender.is_user)

    # --- requests and responses ------------------------------------------------------------------

    def dataReceived(self, data: bytes) -> None:
        if self._state is CLOSING:
            if self._successor is not None:
                self._successor.dataReceived(data)
            return
        if data.isspace() and self._is_between_requests and not data.strip(b"\r\n"):
            # Blank lines before a request are ignored (RFC 9112, Section 2.2), so they must not restart the idle timeout.
            return
        self._requests.unread += data
        if not self._has_asked:
            # With a `haproxy:` endpoint, the address is only known when the first data has arrived.
            self._requests.peer = address_of(self.transport.getPeer())
            if self._refusal is not None:
                if not (self._is_guest and self._site.admits_guest(data)):
                    self.refuse(self._refusal)
                    return
                self._refusal, self._is_last = None, True
        if self._state is IDLE:
            self._scheduler = self._site.renewals if self._admission.renewals.match(data) else self._site.scheduler
        if not self._has_asked and self._requests.unread[:4] == PREFACE and self._api.http2 is not None:
            self._continue_with(Http2Connection(self._site, self._api.http2, self._is_guest), bytes(self._requests.unread))
        elif self._current_request is not None or self._later is not None:
            self._set_reading()
        elif self._scheduler is self._site.renewals and self._may_gather(data):
            self._state = ANSWERING
            self._later = self._site.renewals.gather(self._serve)
        elif self._scheduler.is_batching and self._state is IDLE and self._has_asked:
            self._state = ANSWERING
            self._later = self._scheduler.later(self._serve)
        else:
            self._serve()

    @property
    def _is_between_requests(self) -> bool:
        return not self._requests.unread and self._requests.headers is None

    def _may_gather(self, data: bytes) -> bool:
        """Return whether this lease renewal may be delayed briefly, to be batched with those of other clients.

        That requires a node with many connections, and a pause before the renewal. A client that sends renewals back to back must
        not be slowed down.
        """
        is_regular = self._state is IDLE and self._clock.seconds() - self._waiting_since_seconds >= _REGULAR_SECONDS
        return is_regular and self._has_asked and data[:4] == b"POST" and self._site.connections_count >= GATHERING_COUNT

    def _continue_with(self, successor: Http2Connection, received: bytes) -> None:
        """Hand the connection over to the HTTP/2 protocol `successor`, and pass it all the data `received` so far."""
        self._state = CLOSING
        self._stop()
        self.transport.unregisterProducer()
        self._successor = successor
        successor.makeConnection(self.transport)
        self._site.closed(self)
        successor.dataReceived(received)

    def _serve(self, began_seconds: float | None = None) -> None:
        """Answer the buffered requests in order, until a response is asynchronous or this connection's time slice is used up.

        Answering also stops while the write buffer is full, or while a large response is still being sent.

        `began_seconds` is when the time slice began; the default is now.
        """
        self._is_serving = True
        self._later = None
        requests, scheduler, clock = self._requests, self._scheduler, self._clock
        if began_seconds is None:
            began_seconds = clock.seconds()
        is_first = True
        try:
            while self._current_request is None and requests.unread and not (self._is_full or self._rest):
                if scheduler.is_over or not (is_first or clock.seconds() - began_seconds < PIPELINED_SECONDS):
                    self._later = scheduler.later(self._serve)
                    break
                # TLS delivers the rest of a read even after reading was paused. That data waits until the pending check of the
                # headers has ended, because a request that has been started can no longer be refused.
                request = requests.next() if self._checking is None else None
                if request is None:
                    self._check_head()
                    break
                is_first = False
                self._current_request = request
                self._checked_bytes = None
                self._state = ANSWERING
                self._has_asked = True
                if requests.is_last:
                    self._is_last = True
                response = self._api.resource.respond(request)
                if isinstance(response, Response):
                    self._answered(response)
                else:
                    self._waiting = response
                    response.addCallback(self._answered)
        except Problem as problem:
            self.refuse(problem)
        except Exception:
            # An unexpected exception is a bug. Abort the connection before re-raising: if `_serve` runs as a delayed call, the
            # reactor cannot tell which connection the exception belongs to, and would leave the connection open.
            self.abort()
            raise
        finally:
            self._is_serving = False
        if self._unsent:
            scheduler.send(self._send)
        now = clock.seconds()
        scheduler.spend(now - began_seconds)
        if self._state is CLOSING:
            return
        if self in self._memory.held:
            self._count()
        self._wait(now)

    def _check_head(self) -> None:
        """Check an incomplete request, so that it can be refused before its body arrives.

        Raises Problem if the client lacks permission, or if the request does not fit within the memory limit. If the permission
        check is asynchronous, `_head_checked` handles its result instead.
        """
        requests = self._requests
        if requests.size_bytes > self._memory.uncounted_bytes and not self._count():
            raise self._memory.refusal()
        if requests.headers is None or self._checking is not None:
            return
        checked_bytes = self._checked_bytes
        # Check each request only once, except that a chunked body gets a second check when it grows beyond UNCOUNTED_BYTES.
        if checked_bytes is not None and not checked_bytes <= UNCOUNTED_BYTES < requests.body_bytes:
            return
        self._checked_bytes, is_first = requests.body_bytes, checked_bytes is None
        problem = self._api.check_head(requests.head(), requests.body_bytes)
        if isinstance(problem, Deferred):
            self._checking = problem
            problem.addCallback(self._head_checked, is_first)
        elif problem is not None:
            raise problem
        elif is_first:
            self._send_continue()

    def _head_checked(self, problem: Problem | None, is_first: bool) -> None:
        if self._checking is None:  # The connection began to close while the check was running.
            return
        self._checking = None
        if problem is not None:
            self.refuse(problem)
            return
        if is_first:
            self._send_continue()
        self._set_reading()
        if self._requests.unread and not self._is_serving and self._later is None:
            self._serve()

    def _send_continue(self) -> None:
        """Send `100 Continue` if the client is waiting for it before sending the request body."""
        if self._requests.expects_continue:
            self._unsent += b"HTTP/1.1 100 Continue\r\n\r\n"
            self._send()

    def _answered(self, response: Response) -> None:
        if self._scheduler.is_over and not self._is_serving:
            # The time for requests in this event loop iteration is used up, so send the response later. A single event can
            # complete many requests at once, for example a heartbeat response that confirms the leader.
            self._scheduler.later(lambda: self._answered(response))
            return
        request, self._waiting = self._current_request, None
        if request is None:  # The connection is closed or closing.
            return
        now = self._clock.seconds()
        if self._sender.is_user:
            self._sender.is_user = not self._admission.has_logins  # Reset the flag: each request is authenticated separately.
            self._user_seen_seconds = now
            is_renewal = self._scheduler is self._site.renewals
            if self._standing < (HOLDING if is_renewal else SERVED) and not self._is_half_closed:
                self._standing = max(self._standing, self._admission.standing_after(request.path, response.status, is_renewal))
        elif self._standing is NEW or now - self._user_seen_seconds >= KEPT_SECONDS[self._standing]:
            # Requests without a login earn only ASKED, and do not prolong a priority that a user has earned. Otherwise, a deleted
            # user could protect the connection from eviction forever by sending such requests.
            self._standing = ASKED
        common = self._common
        lines = common.lines if now < common.valid_until_seconds else common.renewed(now)
        is_without_body = request.method == b"HEAD"
        if response.stream is not None and CLOSE in response.headers:
            self._is_last = True
        elif self._is_last:
            lines += b"Connection: close\r\n"
        if response.stream is not None and not is_without_body:
            self._stream(response, lines)
            self._spend_since(now)
            return
        self._current_request = None
        if len(response.body) > ANSWER_PORTION_BYTES and not is_without_body:
            self._rest = memoryview(response.body)
            if self._count():
                is_without_body = True  # Encode only the headers here. `_send` sends the body in portions.
            else:
                self._rest = memoryview(b"")
                response = self._memory.undelivered(request.method).response(request.method)
        self._unsent += encode_response(response, lines, is_without_body)
        if self._rest or len(self._unsent) > PIPELINED_BYTES:
            self._send()
        if self._is_last and not self._rest:
            self._close()
            self._spend_since(now)
        elif not self._is_serving and self._later is None:
            self._serve(now)

    def _spend_since(self, began_seconds: float) -> None:
        """Charge the time since `began_seconds` to the scheduler's budget, unless `_serve` is running and will charge it."""
        if not self._is_serving:
            self._scheduler.spend(self._clock.seconds() - began_seconds)

    def _stream(self, response: Response, lines: bytes) -> None:
        """Begin a streaming response. For HTTP/1.0 it is not chunked, because closing the connection marks its end."""
        assert response.stream is not None
        self._state = STREAMING
        is_chunked = not self._requests.is_http_1_0
        lines += b"Transfer-Encoding: chunked\r\n" if is_chunked else b""
        self._unsent += encode_response(response, lines)
        self._send()
        self._streamed = Http1Stream(self, self.transport, self._memory, is_chunked)
        if self._is_full:
            self._streamed.pause()
        response.stream(self._streamed)
        if self._is_half_closed and self._state is STREAMING:
            self._close()

    def _send(self) -> None:
        unsent, self._unsent = self._unsent, b""
        if unsent:
            send(self.transport, unsent)
        if self._rest:
            self._send_portions()

    def _send_portions(self) -> None:
        for _ in range(ANSWER_PORTIONS_COUNT):
            if not self._rest or self._is_full:
                return
            portion, self._rest = self._rest[:ANSWER_PORTION_BYTES], self._rest[ANSWER_PORTION_BYTES:]
            if not self._rest:
                self._rest = memoryview(b"")  # Replace the empty slice, which would keep the whole response in memory.
            self._progressed()
            send(self.transport, bytes(portion))
        if self._rest and not self._is_full:
            self._later = self._scheduler.later(self._continue_sending)

    def _continue_sending(self) -> None:
        self._later = None
        began_seconds = self._clock.seconds()
        self.resumeProducing()
        self._spend_since(began_seconds)

    def _count(self) -> bool:
        """Update the memory budget with the data held for this client. Return False if the budget is exhausted."""
        body_bytes = 0 if self._current_request is None else len(self._current_request.body)
        # The whole response stays in memory until its last part is written.
        response_bytes = len(memoryview(self._rest.obj)) if self._rest else 0
        size_bytes = self._requests.size_bytes + response_bytes + body_bytes
        return self._memory.hold(self, size_bytes if size_bytes > self._memory.uncounted_bytes else 0)

    # --- timeouts --------------------------------------------------------------------------------

    def _wait(self, now: float) -> None:
        """Set the state from the buffered input and the pending responses, and start the timeout of that state."""
        requests = self._requests
        is_receiving = bool(requests.unread) or requests.headers is not None
        if is_receiving or self._is_paused:
            self._set_reading()
        was_receiving = self._state is RECEIVING
        if self._is_half_closed and self._current_request is not None and self._api.resource.may_wait(self._current_request):
            self._close()
            return
        if self._current_request is not None or self._later is not None:
            if not was_receiving and self._state is not STREAMING:
                # The client now waits for the node. The state RECEIVING is excluded above, so that a partly received request
                # keeps its timeout even on a busy node.
                self._state = ANSWERING
            return
        if self._is_half_closed and not self._is_full:
            self._close()
            return
        is_receiving = is_receiving and not self._is_full
        if is_receiving and was_receiving:
            return  # More data of the same request does not extend its timeout.
        self._state = RECEIVING if is_receiving else IDLE
        self._waiting_since_seconds = now
        self._site.waits_for(self, self._standing)
        if self._timer is None:
            self._start_timer(self._timeout_seconds, self._close_idle_connection)
        elif is_receiving and not isinstance(self._timer, PostponedCall) and self._timer.getTime() > now + self._timeout_seconds:
            # Reset the timer only if it would fire too late. A timer that fires too early reschedules itself.
            self._timer.reset(self._timeout_seconds)

    def _progressed(self) -> None:
        """Extend the client's deadline for reading, because more data is being written.

        The data may still be buffered when the connection begins to close, and `_close` waits until this deadline.
        """
        self._readable_until_seconds = self._clock.seconds() + limits.IDLE_CONNECTION_TIMEOUT_SECONDS

    @property
    def _timeout_seconds(self) -> float:
        is_receiving = self._state is RECEIVING
        return limits.REQUEST_TIMEOUT_SECONDS if is_receiving else limits.IDLE_CONNECTION_TIMEOUT_SECONDS

    def _close_idle_connection(self) -> None:
        """Close the connection if it has timed out. If a request is still incomplete, respond with 408 first.

        The timer is not rescheduled for each request, so it can fire before the timeout. In that case it is restarted.
        """
        if self._state not in (IDLE, RECEIVING):
            return
        seconds_left = self._waiting_since_seconds + self._timeout_seconds - self._clock.seconds()
        if seconds_left > 0:
            self._start_timer(seconds_left, self._close_idle_connection)
        elif self._state is RECEIVING:
            self.refuse(too_slow())
        else:
            self._close()

    def _start_timer(self, seconds: float, function: Callable[[], object]) -> None:
        """Call `function` after `seconds`, and cancel the previous timer of this connection."""
        if self._timer is not None:
            self._timer.cancel()
        self._timer = self._clock.callLater(seconds, self._timer_due, function)

    def _timer_due(self, function: Callable[[], object]) -> None:
        self._timer = None
        if self.events.is_over:
            self._timer = self.events.later(partial(self._timer_due, function))
        else:
            began_seconds = self._clock.seconds()
            function()
            self.events.spend(self._clock.seconds() - began_seconds)

    # --- back-pressure ---------------------------------------------------------------------------

    def pauseProducing(self) -> None:
        """Stop reading and answering, because the client does not read its responses."""
        self._is_full = True
        if self._streamed is not None:
            self._streamed.pause()
        self._set_reading()

    def resumeProducing(self) -> None:
        self._is_full = False
        if self._state is CLOSING:
            self._memory.hold(self, 0)  # All written data was sent.
            return
        self._progressed()
        self._send()
        if self._streamed is not None:
            self._streamed.resume()
        if self._current_request is not None or self._state is CLOSING:
            self._set_reading()
        elif self._is_full or self._later is not None:
            self._wait(self._clock.seconds())  # The client has read some data, so restart its timeout.
        elif self._is_last and not self._rest:
            self._close()
        else:
            self._serve()

    def stopProducing(self) -> None:
        """Do nothing: `connectionLost` follows."""

    def _set_reading(self) -> None:
        """Pause or resume reading from the transport.

        Reading continues while a request is being answered, in order to detect a disconnect, but only until more than
        PIPELINED_BYTES are buffered. Reading also pauses while the write buffer is full, and during an asynchronous check of a
        request's headers.

        With TLS, `dataReceived` can still be called after a pause, for the other TLS records of the same read.
        """
        if self._state is CLOSING:
            return
        is_answering = self._current_request is not None or self._later is not None
        is_ahead = is_answering and len(self._requests.unread) > PIPELINED_BYTES
        is_paused = is_ahead or self._is_full or self._checking is not None
        if is_paused != self._is_paused:
            self._is_paused = is_paused
            if is_paused:
                self.transport.pauseProducing()
            else:
                self.transport.resumeProducing()

    def stream_ended(self) -> None:
        """Continue with the next request after a streaming response has ended."""
        if self._state is not STREAMING:
            return
        streamed, self._streamed, self._current_request = self._streamed, None, None
        if streamed is not None:
            streamed.ended()
        if self._is_last:
            self._close()
        elif not self._is_serving:
            self._serve()


Connection: TypeAlias = HttpConnection | Http2Connection


class Http1Stream(StreamedResponse):
    """The body of a streaming response on an `HttpConnection`."""

    def __init__(self, connection: HttpConnection, transport: Any, memory: MemoryBudget, is_chunked: bool) -> None:
        self._connection = connection
        self._producer: IPushProducer | None = None
        self._is_full = False
        self.transport = transport
        self.memory = memory
        self.is_chunked = is_chunked
        self.when_ended = None

    # --- called by what writes the body ----------------------------------------------------------

    def register(self, producer: IPushProducer) -> None:
        self._producer = producer
        if self._is_full:
            producer.pauseProducing()

    def write(self, data: bytes) -> None:
        if data and not self.is_revoked:  # An empty chunk would end the response.
            send(self.transport, chunk(data) if self.is_chunked else data)

    def write_framed(self, data: bytes) -> None:
        if data and not self.is_revoked:
            send(self.transport, data)

    def finish(self) -> None:
        if self.is_revoked:
            self.abort()
            return
        self._producer = None
        if self.is_chunked:
            send(self.transport, b"0\r\n\r\n")
        self._connection.stream_ended()

    def abort(self) -> None:
        self._connection.abort()

    # --- called by the connection ----------------------------------------------------------------

    def pause(self) -> None:
        """Pause the producer of the body, because the client does not read fast enough."""
        self._is_full = True
        if self._producer is not None:
            self._producer.pauseProducing()

    def resume(self) -> None:
        """Resume the producer of the body."""
        self._is_full = False
        if self._producer is not None:
            self._producer.resumeProducing()

    def ended(self) -> None:
        """Stop the producer and call `when_ended`, so that nothing refers to this response any more."""
        producer, self._producer = self._producer, None
        if producer is not None:
            producer.stopProducing()
        when_ended, self.when_ended = self.when_ended, None
        if when_ended is not None:
            when_ended()
