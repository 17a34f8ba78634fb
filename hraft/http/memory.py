"""A common memory limit for all data that the node buffers for HTTP clients.

This data includes incomplete request bodies, unread responses, and messages for slow watchers.

Each connection has its own limits, but thousands of connections may reach them at the same time. Up to UNCOUNTED_BYTES per
connection do not count against the common limit, so small requests are always served. With very many connections, this allowance
is smaller for HTTP/1 requests.
"""

from collections.abc import Hashable

from hraft.http.problems import ETCD_ERROR, NOT_DONE, UNKNOWN, Problem, retry_later

#: The limit on the total size of the buffers of all clients.
CONNECTIONS_BYTES = 256 * 1024 * 1024
#: The buffers of a connection do not count against the total limit as long as they are no larger than this. For
#: incomplete HTTP/1 requests, the allowance can be lower: see `MemoryBudget.uncounted_bytes`.
UNCOUNTED_BYTES = 64 * 1024
#: The memory that uncounted incomplete HTTP/1 requests may use on all connections together. With many connections, the allowance
#: of each HTTP/1 connection shrinks below UNCOUNTED_BYTES to stay within this total.
_ALL_UNCOUNTED_BYTES = 128 * 1024 * 1024


class MemoryBudget:
    """Counts the buffered data of all HTTP connections."""

    def __init__(self, limit_bytes: int = CONNECTIONS_BYTES) -> None:
        self.limit_bytes = limit_bytes
        self.used_bytes = 0
        #: An incomplete HTTP/1 request of up to this size does not count against `limit_bytes`.
        self.uncounted_bytes = UNCOUNTED_BYTES
        #: The size of the buffers of each owner, such as a connection. Buffers that are too small to count against the limit (see
        #: UNCOUNTED_BYTES) are not listed.
        self.held: dict[Hashable, int] = {}
        #: The number of open HTTP/2 streams that exceed their connection's own quota, and so use the quota of the whole node. A
        #: stream with large headers counts more than once.
        self.shared_streams_count = 0
        #: For each message that several connections share, the number of connections that refer to it. The key is its id().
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
        """Return whether `size_bytes` more bytes would fit within the limit."""
        return self.used_bytes + size_bytes <= self.limit_bytes

    def share(self, message: bytes) -> bool:
        """Add a reference to a shared message. Return False if the message would exceed the limit.

        The size of the message is counted only once, however many connections refer to it.
        """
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
        """Return the error for a request whose body does not fit within the memory limit."""
        return retry_later("memory_full", self._detail("the request was rejected"), outcome=NOT_DONE)

    def undelivered(self, method: bytes) -> Problem:
        """Return the error that is sent in place of a response that does not fit within the memory limit.

        GET and HEAD requests can simply be retried. Any other method gets `outcome_unknown`: the request was executed, and the
        method does not show whether it was a write or a read.
        """
        if method in (b"GET", b"HEAD"):
            return retry_later("memory_full", self._detail("request less data, for example with limit="))
        detail = self._detail("the request was executed, but its response is lost")
        return Problem(503, "outcome_unknown", detail, outcome=UNKNOWN, error=ETCD_ERROR)

    def _detail(self, consequence: str) -> str:
        return (
            f"the memory limit of {self.limit_bytes} bytes for requests and responses is reached, because clients send or "
            f"read slowly; {consequence}"
        )
