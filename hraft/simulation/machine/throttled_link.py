"""A simulated network link with limited bandwidth. Its connections queue their messages, and take turns sending."""

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass

from twisted.internet.interfaces import IReactorTime

from hraft.peers.interface import ForwardedResult, ForwardProposal, SnapshotChunk
from hraft.raft.types import AppendEntries, size_of

#: The approximate encoded size of a message without its payload, that is, of its field names and numbers.
_FIELDS_BYTES = 150
#: The longest time for which one connection sends before the link's other connection gets its turn.
_TURN_SECONDS = 0.05


def size_on_link(message: object) -> int:
    """Return the approximate size in bytes of a message, a request or a response."""
    match message:
        case AppendEntries():
            return _FIELDS_BYTES + size_of(message.entries)
        case SnapshotChunk(data=data) | ForwardProposal(command=data) | ForwardedResult(result=data):
            return _FIELDS_BYTES + len(data)
    return _FIELDS_BYTES


@dataclass(slots=True)
class QueuedMessage:
    """A message that has not crossed the link yet."""

    left_bytes: int
    #: Returns whether the sender and the receiver are both still running. If not, their connection is gone, and the message is
    #: dropped.
    is_connected: Callable[[], bool]
    #: Called when the whole message has crossed the link.
    crossed: Callable[[], None]
    #: Called on the first message in the queue whenever its connection has sent some data and has more left to send.
    partly_crossed: Callable[[], None]


class ThrottledLink:
    """One direction of a bandwidth-limited link between two nodes.

    Two connections share the bandwidth and take turns sending: `messages` queues ordinary messages, and `bulk` queues snapshot
    chunks.
    """

    def __init__(self, clock: IReactorTime, bytes_per_second: float) -> None:
        self.bytes_per_second = bytes_per_second
        self.crossed_bytes = 0
        self.messages: deque[QueuedMessage] = deque()
        self.bulk: deque[QueuedMessage] = deque()
        self._clock = clock
        self._is_busy = False

    def add(self, waiting: QueuedMessage, is_bulk: bool) -> None:
        queue = self.bulk if is_bulk else self.messages
        queue.append(waiting)
        if not self._is_busy:
            self._begin_turn(queue)

    def flush(self) -> None:
        """Pass all queued messages across the link at once, ignoring the bandwidth limit."""
        for queue in (self.messages, self.bulk):
            while queue:
                queue.popleft().crossed()

    def _begin_turn(self, queue: deque[QueuedMessage]) -> None:
        self._is_busy = True
        size_bytes = min(queue[0].left_bytes, max(1, int(self.bytes_per_second * _TURN_SECONDS)))
        self._clock.callLater(size_bytes / self.bytes_per_second, self._end_turn, queue, size_bytes)

    def _end_turn(self, queue: deque[QueuedMessage], size_bytes: int) -> None:
        self._is_busy = False
        if queue:  # The queue is empty if `flush` was called during this turn.
            self.crossed_bytes += size_bytes
            queue[0].left_bytes -= size_bytes
            if queue[0].left_bytes == 0:
                queue.popleft().crossed()
            if queue:
                queue[0].partly_crossed()
        other = self.messages if queue is self.bulk else self.bulk
        for candidate in (other, queue):
            while candidate and not candidate[0].is_connected():
                candidate.popleft()
            if candidate:
                self._begin_turn(candidate)
                return
