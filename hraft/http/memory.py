"""One limit for all data that the node buffers for HTTP clients: incomplete bodies, unread responses, messages for slow watchers.

Each connection has its own limits, but thousands of connections may reach them at the same time. Amounts up to
UNCOUNTED_BYTES per connection are not counted, so small requests are always served.
With very many connections, that amount is lower for requests.
"""

from __future__ import annotations

from collections.abc import Hashable

from hraft.http.problems import ETCD_ERROR, NOT_DONE, UNKNOWN, Problem, retry_later

#: Limit of the buffers of all clients together.
CONNECTIONS_BYTES = 256 * 1024 * 1024
#: Up to this size, the buffers of one connection are not counted.
UNCOUNTED_BYTES = 64 * 1024
#: Incomplete requests of all connections together that are not counted. With more connections, each has less.
_ALL_UNCOUNTED_BYTES = 128 * 1024 * 1024


class MemoryBudget:
    """Counts the buffered data of all HTTP connections."""

    def __init__(self, limit_bytes: int = CONNECTIONS_BYTES) -> None:
        self.limit_bytes = limit_bytes
        self.used_bytes = 0
        #: Up to this size, an incomplete request is not counted.
        self.uncounted_bytes = UNCOUNTED_BYTES
        #: Size of the buffers by owner, without those up to UNCOUNTED_BYTES.
        self.held: dict[Hashable, int] = {}
        #: Streams of HTTP/2 beyond those that each connection may have.
        self.shared_streams_count = 0
        #: Number of connections that refer to a shared message, by its id().
        self._shared: dict[int, int] = {}

    def share_among(self, connections_count: int) -> None:
        """Adapt `uncounted_bytes` to the number of open connections."""
        self.uncounted_bytes = min(UNCOUNTED_BYTES, _ALL_UNCOUNTED_BYTES // connections_count)

    def hold(self, owner: Hashable, size_bytes: int) -> bool:
        """Set the size of the owner's buffers. Return False, and change nothing, if that would exceed the limit."""
        more_bytes = size_bytes - self.held.get(owner, 0)
        if more_bytes > 0 and self.used_bytes + more_bytes > self.limit_bytes:
            return False
        self.used_bytes += more_bytes
        if size_bytes:
            self.held[owner] = size_bytes
        else:
            self.held.pop(owner, None)
        return True

    def has_room(self, size_bytes: int) -> bool:
        """Return whether so much more can be held."""
        return self.used_bytes + size_bytes <= self.limit_bytes

    def share(self, message: bytes) -> bool:
        """Add a reference to a message, which is counted once. Return False if that would exceed the limit."""
        count = self._shared.get(id(message), 0)
        if not count and not self.hold(id(message), len(message)):
            return False
        self._shared[id(message)] = count + 1
        return True

    def unshare(self, message: bytes) -> None:
        """Remove a reference to a message."""
        self._shared[id(message)] -= 1
        if not self._shared[id(message)]:
            del self._shared[id(message)]
            self.hold(id(message), 0)

    def refusal(self) -> Problem:
        """Return the error for a request body that exceeds the limit."""
        return retry_later("memory_full", self._detail("the request was rejected"), outcome=NOT_DONE)

    def undelivered(self, method: bytes) -> Problem:
        """Return the error that replaces a large response. Requests with other methods than GET may have been reads, too."""
        if method in (b"GET", b"HEAD"):
            return retry_later("memory_full", self._detail("request less data, for example with limit="))
        detail = self._detail("the request was executed, but its response is lost")
        return Problem(503, "outcome_unknown", detail, outcome=UNKNOWN, error=ETCD_ERROR)

    def _detail(self, consequence: str) -> str:
        return (
            f"the memory limit of {self.limit_bytes} bytes for requests and responses is reached, because clients send or "
            f"read slowly; {consequence}"
        )
