"""`WatchStream`: the changes of some keys, in order and without gaps, even if connections break.

A node sends one JSON object per line: changes, and progress messages when there are none (docs/http-api.md). The watch remembers
the last revision and resumes from there at the next node.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress

from hraft import limits
from hraft.client.drivers.interface import OWN_CONNECTION, NoResponse, ResponseStream
from hraft.client.errors import BY_CODE, ClientError, Closed, Compacted, Refused
from hraft.client.results import Change
from hraft.client.routing.caller import CLIENT_ANSWER_BYTES, Caller
from hraft.client.routing.clusters import has_same_ids
from hraft.client.routing.probes import BUSY_SECONDS
from hraft.client.routing.scope import FORKED, RELEASED, Scope
from hraft.client.wire.encoding import Pair, query_of, read_message, read_object, read_page
from hraft.client.wire.messages import Request, Response, error_from, revision_of

#: A watch without any message for this time is broken: the next progress message is ten seconds late.
CLIENT_WATCH_SILENCE_SECONDS = limits.WATCH_SILENCE_SECONDS + 10.0
#: Errors that end a connection, after which the watch resumes at another node.
_RETRY_CODES = ("too_slow", "stopping")
#: How long a watch that has not begun may delay its program to learn the present revision.
_MARK_SECONDS = 1.0
#: The mirrors of a lost node must not all return at once. Each of them connects and reads its keys.
_SPREAD_SECONDS = (1.0, 4.0, 8.0, 8.0)


class DeadlineReached(TimeoutError):
    """A wait has reached its deadline. The program can have TimeoutErrors of its own, for example from a signal handler."""


class WatchStream:
    """The connections of one watch. It ends with its scope."""

    def __init__(
        self, caller: Caller, scope: Scope, query: Sequence[Pair], since: int | None, reconnect_timeout_seconds: float
    ) -> None:
        self._caller = caller
        self._driver = caller.driver
        self._query = list(query)
        #: All changes up to this revision were delivered. None before the first connection without `since`.
        self.revision = since
        #: The cluster whose revision that is.
        self.cluster = caller.endpoints.cluster
        self._reconnect_timeout_seconds = reconnect_timeout_seconds
        self.scope = scope
        #: These ends are errors for the reader, and all others end the iteration. A closed client has no watch to end.
        self._failures = (FORKED, scope.reason)
        #: The revision of the last change that was taken from the connection.
        self.taken_revision = 0
        self._is_reading = False
        self._stream: ResponseStream | None = None
        self._url = ""
        self._buffer = bytearray()
        self._received_at = 0.0
        #: When the last message arrived that the reader has processed.
        self.confirmed_at = float("-inf")
        self.disconnected_since: float | None = None
        self.has_connected = False
        #: Connections that have ended without a message. A node may accept watches and end them at once.
        self._failures_count = 0
        #: Not earlier than this, the next connection begins. A reader with short timeouts must not start the pause anew.
        self._retry_at = float("-inf")
        #: Where the watch begins if it is used without a block.
        self.marked_revision: int | None = None
        #: Awaited before the messages of each connection are read. Its errors end the watch.
        self.on_connected: Callable[[], Awaitable[None]] | None = None

    async def begin(self) -> None:
        """Connect, so that `revision` is known and no later change is missed. After an error, the watch is closed."""
        if self.revision is None:
            try:
                await self._read(None, only_start=True)
            except BaseException:  # Cancelled, for example. `async with` does not call `__aexit__` then.
                self.close()
                raise
            if self.is_closed:
                raise Closed("the watch is closed")

    async def mark(self) -> None:
        """Note the present revision, without a connection that nobody may ever read. Errors are left to the first step."""
        if self.revision is not None or self.marked_revision is not None or self._is_reading or self.is_closed:
            return
        query = [pair for pair in self._query if pair[0] != "prev"]
        if query and query[0][0] == "key" and isinstance(key := query[0][1], bytes):
            query = [("start", key), ("end", key + b"\0")]
        deadline = self._caller.deadline(min(_MARK_SECONDS, self._caller.timeouts.deadline_seconds))
        with suppress(ClientError):
            response = await self._caller.call(Request("GET", "/v1/kv", query_of([*query, ("count_only", None)])), deadline)
            if response.status == 200 and self.marked_revision is None:  # Another write may have followed an earlier mark.
                self.marked_revision, self.cluster = read_page(response.body, None).revision, response.cluster

    async def _begin_at_mark(self) -> None:
        """Connect, for the changes after the marked revision if the cluster still has them."""
        self.revision, self.marked_revision = self.marked_revision, None
        try:
            await self._connect()
        except Compacted as error:
            self._caller.log.write("warning", "a watch begins with its first step, and not earlier: %s", error.detail)
            self.revision = None

    async def next_change(self, deadline: float | None = None) -> Change | None:
        """Return the next change, or None after `close`. Raises DeadlineReached, on the clock of the driver."""
        return await self._read(deadline)

    def close(self) -> None:
        """Close the connection. A reader that waits for a change gets the end of the iteration."""
        self.scope.end(RELEASED)

    @property
    def is_closed(self) -> bool:
        """Whether the iteration has ended without an error."""
        return (reason := self.scope.reason) is not None and reason not in self._failures

    @property
    def is_behind(self) -> bool:
        """Whether another message has arrived already."""
        return b"\n" in self._buffer

    def continue_after(self, parent: WatchStream) -> None:
        """After a fork, deliver what the watch of the parent process had not delivered."""
        self.revision, self.cluster, self.marked_revision = parent.revision, parent.cluster, parent.marked_revision
        if parent.is_closed:
            self.close()

    def check_idle(self) -> None:
        """Raise RuntimeError if another call is reading."""
        if self._is_reading:
            raise RuntimeError("another call already waits for the next change of this watch")

    def rewind(self, taken_revision: int) -> None:
        """After a step that was interrupted at any point, connect again for all that the program has not got."""
        self._disconnect()
        if self.taken_revision != taken_revision:
            self.revision, self.taken_revision = self.taken_revision - 1, taken_revision
        self._is_reading = False

    async def _read(self, deadline: float | None, only_start: bool = False) -> Change | None:
        """Return the next change, or None after `close`; with `only_start`, also as soon as `revision` is known."""
        self.check_idle()
        self._is_reading = True
        try:
            if self.revision is None and self.marked_revision is not None and not only_start:
                await self._begin_at_mark()
            while not self.is_closed:
                change = await self._read_message(deadline)
                if change is not None or (only_start and self.revision is not None):
                    return change
                if deadline is not None and self._driver.seconds() >= deadline:
                    raise DeadlineReached("no change until the deadline")
            return None
        except ClientError:
            if self.is_closed:
                return None
            self.close()
            raise
        finally:
            self._is_reading = False

    async def _read_message(self, deadline: float | None) -> Change | None:
        """Read one message, and connect first if necessary. Return a new change, or None."""
        self.scope.check()
        stream = self._stream or await self._connect()
        try:
            line = await self._read_line(stream, deadline)
        except NoResponse as error:
            is_silent = error.has_timed_out and (deadline is None or self._driver.seconds() < deadline)
            self._connection_lost(is_silent)
            return None
        # While this connection was open, the client may have written to a later cluster.
        if line is None or self._caller.own_writes.missing_in(self.cluster) is not None:
            self._connection_lost()
            return None
        kind, change = read_message(line)
        if kind == "error":
            problem = read_object(line)
            code, detail = str(problem.get("code", "")), str(problem.get("detail", ""))
            if code not in _RETRY_CODES:
                raise BY_CODE.get(code, Refused)(detail, code, 0, problem)
            self._connection_lost()
            return None
        self.disconnected_since = None
        self._failures_count = 0
        self.confirmed_at = self._received_at
        is_new = self.revision is None or change.revision > self.revision
        if is_new:
            if kind == "change":
                self.taken_revision = change.revision
            self.revision = change.revision
        return change if is_new and kind == "change" else None

    async def _read_line(self, stream: ResponseStream, deadline: float | None) -> bytes | None:
        """Return the next line without its newline, or None at the end of the response. Raises ResponseLost."""
        searched_bytes = 0
        while (end := self._buffer.find(b"\n", searched_bytes)) < 0:
            searched_bytes = len(self._buffer)
            if searched_bytes > CLIENT_ANSWER_BYTES:
                return None
            timeout_seconds = CLIENT_WATCH_SILENCE_SECONDS
            if deadline is not None:
                timeout_seconds = min(timeout_seconds, max(0.001, deadline - self._driver.seconds()))
            piece = await stream.read(timeout_seconds)
            if not piece:
                return None
            self._received_at = self._driver.seconds()
            self._buffer += piece
        line = bytes(self._buffer[:end])
        del self._buffer[: end + 1]
        return line

    async def _connect(self) -> ResponseStream:
        """Connect to a node and resume the watch there. Raises Refused, Unavailable, BadResponse, Closed."""
        now = self._driver.seconds()
        if self.disconnected_since is None:
            self.disconnected_since = now
        until = self.disconnected_since + self._reconnect_timeout_seconds
        if self._retry_at > now:
            await self.scope.pause(min(self._retry_at, until) - now)
        if self.scope.is_background and self.has_connected:
            await self._spread()
        query = query_of([*self._query, *([] if self.revision is None else [("since", str(self.revision))])])
        request = Request("GET", "/v1/watch", query, (("Accept", "application/x-ndjson"), OWN_CONNECTION), is_streamed=True)
        response = await self._caller.call(request, until, scope=self.scope)
        if self.revision is not None and not has_same_ids(self.cluster, response.cluster):
            if response.stream is not None:
                response.stream.close()
            detail = "another cluster has replaced the watched one: read the keys again, and watch from that revision"
            raise Compacted(detail, "compacted", 410)
        self._warn_of_older_cluster(response)
        self.cluster = response.cluster or self.cluster
        if response.stream is None:
            raise error_from(response)
        old_url, self._url, self._received_at = self._url, response.url, self._driver.seconds()
        self._stream = response.stream
        self._caller.probes.watches[self] = response.url, self._leave_silent_node
        self.scope.add(self._disconnect)
        self.scope.check()
        if self.on_connected is not None:
            await self.on_connected()
        if self.has_connected:
            self._caller.log.watch_resumed(old_url, response.url, self.revision)
        self.has_connected = True
        return response.stream

    def _warn_of_older_cluster(self, response: Response) -> None:
        """Log a warning if a related cluster is behind the watch. A mirror, whose watch is in the background, logs its own."""
        if self.scope.is_background or self.cluster in (None, response.cluster):
            return
        revision = revision_of(response)
        if response.stream is None and revision is not None and revision < (self.revision or 0):
            text = "a watch cannot continue after revision %d of cluster %s: %s belongs to cluster %s, which has older data"
            self._caller.log.write("warning", text, self.revision, self.cluster, response.url, response.cluster)

    async def _spread(self) -> None:
        """Wait for a random moment, and longer while late timers show that this machine is busy: renewals come first."""
        for longest_seconds in _SPREAD_SECONDS:
            began_at, seconds = self._driver.seconds(), longest_seconds * self._driver.random()
            await self.scope.pause(seconds)
            if self._driver.seconds() - began_at < seconds + BUSY_SECONDS:
                return

    def _disconnect(self) -> None:
        if (stream := self._stream) is not None:
            stream.close()
        self._stream = None
        self._buffer.clear()
        self._caller.probes.watches.pop(self, None)
        self.scope.discard(self._disconnect)

    def _connection_lost(self, is_silent: bool = False) -> None:
        self._disconnect()
        if self.scope.reason is not None:  # That says nothing about the node.
            return
        self._caller.endpoints.failed(self._url, is_silent=is_silent)
        if is_silent:
            self._driver.close_idle_connections(self._url)
        now = self._driver.seconds()
        if self.disconnected_since is None:
            self.disconnected_since = now
        if self._failures_count:
            self._retry_at = now + self.scope.back_off(self._failures_count - 1)
        self._failures_count += 1

    def _leave_silent_node(self, since: float) -> None:
        """Change to another node unless the watch has received something since that time."""
        stream = self._stream  # Another thread may reset it.
        if stream is not None and self._received_at <= since:
            stream.close()
