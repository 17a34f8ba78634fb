# mypy: allow-untyped-calls
"""HTTP/2 connections, which carry many concurrent requests, each in its own stream. The `h2` library implements the protocol.

    client --bytes--> Http2Connection --Http2Stream--> application --> Http2Stream --bytes--> client

This module connects `h2` to a transport, and limits how much clients can send and how much they can leave unread. It does not
interpret requests: an `Application` is called with each new stream, and returns the `Receiver` for the stream's data.
"""

from collections import OrderedDict
from collections.abc import Callable, Iterable
from typing import Any, Final, Protocol, cast

from h2.errors import ErrorCodes
from h2.events import (
    ConnectionTerminated,
    DataReceived,
    Event,
    RemoteSettingsChanged,
    RequestReceived,
    StreamEnded,
    StreamReset,
    WindowUpdated,
)
from h2.exceptions import H2Error
from h2.settings import SettingCodes
from hyperframe.frame import GoAwayFrame
from twisted.internet import protocol
from twisted.internet.interfaces import IDelayedCall, IPushProducer, IReactorTime
from twisted.internet.protocol import connectionDone
from twisted.python.failure import Failure
from zope.interface import implementer

from hraft import limits
from hraft.http.admission import ASKED, GUEST_SECONDS, HOLDING, KEPT_SECONDS, NEW, SERVED, UNKNOWN, Admission, ConnectionPriority
from hraft.http.h2_state import H2State
from hraft.http.memory import UNCOUNTED_BYTES, MemoryBudget
from hraft.http.messages import Sender, address_of
from hraft.http.problems import NOT_DONE, Problem, retry_later, too_slow
from hraft.http.turns import Scheduler
from hraft.net.sockets import enable_options, send, set_dead_peer_timeout
from hraft.steps import Steps
from hraft.time_budget import SLICE_SECONDS, PostponedCall

#: Every HTTP/2 connection begins with these bytes (RFC 9113, Section 3.4). HTTP/1.1 has no method named PRI.
PREFACE: Final = b"PRI "
#: How many open streams each connection may always have.
OWN_STREAMS_COUNT = 1_000
#: How many streams beyond OWN_STREAMS_COUNT all connections may have open together.
SHARED_STREAMS_COUNT = 50_000
#: The approximate memory use of a stream. Against SHARED_STREAMS_COUNT, a stream counts once, plus once for each STREAM_BYTES of
#: its headers.
STREAM_BYTES = 4096
#: The limit on the decoded headers of a request. Each header counts with its length plus 32 bytes.
HEADERS_BYTES = 32 * 1024
#: The flow-control window of a stream: how much a client may send before the node acknowledges it.
STREAM_WINDOW_BYTES = 256 * 1024
#: The flow-control window for all streams of a connection together, in addition to HTTP/2's initial 64 KiB.
CONNECTION_WINDOW_BYTES = 1024 * 1024
#: Input is parsed in pieces of this size. The time budget is checked between the pieces.
PARSED_BYTES = 1024
#: How much input is still read while the write buffer is full, so that a long response does not delay a lease renewal.
AHEAD_BYTES = 4096
#: How much data is sent for one stream before the next stream is served.
PORTION_BYTES = 64 * 1024
#: The most portions of PORTION_BYTES that one connection sends in a row, before other clients are served.
PORTIONS_COUNT = 64
#: Flood protection: a connection is closed if it sends more than this many no-op frames within IDLE_FRAMES_SECONDS. No-op frames
#: are those that cancel a request immediately, empty DATA frames that do not end their stream, and control frames such as PING
#: (but not WINDOW_UPDATE) if no part of a response was sent since the previous such frame.
IDLE_FRAMES_COUNT = 1_000
IDLE_FRAMES_SECONDS = 10.0
#: Cancelling a request within this time, and before its response has begun, counts against IDLE_FRAMES_COUNT. Any other
#: cancellation is normal use.
AT_ONCE_SECONDS = 0.1
#: How often a connection checks for stalled streams, whose client has stopped sending or reading.
CHECK_SECONDS = 5.0
#: A client whose machine does not acknowledge any data is disconnected after this time.
VANISHED_SECONDS = 60.0
#: How long a closing connection may take to deliver what was written to it.
CLOSE_TIMEOUT_SECONDS = 5.0

type Headers = tuple[tuple[bytes, bytes], ...]


class Receiver(Protocol):
    """Receives the data of one stream."""

    @property
    def is_busy(self) -> bool:
        """Whether the node is working on this stream's request. If so, the connection does not count as idle."""

    def received(self) -> None:
        """Handle new data in `Http2Stream.unread`: consume it, or leave it there until more has arrived."""

    def ended(self) -> None:
        """Handle the end of the request: the client will send no more data on this stream."""

    def refuse(self, problem: Problem) -> None:
        """End the stream with trailers that report `problem`, because the request has exceeded a limit."""

    def paused(self) -> None:
        """Stop producing response data, because the client does not read fast enough."""

    def resumed(self) -> None:
        """Resume producing response data, because the client has caught up."""

    def stopping(self) -> None:
        """End a streaming response, because the connection is about to close, for example when the node stops."""

    def closed(self) -> None:
        """Clean up after the stream has finished, was cancelled, or has lost its connection. Called at most once."""


type Application = Callable[[Http2Stream], Receiver]


class Site(Protocol):
    """The parts of `hraft.http.site.HttpSite` that a connection uses."""

    clock: IReactorTime
    scheduler: Scheduler
    memory: MemoryBudget
    admission: Admission

    def opened(self, connection: Any, is_guest: bool = False) -> None: ...

    @property
    def waits_for(self) -> Callable[[Any, ConnectionPriority], None]: ...

    def refused(self, connection: Any) -> None: ...

    def closed(self, connection: Any) -> None: ...


class Http2Stream:
    """One HTTP/2 request and its response.

    A response consists of headers, data and trailers. A response without data may consist of trailers alone.
    """

    def __init__(self, connection: Http2Connection, number: int, headers: Headers, peer: str, now: float) -> None:
        self._connection = connection
        self.number = number
        self.headers = dict(headers)
        #: The client's address.
        self.peer = peer
        #: Records whether the client is authenticated; any client counts if authentication is off. The receiver attaches it to
        #: each `Request` that it builds from this stream.
        self.sender = Sender(not connection.has_logins)
        self.opened_seconds = now
        #: How much this stream counts against SHARED_STREAMS_COUNT; 0 if it is within its connection's own quota.
        self.shares_count = 0
        self.receiver: Receiver | None = None
        self.is_over = False
        #: Received data that the receiver has not taken yet.
        self.unread = bytearray()
        #: How many received bytes have not been returned to the client's flow-control window yet.
        self.unacknowledged_bytes = 0
        self.is_reading = True
        #: The size of the data that the receiver has removed from `unread` and is still processing.
        self.taken_bytes = 0
        #: The value of `held_bytes` that was last counted for the memory budget.
        self.counted_bytes = 0
        #: Set by the receiver once it has checked that the client is allowed to send a large request.
        self.is_admitted = False
        #: The client has finished sending on this stream.
        self.is_half_closed = False
        #: This and the next two attributes hold the parts of the response that have not been sent yet.
        self.response_headers: Headers = ()
        self.unsent: bytearray | memoryview = bytearray()
        self.trailers: Headers | None = None
        self.has_begun = False
        #: Whether the receiver is paused, because the client does not read the response fast enough.
        self.is_full = False
        #: Since when the check for stalled streams has been waiting for the client to send or read more; None if it is not.
        self.waiting_since_seconds: float | None = None

    def send(self, data: bytes = b"", headers: Headers = (), trailers: Headers | None = None) -> None:
        """Queue a part of the response, or all of it. `headers` are used only in the first call. `trailers` end the stream."""
        if self.is_over or self.trailers is not None:
            return
        if not self.has_begun:
            self.has_begun, self.response_headers = True, headers
        if trailers is not None and not self.unsent and len(data) > PORTION_BYTES:
            self.unsent = memoryview(data)  # Use a view, because copying a large response would take too long.
        else:
            cast(bytearray, self.unsent).extend(data)
        self.trailers = trailers
        if trailers is not None:
            self.unread, self.taken_bytes = bytearray(), 0
        self._connection.wants_to_send(self)

    def take_unsent(self, size_bytes: int) -> bytes:
        """Remove and return the beginning of `unsent`."""
        data = bytes(self.unsent[:size_bytes])
        if isinstance(self.unsent, memoryview):
            # An empty view is replaced, because it would keep the whole response in memory.
            self.unsent = self.unsent[size_bytes:] or bytearray()
        else:
            del self.unsent[:size_bytes]
        return data

    @property
    def held_bytes(self) -> int:
        """The size of this stream's data in memory. If `unsent` is a memoryview, the whole underlying response counts."""
        unsent = memoryview(self.unsent.obj) if isinstance(self.unsent, memoryview) else self.unsent
        return len(self.unread) + self.taken_bytes + len(unsent)

    @property
    def is_busy(self) -> bool:
        """Whether the node is doing something for this stream."""
        return self.receiver is not None and self.receiver.is_busy

    def forget_user(self) -> None:
        """If authentication is on, stop counting this stream as an authenticated user's, until a request on it logs in."""
        self.sender.is_user = not self._connection.has_logins

    def set_reading(self, is_reading: bool) -> None:
        """Turn flow-control acknowledgements on or off. While they are off, the client can only use up its current window."""
        self.is_reading = is_reading
        if is_reading:
            self._connection.acknowledge(self)

    @property
    def unadmitted_bytes(self) -> int:
        """The total size of the unread data in those streams of the connection whose `is_admitted` is False."""
        return self._connection.unadmitted_bytes

    def close(self) -> None:
        """Mark the stream as over, free its buffers, and notify and drop the receiver."""
        self.is_over = True
        receiver, self.receiver = self.receiver, None
        self.unread, self.unsent, self.taken_bytes = bytearray(), bytearray(), 0
        if receiver is not None:
            receiver.closed()


@implementer(IPushProducer)
class Http2Connection(protocol.Protocol):
    """Serves one HTTP/2 client. Data is parsed and sent in small portions, so that other clients are not starved.

    `_parse` feeds the input to `h2` and dispatches its events to the streams. A stream with output joins the `_ready` queue,
    which `_send` serves round-robin. A stream whose flow-control window is exhausted waits in `_blocked`. While streams are open,
    `_check_streams` runs periodically and ends those that have stalled.
    """

    transport: Any

    def __init__(self, site: Site, application: Application, is_guest: bool = False) -> None:
        self._site = site
        self._is_guest = is_guest
        #: The timer that closes a guest connection, which was accepted beyond the connection limit for a short time only.
        self._visit: IDelayedCall | None = None
        self._clock = site.clock
        self._scheduler = site.scheduler
        self._endings = site.scheduler.endings
        self._memory = site.memory
        self._application = application
        self._h2 = H2State(HEADERS_BYTES, STREAM_WINDOW_BYTES)
        self._streams: dict[int, Http2Stream] = {}
        #: The sum of `counted_bytes` over all streams.
        self._counted_bytes = 0
        self._peer = ""
        #: The time of the last activity: the connection was made, response data was sent, or a stream was opened or ended.
        self._idle_since_seconds = 0.0
        self._standing = NEW
        self.has_logins = site.admission.has_logins
        #: When a user last used this connection; initially, when the connection was made. A user is an authenticated client, or
        #: any client if authentication is off.
        self._user_seen_seconds = self._clock.seconds()
        #: The timer for the next check for stalled streams. On a closing connection, it is the timeout that aborts the
        #: connection.
        self._timer: IDelayedCall | None = None
        #: New requests are refused, and the connection closes after the last response.
        self._is_finishing = False
        #: The last data was written, and what the client sends is discarded.
        self._is_closing = False

        # --- receiving
        self._unread = bytearray()
        self._is_parsing = False
        #: The call that continues to parse and send after other clients have been served.
        self._later: PostponedCall | None = None
        self._is_paused = False
        #: How many bytes have been received since the write buffer became full.
        self._ahead_bytes = 0
        self._idle_frames_count = 0
        self._idle_frames_since_seconds = 0.0

        # --- sending
        #: The queue of streams that have something to send, and are not known to be blocked by flow control.
        self._ready: OrderedDict[Http2Stream, None] = OrderedDict()
        #: Streams that are waiting for the client to enlarge a flow-control window.
        self._blocked: dict[Http2Stream, None] = {}
        self._is_send_planned = False
        #: Whether any part of a response was sent since the client's last control frame, such as a PING. If so, the next control
        #: frame does not count against IDLE_FRAMES_COUNT.
        self._has_sent = False
        #: Whether any response data was sent since `_check_streams` last ran.
        self._has_progressed = False
        #: The transport's write buffer is full.
        self._is_full = False

    # --- connection lifecycle --------------------------------------------------------------------

    def connectionMade(self) -> None:
        enable_options(self.transport, "setTcpNoDelay")
        set_dead_peer_timeout(self.transport, VANISHED_SECONDS)
        self.transport.registerProducer(self, True)
        self._peer = address_of(self.transport.getPeer())
        self._site.opened(self, self._is_guest)
        if self._is_guest:
            self._visit = self._clock.callLater(GUEST_SECONDS, self._dismiss_guest)
        self._note_use(NEW, is_user=False)
        self._h2.initiate_connection()
        self._h2.increment_flow_control_window(CONNECTION_WINDOW_BYTES)
        self._plan_send()

    def _dismiss_guest(self) -> None:
        self._visit = None
        if self._is_finishing:
            self._close(None)
        else:
            self._visit = self._clock.callLater(CLOSE_TIMEOUT_SECONDS, self._dismiss_guest)
            self.finish(False)

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self._is_closing = True
        self._stop()
        self._h2.release()
        self._site.closed(self)

    def readConnectionLost(self) -> None:
        """Close the connection. A client that still expects responses half-closes its HTTP/2 streams, never the socket."""
        self._close(None)

    def _stop(self) -> None:
        for call in (self._timer, self._later, self._visit):
            if call is not None:
                call.cancel()
        self._timer = self._later = self._visit = None
        self._unread.clear()
        self._ready.clear()
        self._blocked.clear()
        streams, self._streams = self._streams, {}
        for stream in streams.values():
            self._memory.shared_streams_count -= stream.shares_count
            stream.shares_count, stream.is_over = 0, True
        if streams:
            self._endings.begin(_close_all(streams))
        self._memory.hold(self, 0)

    @property
    def eviction_rank(self) -> tuple[ConnectionPriority, float] | None:
        """The connection's priority and the time since when it is idle, or None if it must not be closed to make room.

        As with `HttpConnection.eviction_rank`, the result is None for a guest (a connection accepted beyond the limit). It is
        also None while the connection is busy or closing, if its priority is at least SERVED or a user's call is being answered.
        If authentication is off, it is None for every busy or closing connection.
        """
        if self._is_guest:
            return None
        if not (self._is_closing or any(stream.is_busy for stream in self._streams.values())):
            return self._standing, self._idle_since_seconds
        if self._standing >= SERVED or self.is_busy_for_user or not self.has_logins:
            return None
        return UNKNOWN, self._user_seen_seconds

    @property
    def is_busy_for_user(self) -> bool:
        """Whether a call of an authenticated user is being answered. If authentication is off, any call counts."""
        return any(stream.sender.is_user and stream.is_busy for stream in self._streams.values())

    def _note_use(self, standing: ConnectionPriority, is_user: bool) -> None:
        """Record activity on the connection, and raise its priority to `standing`.

        A priority expires after some time without activity. Anonymous activity (`is_user` is False) raises the priority to ASKED
        at most, and does not delay the expiry of a higher priority.
        """
        if self._is_closing:
            return
        now = self._idle_since_seconds = self._clock.seconds()
        if is_user:
            self._user_seen_seconds = now
            self._standing = max(self._standing, standing)
        elif self._standing is NEW or now - self._user_seen_seconds >= KEPT_SECONDS[self._standing]:
            self._standing = min(standing, ASKED)
        self._site.waits_for(self, self._standing)

    def serve(self, api: Any, common: Any) -> None:
        """Do nothing: HTTP/2 connections only exist once the node serves its full API, so there is no API to switch to."""

    def finish(self, is_fresh: bool) -> None:
        """Close the connection after the responses to the current requests.

        This is called when the node stops or was removed from its cluster, and when the time is up for a guest (a connection
        accepted beyond the connection limit).
        """
        if self._is_finishing or self._is_closing:
            return
        self._is_finishing = True
        # Build the GOAWAY frame by hand, because sending it through `h2` would also end the open streams.
        goodbye = GoAwayFrame(0, self._h2.highest_inbound_stream_id, ErrorCodes.NO_ERROR)
        send(self.transport, self._h2.data_to_send() + goodbye.serialize())
        if self._streams:
            self._endings.begin(_stop_all(list(self._streams.values())))
        self._close_if_finished()

    def refuse(self, problem: Problem) -> None:
        """Close the connection to make room for another client. Its own client reconnects when it needs to.

        HTTP/2 connections have no idle timeout, so this is how an idle connection gets closed.
        """
        self._site.refused(self)
        self._close(ErrorCodes.NO_ERROR)

    def _close(self, code: ErrorCodes | None) -> None:
        """Send a GOAWAY frame with the error `code`, and close the connection. If `code` is None, no frame is added."""
        if self._is_closing:
            return
        self._is_closing = True
        self._stop()
        if code is not None:
            self._h2.close_connection(code)
        send(self.transport, self._h2.data_to_send())
        if self._is_paused:
            self.transport.resumeProducing()
        self._timer = self._clock.callLater(CLOSE_TIMEOUT_SECONDS, self._closed_too_slowly)
        self.transport.unregisterProducer()
        self.transport.loseConnection()

    def _closed_too_slowly(self) -> None:
        self._timer = None
        self.transport.abortConnection()

    def _close_if_finished(self) -> None:
        if self._is_finishing and not self._streams:
            self._close(None)

    # --- receiving -------------------------------------------------------------------------------

    def dataReceived(self, data: bytes) -> None:
        if not self._is_closing:
            self._unread += data
            if self._is_full:
                self._ahead_bytes += len(data)
            if self._later is None:
                self._parse()
            else:
                self._set_reading()

    def _parse(self) -> None:
        """Handle the buffered frames until this connection's time slice is used up, and schedule the rest for later."""
        self._later = None
        began_seconds = now = self._clock.seconds()
        unread, scheduler = self._unread, self._scheduler
        self._is_parsing = True
        try:
            while unread and not self._is_closing:
                if scheduler.is_over or now - began_seconds >= SLICE_SECONDS:
                    self._later = scheduler.later(self._parse)
                    break
                portion = bytes(unread[:PARSED_BYTES])
                del unread[:PARSED_BYTES]
                for event in self._h2.receive_data(portion):
                    if not self._is_closing:
                        self._handle(event)
                now = self._clock.seconds()
        except H2Error:
            self._close(None)  # For a protocol error, `h2` has already queued a GOAWAY frame with the error code.
        finally:
            self._is_parsing = False
        if self._is_closing:
            return
        self._plan_send()
        self._set_reading()
        scheduler.spend(now - began_seconds)

    def _set_reading(self) -> None:
        """Pause or resume reading from the transport.

        Reading pauses while the client keeps sending without reading its responses, or while too much input is waiting to be
        parsed.
        """
        is_paused = self._ahead_bytes > AHEAD_BYTES or len(self._unread) > PORTION_BYTES
        if is_paused != self._is_paused and not self._is_closing:
            self._is_paused = is_paused
            if is_paused:
                self.transport.pauseProducing()
            else:
                self.transport.resumeProducing()

    def _handle(self, event: Event) -> None:
        number: int = getattr(event, "stream_id", None) or 0
        stream = self._streams.get(number)
        if isinstance(event, RequestReceived):
            self._open(number, event.headers)
        elif isinstance(event, DataReceived):
            self._take(number, stream, event)
        elif isinstance(event, StreamEnded):
            if stream is not None and stream.receiver is not None:
                stream.is_half_closed = True
                stream.receiver.ended()
        elif isinstance(event, WindowUpdated):
            if number == 0:
                self._unblock_all()
            elif stream in self._blocked:
                del self._blocked[stream]
                self._ready[stream] = None
        elif isinstance(event, ConnectionTerminated):
            self._close(None)
        elif isinstance(event, StreamReset):
            if stream is not None:
                self._remove(stream)
                if not stream.has_begun and self._clock.seconds() - stream.opened_seconds < AT_ONCE_SECONDS:
                    self._count_noop_frame()
        else:
            if isinstance(event, RemoteSettingsChanged) and SettingCodes.INITIAL_WINDOW_SIZE in event.changed_settings:
                # This setting changes the windows of all streams, without a WINDOW_UPDATE frame (RFC 9113, Section 6.9.2).
                self._unblock_all()
            if not self._has_sent:
                self._count_noop_frame()
            self._has_sent = False

    def _unblock_all(self) -> None:
        self._ready.update(self._blocked)
        self._blocked.clear()

    def _open(self, number: int, headers: Any) -> None:
        # After REFUSED_STREAM, a gRPC client retries any call automatically, on another node if it has the address of one.
        guest_paths = self._site.admission.guest_paths
        if self._is_finishing or (self._is_guest and not guest_paths.match(dict(headers).get(b":path", b""))):
            self._reset(number, ErrorCodes.REFUSED_STREAM)
            return
        stream = self._streams[number] = Http2Stream(self, number, headers, self._peer, self._clock.seconds())
        self._note_use(ASKED, stream.sender.is_user)
        if len(self._streams) > OWN_STREAMS_COUNT:
            stream.shares_count = 1 + sum(32 + len(name) + len(value) for name, value in headers) // STREAM_BYTES
            self._memory.shared_streams_count += stream.shares_count
        stream.receiver = receiver = self._application(stream)
        if stream.shares_count and self._memory.shared_streams_count > SHARED_STREAMS_COUNT:
            limit = f"{OWN_STREAMS_COUNT} for each connection, and {SHARED_STREAMS_COUNT} more for all of them"
            receiver.refuse(retry_later("memory_full", f"the limit of open calls is reached: {limit}", outcome=NOT_DONE))
        if self._timer is None:
            self._timer = self._clock.callLater(CHECK_SECONDS, self._check_due)

    def _take(self, number: int, stream: Http2Stream | None, event: DataReceived) -> None:
        size_bytes = event.flow_controlled_length or 0
        if stream is None or stream.receiver is None or stream.trailers is not None:
            # The stream is over, but the client sent this data before it learned that. Discard the data and acknowledge it.
            self._h2.acknowledge_received_data(size_bytes, number)
            return
        stream.unacknowledged_bytes += size_bytes
        if event.data:
            stream.unread += event.data
            stream.receiver.received()
            if not self._count(stream) and stream.receiver is not None:
                stream.receiver.refuse(self._memory.refusal())
        elif event.stream_ended is None:
            self._count_noop_frame()
        if stream.is_reading:
            self.acknowledge(stream)
        else:
            # Acknowledge 0 bytes to flush earlier acknowledgements. `h2` batches them, and if the client's window is now empty,
            # only this call makes `h2` send them.
            self._h2.acknowledge_received_data(0, number)

    def acknowledge(self, stream: Http2Stream) -> None:
        """Acknowledge the data received on a stream, so that the client's flow-control window grows by that amount."""
        size_bytes, stream.unacknowledged_bytes = stream.unacknowledged_bytes, 0
        if size_bytes and not self._is_closing:
            self._h2.acknowledge_received_data(size_bytes, stream.number)
            self._plan_send()

    def _count_noop_frame(self) -> None:
        """Count a no-op frame, and close the connection if the client sends too many of them.

        This stops a client that causes work without requesting anything, for example by cancelling each request immediately.
        """
        now = self._clock.seconds()
        if now - self._idle_frames_since_seconds >= IDLE_FRAMES_SECONDS:
            self._idle_frames_since_seconds, self._idle_frames_count = now, 0
        self._idle_frames_count += 1
        if self._idle_frames_count > IDLE_FRAMES_COUNT:
            self._close(ErrorCodes.ENHANCE_YOUR_CALM)

    # --- sending ---------------------------------------------------------------------------------

    def wants_to_send(self, stream: Http2Stream) -> None:
        """Schedule a stream's new output to be sent, together with the other responses of this event loop iteration."""
        if not self._count(stream):
            self.reset(stream)
            return
        if len(stream.unsent) > PORTION_BYTES and not stream.is_full and stream.receiver is not None:
            stream.is_full = True
            stream.receiver.paused()
        self._ready[stream] = None
        self._plan_send()

    def _plan_send(self) -> None:
        if not (self._is_send_planned or self._is_parsing):
            self._is_send_planned = True
            self._scheduler.send(self._send)

    def _send(self) -> None:
        self._is_send_planned = False
        if self._is_closing:
            return
        until_seconds, has_time = self._clock.seconds() + SLICE_SECONDS, True
        for _ in range(PORTIONS_COUNT):
            if not (self._ready and has_time) or self._is_full:
                break
            sent_bytes, is_for_user = 0, False
            while self._ready and has_time and sent_bytes < PORTION_BYTES:
                stream, _ = self._ready.popitem(last=False)
                portion_bytes = self._send_portion(stream)
                sent_bytes += portion_bytes
                if portion_bytes and stream.sender.is_user:
                    is_for_user = True
                self._count(stream)
                has_time = not self._ready or self._clock.seconds() < until_seconds
            if sent_bytes:
                self._has_progressed = True
                # Sending data is taken as a sign that a call has succeeded, because gRPC errors have no data. Any stream that is
                # still open may be one that renews a lease, so a user's connection with an open stream gets the highest priority.
                self._note_use(HOLDING if self._streams else SERVED, is_for_user)
            send(self.transport, self._h2.data_to_send())
        if self._ready and not self._is_full and self._later is None:
            self._later = self._scheduler.later(self._parse)
        data = self._h2.data_to_send()
        if data:
            send(self.transport, data)
        self._close_if_finished()

    def _send_portion(self, stream: Http2Stream) -> int:
        """Send a stream's response until flow control blocks it or PORTION_BYTES are reached. Return the bytes sent."""
        if stream.receiver is None:
            return 0
        h2, number, sent_bytes = self._h2, stream.number, 0
        if stream.response_headers:
            h2.send_headers(number, stream.response_headers)
            stream.response_headers = ()
            self._has_sent = True
        # Cap the frame size, because grpcio clients allow frames of up to 16 MiB.
        frame_bytes = min(h2.max_outbound_frame_size, PORTION_BYTES)
        while stream.unsent and sent_bytes < PORTION_BYTES:
            size_bytes = min(len(stream.unsent), h2.local_flow_control_window(number), frame_bytes)
            if size_bytes <= 0:
                self._blocked[stream] = None
                return sent_bytes
            h2.send_data(number, stream.take_unsent(size_bytes))
            sent_bytes += size_bytes
            self._has_sent = True
            stream.waiting_since_seconds = None
        if stream.unsent:
            self._ready[stream] = None
        elif stream.trailers is not None:
            if stream.trailers:
                h2.send_headers(number, stream.trailers, end_stream=True)
            else:
                h2.end_stream(number)
            self._has_sent = True
            if not stream.is_half_closed:
                self._reset(number, ErrorCodes.NO_ERROR)
            self._remove(stream)
        elif stream.is_full:
            stream.is_full = False
            stream.receiver.resumed()
        return sent_bytes

    def reset(self, stream: Http2Stream) -> None:
        """End a stream at once, and drop the rest of its response.

        The error code is INTERNAL_ERROR, because etcd clients resume a watch after that code.
        """
        self._reset(stream.number, ErrorCodes.INTERNAL_ERROR)
        self._remove(stream)
        self._plan_send()

    def _reset(self, number: int, code: ErrorCodes) -> None:
        try:
            self._h2.reset_stream(number, code)
        except H2Error:
            pass  # The client has already closed the stream.

    def _remove(self, stream: Http2Stream) -> None:
        self._streams.pop(stream.number, None)
        self._ready.pop(stream, None)
        self._blocked.pop(stream, None)
        self._memory.shared_streams_count -= stream.shares_count
        stream.shares_count = 0
        # Acknowledge the stream's remaining data. It also counts against the connection's flow-control window, which would
        # otherwise shrink permanently (RFC 9113, Section 6.9).
        size_bytes, stream.unacknowledged_bytes = stream.unacknowledged_bytes, 0
        if size_bytes:
            self._h2.acknowledge_received_data(size_bytes, stream.number)
        self._note_use(ASKED, stream.sender.is_user)
        stream.close()
        self._count(stream)
        self._close_if_finished()

    def _count(self, stream: Http2Stream) -> bool:
        """Update the memory budget with the data held for a stream. Return False if the budget is exhausted."""
        size_bytes = stream.held_bytes
        if size_bytes == stream.counted_bytes or self._is_closing:
            return True
        all_bytes = self._counted_bytes + size_bytes - stream.counted_bytes
        if not self._memory.hold(self, all_bytes if all_bytes > UNCOUNTED_BYTES else 0):
            return False
        self._counted_bytes, stream.counted_bytes = all_bytes, size_bytes
        return True

    @property
    def unadmitted_bytes(self) -> int:
        """See `Http2Stream.unadmitted_bytes`."""
        return sum(len(stream.unread) for stream in self._streams.values() if not stream.is_admitted)

    def _check_due(self) -> None:
        self._timer = None
        self._endings.begin(self._check_streams())

    def _check_streams(self) -> Steps[None]:
        """End stalled streams: those whose client does not send the rest of a message, or does not read a finished response.

        A streaming response may wait for its client indefinitely, unless more than half of the memory budget is in use.
        """
        now = self._clock.seconds()
        has_progressed, self._has_progressed = self._has_progressed, False
        is_short = not self._memory.has_room(self._memory.limit_bytes // 2)
        for stream in list(self._streams.values()):
            yield
            if stream.is_over:
                continue
            is_unread = stream.unsent and (is_short or stream.trailers is not None)
            if not (is_unread or (stream.unread and stream.is_reading)):
                stream.waiting_since_seconds = None
            elif stream.waiting_since_seconds is None or (has_progressed and self._waits_for_others(stream)):
                stream.waiting_since_seconds = now
            elif now - stream.waiting_since_seconds >= limits.REQUEST_TIMEOUT_SECONDS:
                if is_unread or stream.receiver is None:
                    self.reset(stream)
                else:
                    stream.receiver.refuse(too_slow())
        if self._streams and self._timer is None:
            self._timer = self._clock.callLater(CHECK_SECONDS, self._check_due)

    def _waits_for_others(self, stream: Http2Stream) -> bool:
        """Return whether a stream is unable to send or receive only because other responses occupy the connection."""
        if not stream.unsent:
            return self._is_full
        state = self._h2.streams.get(stream.number)
        return state is not None and state.outbound_flow_control_window > 0

    # --- called by the transport -----------------------------------------------------------------

    def pauseProducing(self) -> None:
        """Stop sending, because the client does not read."""
        self._is_full = True

    def resumeProducing(self) -> None:
        self._is_full, self._ahead_bytes = False, 0
        if not self._is_closing:
            self._send()
            self._set_reading()

    def stopProducing(self) -> None:
        """Do nothing: `connectionLost` follows."""


def _close_all(streams: dict[int, Http2Stream]) -> Steps[None]:
    # Close the newest stream first. If the streams carry calls that are queued for a lock, closing the oldest would wake the next
    # call in the queue, which is about to be closed as well.
    while streams:
        streams.popitem()[1].close()
        if streams:
            yield


def _stop_all(streams: Iterable[Http2Stream]) -> Steps[None]:
    for stream in streams:
        if stream.receiver is not None:
            stream.receiver.stopping()
        yield
