"""Encodes the messages of etcd watches, either as JSON lines or as gRPC messages.

Over HTTP/1.1, each JSON line is sent as exactly one chunk, because clients parse each chunk separately.
"""

from collections.abc import Callable, Hashable, Sequence
from dataclasses import dataclass
from typing import Any, Final

import msgspec

from hraft.etcd.errors import STATUS, UNAVAILABLE
from hraft.etcd.messages import (
    Event,
    EventType,
    FilterType,
    KeyValue,
    ResponseHeader,
    WatchCreateRequest,
    WatchResponse,
    document_of,
)
from hraft.etcd.protobuf import encode, field, framed
from hraft.etcd.ranges import bounds, key_value
from hraft.execution.watch_filter import WatchFilter
from hraft.execution.watch_hub import leaderless
from hraft.http.messages import chunk
from hraft.http.problems import Problem
from hraft.kv import history
from hraft.kv.store import KeyValueStore
from hraft.limits import QUIET_REVISIONS_COUNT

_encode: Final = msgspec.json.Encoder().encode
#: If a gRPC client sets `fragment` in its watch request, a message with more bytes of events than this is split between events,
#: as in etcd.
FRAGMENT_BYTES = 1536 * 1024
#: The error message that makes clients stop retrying. They restart a watch after every UNAVAILABLE error, unless the error has
#: exactly this message.
NO_LEADER: Final = "etcdserver: no leader"


@dataclass(frozen=True, slots=True)
class EtcdWatch(WatchFilter):
    """A watch filter for `hraft.execution.watch_hub` that encodes its messages in etcd's JSON format.

    `header` is a function that returns the response header for a store revision, or for the current revision if given None.
    `is_chunked` is true if each message must be framed as an HTTP chunk. `needs_leader` is true if the client has sent the
    `hasleader` metadata, which asks that the watch be ended when this node has no leader.
    """

    watch_id: int = 0
    filters: frozenset[FilterType] = frozenset()
    progress_notify: bool = False
    header: Callable[[int | None], ResponseHeader] = lambda _: ResponseHeader()
    is_chunked: bool = True
    needs_leader: bool = False

    @property
    def ends_without_leader(self) -> bool:
        return self.needs_leader

    @property
    def ends_if_unread(self) -> bool:
        return False

    @property
    def event_cache_key(self) -> Hashable:
        return type(self), self.wants_previous, self.filters

    def skip_unchanged(self, store: KeyValueStore, since: int | None) -> int | None:
        """Return the store revision after which the watch should start, given that the client has asked for `since`.

        Return the current revision if the watch covers a single key that exists and has not changed after `since`. This requires
        that `since` is at most QUIET_REVISIONS_COUNT revisions old, and not from before a jump of the store's revision. In all
        other cases, return `since`.

        Skipping ahead avoids a needless "compacted" error. Clients resume a watch at its last event. For a key that rarely
        changes, such as the key that a lock waiter watches, that event may have left the history long ago.
        """
        if since is None or self.end is not None or not 0 < store.revision - since <= QUIET_REVISIONS_COUNT:
            return since
        # Do not skip ahead if the store's revision has jumped after `since`, as it does in a restore. `since` may then be a
        # revision of another store, in which the key had a different value.
        if since < store.raised_revision:
            return since
        record = store.get(self.start)
        return store.revision if record is not None and record.mod_revision <= since else since

    def event(self, event: history.Event) -> bytes:
        """Encode an event. Return empty bytes if the watch's filters exclude the event."""
        record, previous = event.record, event.previous
        if (FilterType.NODELETE if record is None else FilterType.NOPUT) in self.filters:
            return b""
        if record is None:
            message = Event(EventType.DELETE, KeyValue(event.key, mod_revision=event.revision + 1))
        else:
            message = Event(EventType.PUT, key_value(event.key, record))
        if self.wants_previous and previous is not None:
            message.prev_kv = key_value(event.key, previous)
        return self._encoded(message)

    def begin(self, revision: int) -> bytes:
        """Return the "created" message. Its header has the store's current revision, wherever the watch starts."""
        return self.message(created=True)

    def change(self, revision: int, events: Sequence[bytes]) -> bytes:
        """Return the message with the encoded events of one revision. Its header has the store's current revision."""
        return self._written(WatchResponse(self.header(None), self.watch_id), events)

    def progress(self, revision: int) -> bytes:
        return self._written(WatchResponse(self.header(revision), self.watch_id)) if self.progress_notify else b""

    def error(self, problem: Problem) -> bytes:
        """Return the last message of a watch that ends because of `problem`.

        If the history was compacted, the message cancels the watch. In all other cases, the message is an UNAVAILABLE error,
        after which clients resume the watch unless its text is NO_LEADER. `GrpcWatch` returns empty bytes in place of that error.
        """
        oldest_revision = problem.members.get("oldest_revision")
        if isinstance(oldest_revision, int):
            return self.canceled(oldest_revision)
        return self._failed(NO_LEADER if problem.detail == leaderless().detail else "etcdserver: server stopped")

    def canceled(self, oldest_revision: int) -> bytes:
        """Return the message that cancels the watch because the history was compacted.

        `oldest_revision` is a store revision. The history contains only the changes after it.
        """
        header = self.header(None)
        header.revision = 0
        compact_revision = oldest_revision + 2 if oldest_revision else -1  # etcd reports -1 if it has never compacted.
        return self._written(WatchResponse(header, self.watch_id, canceled=True, compact_revision=compact_revision))

    def message(self, **members: Any) -> bytes:
        """Return a message that has no events. `members` are its `WatchResponse` fields; its header has the current revision."""
        return self._written(WatchResponse(self.header(None), self.watch_id, **members))

    def _failed(self, text: str) -> bytes:
        status, reason = STATUS[UNAVAILABLE]
        return self._line({"error": {"grpc_code": UNAVAILABLE, "http_code": status, "message": text, "http_status": reason}})

    def _encoded(self, event: Event) -> bytes:
        return _encode(document_of(event))

    def _written(self, response: WatchResponse, events: Sequence[bytes] = ()) -> bytes:
        result = document_of(response)
        if events:
            result["events"] = [msgspec.Raw(event) for event in events]
        return self._line({"result": result})

    def _line(self, document: dict[str, Any]) -> bytes:
        line = _encode(document) + b"\n"
        return chunk(line) if self.is_chunked else line


@dataclass(frozen=True, slots=True)
class GrpcWatch(EtcdWatch):
    """An etcd watch that encodes its messages for a gRPC stream.

    `fragment` is true if the client allows the events of one revision to be split over several messages.
    """

    fragment: bool = False

    @property
    def shares_outlet(self) -> bool:
        return True

    def _failed(self, text: str) -> bytes:
        """Return empty bytes, which tells the caller to end the whole gRPC stream instead of sending an error message."""
        return b""

    def _encoded(self, event: Event) -> bytes:
        return field(11, encode(event))

    def _written(self, response: WatchResponse, events: Sequence[bytes] = ()) -> bytes:
        messages, fragment, size_bytes = [], list[bytes](), 0
        for event in events:
            if self.fragment and fragment and size_bytes + len(event) > FRAGMENT_BYTES:
                response.fragment = True
                messages.append(framed(encode(response) + b"".join(fragment)))
                fragment, size_bytes = [], 0
            fragment.append(event)
            size_bytes += len(event)
        response.fragment = False
        messages.append(framed(encode(response) + b"".join(fragment)))
        return b"".join(messages)


def watch_of[EtcdWatchT: "EtcdWatch"](
    request: WatchCreateRequest, header: Callable[[int | None], ResponseHeader], kind: type[EtcdWatchT]
) -> EtcdWatchT:
    """Return a watch filter of class `kind` for a request. An empty key in the request means the lowest possible key."""
    start, end = bounds(request.key or b"\0", request.range_end)
    return kind(
        start,
        end,
        request.prev_kv,
        watch_id=request.watch_id,
        filters=frozenset(request.filters),
        progress_notify=request.progress_notify,
        header=header,
    )
