"""A reactor in memory that counts the work of each turn, and whose clock advances with that work.

The unit of work is a *step*: a line or a call of Python, in hraft or a library. System calls and copied bytes are converted into
steps. The work of the tests themselves, of the simulated network and of other threads is free.
"""

import gc
import heapq
import math
import select
import sys
import tracemalloc
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from itertools import count, islice
from pathlib import Path
from types import CodeType, FrameType, SimpleNamespace
from typing import Any

from twisted.internet.address import IPv4Address
from twisted.internet.base import DelayedCall
from twisted.internet.error import ConnectionDone
from twisted.python.failure import Failure

import hraft
from hraft.server.process.reactor import dispatch_events_directly

STEP_SECONDS = 0.1e-6
SYSTEM_CALL_STEPS_COUNT = 50
STEP_BYTES = 100
#: Smaller allocations are part of their step. Their sizes depend on what the interpreter has freed before.
_LEAST_COPY_BYTES = 8192
#: As in Twisted's TCP connections: the size of a read and of a full write buffer, and that of a write.
_BUFFER_BYTES, _SEND_BYTES = 64 * 1024, 128 * 1024
_SAMPLED_STEPS_COUNT = 251
_FREE_FOLDERS = (str(Path(__file__).parents[2]), str(Path(hraft.__file__).parent / "simulation"))


@dataclass
class Work:
    """Steps in all turns and in the longest one, with samples of the functions that took them."""

    steps_count: int = 0
    longest_steps_count: int = 0
    samples: list[CodeType] = field(default_factory=list)
    longest_samples: list[CodeType] = field(default_factory=list)


def busiest(samples: list[CodeType]) -> str:
    """Name the functions with the most samples."""
    return ", ".join(
        f"{Path(code.co_filename).name}:{code.co_firstlineno} {code.co_name} {100 * found // len(samples)} %"
        for code, found in Counter(samples).most_common(4)
    )


class EPollReactor:
    """A turn runs all timers that are due, and then the events of all ready connections, as far as hraft's reactor takes them.

    `slowdown` makes each step take longer, so that a small input fills the shares of a turn as a large one does.
    `dispatch_events_directly` knows the class by its name.
    """

    def __init__(self, slowdown: float, counts_copies: bool) -> None:
        self._slowdown = slowdown
        self._step_seconds = STEP_SECONDS * slowdown
        self._counts_copies = counts_copies
        self._idle_seconds = 0.0
        self._steps_count = 0
        self._allocated_bytes = 0
        self._samples: list[CodeType] = []
        self._work: Work | None = None
        self._timers: list[tuple[float, int, DelayedCall]] = []
        self._numbers = count()
        self._selectables: dict[int, Socket] = {}
        self._ready: dict[Socket, None] = {}
        self._poller = SimpleNamespace(poll=self._poll)
        self.doIteration: Callable[[float], None]
        dispatch_events_directly(self)

    # --- time ------------------------------------------------------------------------------------

    def seconds(self) -> float:
        return self._idle_seconds + self._steps_count * self._step_seconds

    def callLater(self, delay: float, function: Callable[..., Any], *arguments: Any, **named: Any) -> DelayedCall:
        call = DelayedCall(self.seconds() + delay, function, arguments, named, lambda _: None, self._schedule, self.seconds)
        self._schedule(call)
        return call

    def _schedule(self, call: DelayedCall) -> None:
        heapq.heappush(self._timers, (call.time, next(self._numbers), call))

    def skip(self, seconds: float) -> None:
        """Let time pass without a turn, so that all timers of that time are due together."""
        self._idle_seconds += seconds

    def turn(self) -> None:
        """Wait for the next event, and run one turn."""
        waited_seconds = 0.0 if self._ready else self._timers[0][0] - self.seconds()
        self.skip(max(waited_seconds, 1e-6))
        work, began_count, tracer = self._work, self._steps_count, sys.gettrace()
        if work is not None:
            self._samples = []
            self._copied_bytes()
            sys.settrace(self._called)
        try:
            self._run_timers()
            self.doIteration(0)
        finally:
            sys.settrace(tracer)
        if work is not None:
            steps_count = self._steps_count - began_count
            work.steps_count += steps_count
            work.samples += self._samples
            if steps_count > work.longest_steps_count:
                work.longest_steps_count, work.longest_samples = steps_count, self._samples

    def _run_timers(self) -> None:
        now, due = self.seconds(), []
        while self._timers and self._timers[0][0] <= now:
            due.append(heapq.heappop(self._timers)[2])
        for call in due:
            if call.cancelled or call.called:
                continue
            if call.getTime() > now:
                call.activate_delay()
                self._schedule(call)
            else:
                call.called = 1
                call.func(*call.args, **call.kw)

    # --- counting --------------------------------------------------------------------------------

    @contextmanager
    def counting(self, work: Work) -> Iterator[None]:
        """Add the turns of a block to `work`. Outside of it, work takes no time."""
        self._work = work
        gc.disable()  # A collection would run the finalizers of other tests.
        if self._counts_copies:
            tracemalloc.start()
        try:
            yield
        finally:
            self._work = None
            tracemalloc.stop()
            gc.enable()

    def uncounted(self, function: Callable[..., Any], *arguments: Any) -> Any:
        """Call a function as if in another thread or process."""
        tracer = sys.gettrace()
        sys.settrace(None)
        try:
            return function(*arguments)
        finally:
            self._copied_bytes()
            sys.settrace(tracer)

    def system_call(self, size_bytes: int = 0) -> None:
        if self._work is not None:
            self._steps_count += SYSTEM_CALL_STEPS_COUNT + size_bytes // STEP_BYTES

    def _called(self, frame: FrameType, event: str, argument: Any) -> Any:
        if frame.f_code.co_filename.startswith(_FREE_FOLDERS):
            return None
        self._steps_count += 1
        return self._step_with_copies if self._counts_copies else self._step

    def _step(self, frame: FrameType, event: str, argument: Any) -> None:
        self._steps_count += 1
        if not self._steps_count % _SAMPLED_STEPS_COUNT:
            self._samples.append(frame.f_code)

    def _step_with_copies(self, frame: FrameType, event: str, argument: Any) -> None:
        steps_count = self._copied_bytes() // _LEAST_COPY_BYTES * _LEAST_COPY_BYTES // STEP_BYTES
        if steps_count:
            self._steps_count += steps_count
            self._samples += [frame.f_code] * (steps_count // _SAMPLED_STEPS_COUNT)
            self._copied_bytes()
        self._step(frame, event, argument)

    def _copied_bytes(self) -> int:
        """Return the most new memory since the last call. A copy of bytes or of a list needs as much as it copies."""
        before_bytes = self._allocated_bytes
        self._allocated_bytes, peak_bytes = tracemalloc.get_traced_memory()
        tracemalloc.reset_peak()
        return max(0, peak_bytes - before_bytes)

    # --- connections -----------------------------------------------------------------------------

    def add(self, socket: Socket) -> int:
        descriptor = len(self._selectables)
        self._selectables[descriptor] = socket
        return descriptor

    def look_at(self, socket: Socket) -> None:
        self._ready[socket] = None

    def _poll(self, timeout_seconds: float | None, events_count: int) -> list[tuple[int, int]]:
        """Like epoll, this continues where the last call had no more room. That room shrinks like the input."""
        events_count = math.ceil(events_count / self._slowdown)
        ready = list(islice((socket for socket in self._ready if socket.events), events_count))
        if len(ready) < events_count:
            self._ready.clear()
        for socket in ready:
            self._ready.pop(socket, None)
            self._ready[socket] = None
        return [(socket.descriptor, socket.events) for socket in ready]

    def _doReadOrWrite(self, socket: Socket, descriptor: int, events: int) -> None:
        reason = socket.doRead() if events & select.EPOLLIN else None
        if not reason and events & select.EPOLLOUT:
            reason = socket.doWrite()
        if reason:
            self._disconnectSelectable(socket, reason, True)

    def _disconnectSelectable(self, socket: Socket, reason: Exception, is_read: bool) -> None:
        socket.lose(reason)


class Socket:
    """A connection: the transport of the node's protocol, and the end of its client."""

    def __init__(self, reactor: EPollReactor, factory: Any) -> None:
        self._reactor = reactor
        self.descriptor = reactor.add(self)
        #: What the client has read, if it `is_reading`.
        self.received = bytearray()
        self.is_reading = True
        self.connected, self.disconnecting = True, False
        self._incoming, self._outgoing = bytearray(), bytearray()
        self._has_hung_up = self._is_paused = self._is_full = False
        self._producer: Any = None
        self.protocol = factory.buildProtocol(self.getPeer())
        self.protocol.makeConnection(self)

    def send(self, data: bytes) -> None:
        """Send data from the client."""
        self._incoming += data
        self._reactor.look_at(self)

    def hang_up(self) -> None:
        """Close the end of the client."""
        self._has_hung_up = True
        self._reactor.look_at(self)

    # --- for the reactor -------------------------------------------------------------------------

    @property
    def events(self) -> int:
        if not self.connected:
            return 0
        is_readable = (self._incoming or self._has_hung_up) and not (self._is_paused or self.disconnecting)
        is_writable = (self.is_reading or self._has_hung_up) if self._outgoing else self.disconnecting
        return (select.EPOLLIN if is_readable else 0) | (select.EPOLLOUT if is_writable else 0)

    def doRead(self) -> Exception | None:
        self._reactor.system_call()
        if not self._incoming:
            return ConnectionDone() if self._has_hung_up else None
        data = bytes(self._incoming[:_BUFFER_BYTES])
        del self._incoming[:_BUFFER_BYTES]
        self.protocol.dataReceived(data)
        return None

    def doWrite(self) -> Exception | None:
        self._reactor.system_call(min(len(self._outgoing), _SEND_BYTES))
        self._reactor.uncounted(self._deliver)
        if self._has_hung_up:
            return ConnectionDone()
        if not self._outgoing and self._is_full and self._producer is not None:
            self._is_full = False
            self._producer.resumeProducing()
        elif not self._outgoing and self.disconnecting:
            return ConnectionDone()
        return None

    def _deliver(self) -> None:
        self.received += self._outgoing[:_SEND_BYTES]
        del self._outgoing[:_SEND_BYTES]

    def lose(self, reason: Exception) -> None:
        if self.connected:
            self.connected = False
            self._reactor.system_call()
            if self._producer is not None:
                self._producer.stopProducing()
            self.protocol.connectionLost(Failure(reason))

    # --- for the protocol ------------------------------------------------------------------------

    def write(self, data: bytes) -> None:
        """hraft sends at once what the kernel takes, so only the rest needs an event."""
        if not (self.connected and data):
            return
        is_sent_at_once = self.is_reading and not self._outgoing
        self._reactor.system_call(len(data))
        self._reactor.uncounted(self._outgoing.extend, data)
        if is_sent_at_once:
            self._reactor.uncounted(self._deliver)
        if self._outgoing:
            self._reactor.look_at(self)
        if len(self._outgoing) > _BUFFER_BYTES and self._producer is not None:
            self._is_full = True
            self._producer.pauseProducing()

    def writeSequence(self, parts: Iterable[bytes]) -> None:
        self.write(b"".join(parts))

    def registerProducer(self, producer: Any, is_streaming: bool) -> None:
        self._producer = producer

    def unregisterProducer(self) -> None:
        self._producer = None

    def pauseProducing(self) -> None:
        self._is_paused = True

    def resumeProducing(self) -> None:
        self._is_paused = False
        self._reactor.look_at(self)

    def loseConnection(self) -> None:
        self.disconnecting = True
        self._reactor.look_at(self)

    def abortConnection(self) -> None:
        self.disconnecting = True
        self._reactor.callLater(0, self.lose, ConnectionDone())

    def getPeer(self) -> IPv4Address:
        return IPv4Address("TCP", "192.0.2.1", 31337)

    def getHost(self) -> IPv4Address:
        return IPv4Address("TCP", "192.0.2.2", 11000)
