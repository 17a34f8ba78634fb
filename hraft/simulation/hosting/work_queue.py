"""Simulates the processing time that a node spends on its clients.

A node handles one request or handshake at a time, so its response times grow with its load. Timers and messages from other nodes
bypass this queue. Sending data and handling a forwarded request take no time.
"""

from collections import deque
from collections.abc import Callable

from hraft.simulation.machine.process import Process

#: Accepting a new connection takes a node as long as this many requests, which models a TLS handshake.
HANDSHAKE_REQUESTS_COUNT = 8
_REQUESTS_PER_HANDSHAKE_COUNT = 4 * HANDSHAKE_REQUESTS_COUNT


class WorkQueue:
    """The queue of client work in one node process, handled in order of arrival.

    Queued work is never cancelled, even if its client has timed out. Handshakes get only a fifth of the time while requests are
    waiting. Unlike this queue, a real TLS port starts the newest and the urgent connections first, and drops abandoned ones.

    `request_seconds` returns the current processing time of one request. It is called when each item starts, so work that is
    already queued also speeds up when the node becomes faster.
    """

    def __init__(self, process: Process, request_seconds: Callable[[], float]) -> None:
        self._process, self._request_seconds = process, request_seconds
        self._work: deque[tuple[int, Callable[[], object]]] = deque()
        self._handshakes: deque[Callable[[], object]] = deque()
        #: The number of requests that were processed since the last handshake.
        self._requests_count = 0

    @property
    def waiting_seconds(self) -> float:
        """The approximate time for which newly added work would wait in the queue."""
        requests_count = sum(count for count, _ in self._work) + len(self._handshakes) * HANDSHAKE_REQUESTS_COUNT
        return requests_count * self._request_seconds()

    def add(self, requests_count: int, done: Callable[[], object]) -> None:
        """Queue work that takes as long as `requests_count` requests, and call `done` when it is finished.

        If the queue is empty and requests currently take no time, `done` is called at once.
        """
        if not self._work and not self._request_seconds():
            done()
            return
        self._work.append((requests_count, done))
        if len(self._work) == 1:
            self._begin()

    def add_handshake(self, done: Callable[[], object]) -> None:
        """Call `done` after the handshake of a new connection."""
        if self._work:
            self._handshakes.append(done)
        else:
            self.add(HANDSHAKE_REQUESTS_COUNT, done)

    def _begin(self) -> None:
        self._process.callLater(self._work[0][0] * self._request_seconds(), self._finish)

    def _finish(self) -> None:
        requests_count, done = self._work.popleft()
        self._requests_count = 0 if requests_count == HANDSHAKE_REQUESTS_COUNT else self._requests_count + requests_count
        if self._handshakes and (not self._work or self._requests_count >= _REQUESTS_PER_HANDSHAKE_COUNT):
            self._work.appendleft((HANDSHAKE_REQUESTS_COUNT, self._handshakes.popleft()))
        if self._work:
            self._begin()
        done()
