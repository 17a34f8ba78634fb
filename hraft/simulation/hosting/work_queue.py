"""The time that a node spends on its clients. It does one piece of work after the other, so delays follow from the load.

The messages of other nodes and the timers do not wait here. Sending costs nothing, and neither does a forwarded request.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable

from hraft.simulation.machine.process import Process

#: A new connection costs a node as much as so many requests, like a handshake of TLS.
HANDSHAKE_REQUESTS_COUNT = 8
_REQUESTS_PER_HANDSHAKE_COUNT = 4 * HANDSHAKE_REQUESTS_COUNT


class WorkQueue:
    """The work of one process, in the order of its arrival. Nothing is taken back, even if its client has given up.

    As in a real node, handshakes get only a fifth of the time while requests are waiting.

    `request_seconds` returns what a request costs now. So the work that waits becomes faster when the node does.
    """

    def __init__(self, process: Process, request_seconds: Callable[[], float]) -> None:
        self._process, self._request_seconds = process, request_seconds
        self._work: deque[tuple[int, Callable[[], object]]] = deque()
        self._handshakes: deque[Callable[[], object]] = deque()
        #: The requests since the last handshake.
        self._requests_count = 0

    @property
    def waiting_seconds(self) -> float:
        """About how long new work would wait."""
        requests_count = sum(count for count, _ in self._work) + len(self._handshakes) * HANDSHAKE_REQUESTS_COUNT
        return requests_count * self._request_seconds()

    def add(self, requests_count: int, done: Callable[[], object]) -> None:
        """Call `done` after work that costs as much as so many requests, or at once if the node needs no time."""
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
