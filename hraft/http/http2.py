# mypy: allow-untyped-calls
"""HTTP/2 connections: many requests at a time, each in a stream of its own. The library `h2` knows the protocol.

    client --bytes--> Http2Connection --Http2Stream--> application --> Http2Stream --bytes--> client

This module connects `h2` with a transport, and limits what clients can send and leave unread. It knows nothing of what the
requests mean: an `Application` gets each new stream and returns the `Receiver` of its data.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Iterable
from typing import Any, Final, Protocol, TypeAlias, cast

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
from hraft.http.admission import ASKED, GUEST_SECONDS, HOLDING, KEPT_SECONDS, NEW, SERVED, UNKNOWN, Admission, Standing
from hraft.http.h2_state import H2State
from hraft.http.memory import UNCOUNTED_BYTES, MemoryBudget
from hraft.http.messages import Sender, address_of
from hraft.http.problems import NOT_DONE, Problem, retry_later, too_slow
from hraft.http.turns import Scheduler
from hraft.long_work import Steps
from hraft.net.sockets import enable_options, lose_after, send
from hraft.turn_share import SLICE_SECONDS, DeferredCall

#: Every connection begins with this (RFC 9113, Section 3.4). There is no such method in HTTP/1.1.
PREFACE: Final = b"PRI "
#: Streams that each connection may have open, and those beyond that for all connections together.
OWN_STREAMS_COUNT = 1_000
SHARED_STREAMS_COUNT = 50_000
#: A stream needs about so much memory. It counts once more for each such amount of headers.
STREAM_BYTES = 4096
#: Size of the decoded headers of a request, with 32 bytes for each.
HEADERS_BYTES = 32 * 1024
#: How much a client may send ahead, in one stream and in all.
STREAM_WINDOW_BYTES = 256 * 1024
CONNECTION_WINDOW_BYTES = 1024 * 1024
#: Data that is parsed without looking at the clock.
PARSED_BYTES = 1024
#: Data that is still read while the write buffer is full, so that a long response does not hold up the renewal of a lease.
AHEAD_BYTES = 4096
#: Data that is sent for one stream before the next one has its turn, and such portions in one turn of the reactor.
PORTION_BYTES = 64 * 1024
PORTIONS_COUNT = 64
#: Requests that are cancelled at once, and frames that only need an acknowledgement, within IDLE_FRAMES_SECONDS.
IDLE_FRAMES_COUNT = 1_000
IDLE_FRAMES_SECONDS = 10.0
#: A request that is cancelled later than this, or after its response has begun, has ended in an ordinary way.
AT_ONCE_SECONDS = 0.1
#: How often a connection looks for streams whose client does not continue to send or to read.
CHECK_SECONDS = 5.0
#: A client whose machine does not acknowledge any data is disconnected after this time.
VANISHED_SECONDS = 60.0
#: How long a closing connection may take to deliver what was written to it.
CLOSE_TIMEOUT_SECONDS = 5.0

Headers: TypeAlias = "tuple[tuple[bytes, bytes], ...]"


class Receiver(Protocol):
    """Receives the data of one stream."""

    @property
    def is_busy(self) -> bool:
        """Return whether the node is doing something for the client, so that the connection is in use."""

    def received(self) -> None:
        """Take data from `Http2Stream.unread`, or leave it there until there is more."""

    def ended(self) -> None:
        """The client will send no more in this stream."""

    def refuse(self, problem: Problem) -> None:
        """End the stream with trailers, because the request has met a limit."""

    def paused(self) -> None:
        """The client does not read fast enough."""

    def resumed(self) -> None:
        """The client has read enough for more data."""

    def stopping(self) -> None:
        """The node stops: end a response without a known end."""

    def closed(self) -> None:
        """The stream is over, because of `finish`, a cancellation or a lost connection. Called once."""


Application: TypeAlias = "Callable[[Http2Stream], Receiver]"


class Site(Protocol):
    """The parts of `hraft.http.site.HttpSite` that a connection uses."""

    clock: IReactorTime
    scheduler: Scheduler
    memory: MemoryBudget
    admission: Admission

    def opened(self, connection: Any, is_guest: bool = False) -> None: ...

    @property
    def waits_for(self) -> Callable[[Any, Standing], None]: ...

    def refused(self, connection: Any) -> None: ...

    def closed(self, connection: Any) -> None: ...


class Http2Stream:
    """One request and its response.

    The response consists of `headers`, data and `trailers`. Without data, `trailers` can be all of it.
    """

    def __init__(self, connection: Http2Connection, number: int, headers: Headers, peer: str, now: float) -> None:
        self._connection = connection
        self.number = number
        self.headers = dict(headers)
        #: The client's address.
        self.peer = peer
        #: For the requests that the receiver makes of this stream.
        self.sender = Sender(not connection.has_logins)
        self.opened_seconds = now
        #: What it has taken of SHARED_STREAMS_COUNT.
        self.shares_count = 0
        self.receiver: Receiver | None = None
        self.is_over = False
        #: Received data that the receiver has not taken yet.
        self.unread = bytearray()
        #: Its size, as long as the client must not send more instead.
        self.unacknowledged_bytes = 0
        self.is_reading = True
        #: The size of the data that the receiver has taken and still works on.
        self.taken_bytes = 0
        #: What the memory budget has counted for this stream.
        self.counted_bytes = 0
        #: Set by the receiver when the client has the permission to send much.
        self.is_admitted = False
        #: The client will send no more.
        self.is_half_closed = False
        #: What was not sent yet.
        self.response_headers: Headers = ()
        self.unsent: bytearray | memoryview = bytearray()
        self.trailers: Headers | None = None
        self.has_begun = False
        #: The client does not read fast enough.
        self.is_full = False
        #: Since when the node waits until the client continues to send or to read.
        self.waiting_since_seconds: float | None = None

    def send(self, data: bytes = b"", headers: Headers = (), trailers: Headers | None = None) -> None:
        """Send a part of the response, or all of it. `headers` only matter the first time, and `trailers` end the stream."""
        if self.is_over or self.trailers is not None:
            return
        if not self.has_begun:
            self.has_begun, self.response_headers = True, headers
        if trailers is not None and not self.unsent and len(data) > PORTION_BYTES:
            self.unsent = memoryview(data)  # A copy would take too long.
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
            self.unsent = self.unsent[size_bytes:] or bytearray()  # An empty view would keep the response alive.
        else:
            del self.unsent[:size_bytes]
        return data

    @property
    def held_bytes(self) -> int:
        """The size of the data in memory. A view keeps the whole response there."""
        unsent = memoryview(self.unsent.obj) if isinstance(self.unsent, memoryview) else self.unsent
        return len(self.unread) + self.taken_bytes + len(unsent)

    @property
    def is_busy(self) -> bool:
        """Whether the node is doing something for this stream."""
        return self.receiver is not None and self.receiver.is_busy

    def forget_user(self) -> None:
        """Remove the mark of the guard, so that a stream with many requests needs a new one."""
        self.sender.is_user = not self._connection.has_logins

    def set_reading(self, is_reading: bool) -> None:
        """Let the client send as much as it can, or only what its window still allows."""
        self.is_reading = is_reading
        if is_reading:
            self._connection.acknowledge(self)

    @property
    def unadmitted_bytes(self) -> int:
        """Return the size of the unread data in all streams of the connection that are not admitted."""
        return self._connection.unadmitted_bytes

    def close(self) -> None:
        """Forget the receiver, and tell it."""
        self.is_over = True
        receiver, self.receiver = self.receiver, None
        self.unread, self.unsent, self.taken_bytes = bytearray(), bytearray(), 0
        if receiver is not None:
            receiver.closed()


@implementer(IPushProducer)
class Http2Connection(protocol.Protocol):
    """Serves one client. Data is parsed and sent in small portions, so that other clients have their turn."""

    transport: Any

    def __init__(self, site: Site, application: Application, is_guest: bool = False) -> None:
        self._site = site
        self._is_guest = is_guest
        #: Ends the visit of a guest.
        self._visit: IDelayedCall | None = None
        self._clock = site.clock
        self._scheduler = site.scheduler
        self._endings = site.scheduler.endings
        self._memory = site.memory
        self._application = application
        self._h2 = H2State(HEADERS_BYTES, STREAM_WINDOW_BYTES)
        self._streams: dict[int, Http2Stream] = {}
        #: The sum of their `counted_bytes`.
        self._counted_bytes = 0
        self._peer = ""
        #: When the connection was made, or has last sent data or ended a stream.
        self._idle_since_seconds = 0.0
        self._standing = NEW
        self.has_logins = site.admission.has_logins
        #: When the connection was made, or was last used by a user.
        self._user_seen_seconds = self._clock.seconds()
        #: Checks the streams, or ends a closing connection.
        self._timer: IDelayedCall | None = None
        #: New requests are refused, and the connection closes after the last response.
        self._is_finishing = False
        #: The last data was written, and what the client sends is discarded.
        self._is_closing = False

        # --- receiving
        self._unread = bytearray()
        self._is_parsing = False
        #: Parses and sends more after other clients have had their turn.
        self._later: DeferredCall | None = None
        self._is_paused = False
        #: What was received since the write buffer became full.
        self._ahead_bytes = 0
        self._idle_frames_count = 0
        self._idle_frames_since_seconds = 0.0

        # --- sending
        #: Streams that have something to send, and may be allowed to. The next one is the first.
        self._ready: OrderedDict[Http2Stream, None] = OrderedDict()
        #: Streams that wait for a larger window.
        self._blocked: dict[Http2Stream, None] = {}
        self._is_send_planned = False
        #: Whether anything was sent since the last frame without a meaning.
        self._has_sent = False
        #: Whether data of a response was sent since the last check of the streams.
        self._has_progressed = False
        #: The transport's write buffer is full.
        self._is_full = False

    # --- connection lifecycle --------------------------------------------------------------------

    def connectionMade(self) -> None:
        enable_options(self.transport, "setTcpNoDelay")
        lose_after(self.transport, VANISHED_SECONDS)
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
        """Close: a client of HTTP/2 ends its streams, and not its half of the connection."""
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
    def turn(self) -> tuple[Standing, float] | None:
        """As that of `HttpConnection`: None while the node works for a user."""
        if self._is_guest:
            return None
        if not (self._is_closing or any(stream.is_busy for stream in self._streams.values())):
            return self._standing, self._idle_since_seconds
        if self._standing >= SERVED or self.is_busy_for_user or not self.has_logins:
            return None
        return UNKNOWN, self._user_seen_seconds

    @property
    def is_busy_for_user(self) -> bool:
        """Whether a call of a user is being answered."""
        return any(stream.sender.is_user and stream.is_busy for stream in self._streams.values())

    def _note_use(self, standing: Standing, is_user: bool) -> None:
        """Raise the standing. Without a user, it ends at ASKED, and a higher one expires as if the connection were idle."""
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
        """Do nothing: only a node with its API has such connections."""

    def finish(self, is_fresh: bool) -> None:
        """Close after the responses to the current requests, because the node is stopping."""
        if self._is_finishing or self._is_closing:
            return
        self._is_finishing = True
        # Not with `h2`, which would end the streams, too.
        goodbye = GoAwayFrame(0, self._h2.highest_inbound_stream_id, ErrorCodes.NO_ERROR)
        send(self.transport, self._h2.data_to_send() + goodbye.serialize())
        if self._streams:
            self._endings.begin(_stop_all(list(self._streams.values())))
        self._close_if_finished()

    def refuse(self, problem: Problem) -> None:
        """Close an idle connection to make room for another client; no timeout does. This one connects again when it needs to."""
        self._site.refused(self)
        self._close(ErrorCodes.NO_ERROR)

    def _close(self, code: ErrorCodes | None) -> None:
        """Tell the client the reason and close. None: there is nothing to tell."""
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
        """Handle the received frames, until it is the turn of other clients."""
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
            self._close(None)  # `h2` has written the reason already.
        finally:
            self._is_parsing = False
        if self._is_closing:
            return
        self._plan_send()
        self._set_reading()
        scheduler.spend(now - began_seconds)

    def _set_reading(self) -> None:
        """Pause or resume the transport. It is not read while the client sends without reading, or has sent too much ahead."""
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
                    self._count_idle_frame()
        else:
            if isinstance(event, RemoteSettingsChanged) and SettingCodes.INITIAL_WINDOW_SIZE in event.changed_settings:
                self._unblock_all()  # This changes the windows of all streams, without a WINDOW_UPDATE (RFC 9113, Section 6.9.2).
            if not self._has_sent:
                self._count_idle_frame()
            self._has_sent = False

    def _unblock_all(self) -> None:
        self._ready.update(self._blocked)
        self._blocked.clear()

    def _open(self, number: int, headers: Any) -> None:
        # After this refusal, gRPC repeats any call by itself, at another node if it has one.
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
            # The client did not know yet that it is over.
            self._h2.acknowledge_received_data(size_bytes, number)
            return
        stream.unacknowledged_bytes += size_bytes
        if event.data:
            stream.unread += event.data
            stream.receiver.received()
            if not self._count(stream) and stream.receiver is not None:
                stream.receiver.refuse(self._memory.refusal())
        elif event.stream_ended is None:
            self._count_idle_frame()
        if stream.is_reading:
            self.acknowledge(stream)
        else:
            # `h2` collects acknowledgements, and only this call sends them if the client's window is now empty.
            self._h2.acknowledge_received_data(0, number)

    def acknowledge(self, stream: Http2Stream) -> None:
        """Let the client send as much again as was received."""
        size_bytes, stream.unacknowledged_bytes = stream.unacknowledged_bytes, 0
        if size_bytes and not self._is_closing:
            self._h2.acknowledge_received_data(size_bytes, stream.number)
            self._plan_send()

    def _count_idle_frame(self) -> None:
        """Close if the client causes work without asking for anything, for example cancels each request at once."""
        now = self._clock.seconds()
        if now - self._idle_frames_since_seconds >= IDLE_FRAMES_SECONDS:
            self._idle_frames_since_seconds, self._idle_frames_count = now, 0
        self._idle_frames_count += 1
        if self._idle_frames_count > IDLE_FRAMES_COUNT:
            self._close(ErrorCodes.ENHANCE_YOUR_CALM)

    # --- sending ---------------------------------------------------------------------------------

    def wants_to_send(self, stream: Http2Stream) -> None:
        """Send what is new in a stream, together with the other responses of this turn."""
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
                # Errors have no data. A stream that stays open after a response may be one for renewals.
                self._note_use(HOLDING if self._streams else SERVED, is_for_user)
            send(self.transport, self._h2.data_to_send())
        if self._ready and not self._is_full and self._later is None:
            self._later = self._scheduler.later(self._parse)
        data = self._h2.data_to_send()
        if data:
            send(self.transport, data)
        self._close_if_finished()

    def _send_portion(self, stream: Http2Stream) -> int:
        """Send as much as the client allows, up to PORTION_BYTES. Return the size."""
        if stream.receiver is None:
            return 0
        h2, number, sent_bytes = self._h2, stream.number, 0
        if stream.response_headers:
            h2.send_headers(number, stream.response_headers)
            stream.response_headers = ()
            self._has_sent = True
        frame_bytes = min(h2.max_outbound_frame_size, PORTION_BYTES)  # grpcio allows frames of up to 16 MiB.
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
        """End a stream at once, without the rest of the response. Clients of etcd resume a watch after this code."""
        self._reset(stream.number, ErrorCodes.INTERNAL_ERROR)
        self._remove(stream)
        self._plan_send()

    def _reset(self, number: int, code: ErrorCodes) -> None:
        try:
            self._h2.reset_stream(number, code)
        except H2Error:
            pass  # The client was faster.

    def _remove(self, stream: Http2Stream) -> None:
        self._streams.pop(stream.number, None)
        self._ready.pop(stream, None)
        self._blocked.pop(stream, None)
        self._memory.shared_streams_count -= stream.shares_count
        stream.shares_count = 0
        # Its data also counts for the window of the connection, which would shrink for good (RFC 9113, Section 6.9).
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
        """Reset streams whose client does not send the rest of a message, or does not read a complete response.

        A response without a known end can wait for its client, unless memory is getting short.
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
        """Return whether only the other responses of the connection keep a stream from sending, or from receiving."""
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
    # The last one first: a call that leaves the queue of a lock would wake the next one, which has to leave, too.
    while streams:
        streams.popitem()[1].close()
        if streams:
            yield


def _stop_all(streams: Iterable[Http2Stream]) -> Steps[None]:
    for stream in streams:
        if stream.receiver is not None:
            stream.receiver.stopping()
        yield
