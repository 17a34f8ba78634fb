"""`Watch/Watch`: a gRPC stream in which a client creates and cancels any number of watches."""

from collections.abc import Callable, Coroutine
from dataclasses import replace
from typing import Any

from hraft import limits
from hraft.etcd.errors import INTERNAL, UNAUTHENTICATED, UNAVAILABLE, EtcdError, error_of
from hraft.etcd.grpc_long_lived import LongLivedStream, error_in
from hraft.etcd.grpc_stream import STOPPED, Server
from hraft.etcd.messages import WatchCreateRequest, WatchRequest, WatchResponse
from hraft.etcd.protobuf import decode, encode, framed
from hraft.etcd.watch import GrpcWatch, watch_of
from hraft.execution.watch_hub import Watcher
from hraft.http.http2 import Http2Stream
from hraft.http.problems import Problem
from hraft.kv.store import KeyValueStore
from hraft.steps import Steps, no_steps

#: The maximum combined size of a watch's key and range end. The limit exists because a watch keeps both in memory. It is far
#: above the size of any valid key.
RANGE_BYTES = 4 * limits.KEY_BYTES


class WatchStream(LongLivedStream):
    """The `Watch/Watch` call, which multiplexes any number of watches over one gRPC stream."""

    def __init__(self, server: Server, stream: Http2Stream) -> None:
        super().__init__(server, stream)
        self.hub = server.hub
        #: The active watches, by the watch id that the client uses for them.
        self._watches: dict[int, _Watch] = {}
        self._next_number = 0
        self._send(b"")

    @property
    def is_busy(self) -> bool:
        return bool(self._watches) or super().is_busy

    @property
    def is_full(self) -> bool:
        """Whether the send buffer is full, because the client does not read fast enough."""
        return self._stream.is_full

    def resumed(self) -> None:
        self.hub.resume_outlet(self)

    def closed(self) -> None:
        super().closed()
        self._remove_all()

    def interrupt(self, error: EtcdError) -> None:
        """End the stream and all its watches with `error`. The client can create them again on this or another node."""
        super().interrupt(error)
        self._remove_all()

    def _remove_all(self) -> None:
        watches, self._watches = self._watches, {}
        if watches:
            self._server.watch_requests.begin(_remove_each(watches))

    # --- requests --------------------------------------------------------------------------------

    def _start(self, work: Coroutine[Any, Any, None]) -> None:
        began_seconds = self.hub.clock.seconds()
        super()._start(work)
        self._server.watch_requests.spend(self.hub.clock.seconds() - began_seconds)

    async def handle(self, message: bytes) -> None:
        """Handle one request: create a watch, cancel a watch, or report progress."""
        if self._server.watch_requests.is_over:
            await self._server.watch_requests.start(no_steps())
        try:
            request = decode(WatchRequest, message)
        except ValueError as error:
            raise EtcdError(INTERNAL, f"grpc: error unmarshalling request: {error}") from error
        if request.create_request is not None:
            await self._create(request.create_request, message)
        elif request.cancel_request is not None:
            watch = self._watches.pop(request.cancel_request.watch_id, None)
            if watch is not None:
                watch.remove()
                self._send(watch.view.message(canceled=True))
        elif request.progress_request is not None:
            await self._report_progress(message)
        # Stop treating a stream without watches as logged in (if authentication is on). When a user is removed, the access
        # control ends streams only through their watches, so it would not end this stream.
        if not self._watches:
            self._stream.forget_user()

    async def _create(self, wanted: WatchCreateRequest, message: bytes) -> None:
        view = watch_of(wanted, self._server.service.header, GrpcWatch)
        view = replace(view, fragment=wanted.fragment, needs_leader=self.needs_leader)
        if view.end and view.end <= view.start:
            self._refuse("mvcc: watcher range is empty")
            return
        if wanted.watch_id in self._watches and wanted.watch_id:
            self._refuse("mvcc: duplicate watch ID provided on the WatchStream")
            return
        if len(wanted.key) + len(wanted.range_end) > RANGE_BYTES:
            self._refuse(f"etcdserver: the key and the range end of a watch can have at most {RANGE_BYTES} bytes together")
            return
        response = await self._ask(message)
        if not self._is_open:
            return
        error = error_in(response) or self._admission_error(view)
        if error is None:
            assert response.stream is not None
            number = wanted.watch_id or self._unused_number()
            watch = self._watches[number] = _Watch(self, replace(view, watch_id=number))
            response.stream(watch)
        elif error.code == UNAVAILABLE:
            self.interrupt(error)
        elif error.code == UNAUTHENTICATED:  # etcd's Go client logs in again only if it gets exactly this reason text.
            self._refuse(f"rpc error: code = Unauthenticated desc = {error}")
        else:
            self._refuse(str(error))

    def _admission_error(self, view: GrpcWatch) -> EtcdError | None:
        try:
            self.hub.check(None, view)
        except Problem as problem:
            return error_of(problem)
        return None

    def _unused_number(self) -> int:
        while self._next_number in self._watches:
            self._next_number += 1
        self._next_number += 1
        return self._next_number - 1

    def _refuse(self, reason: str) -> None:
        header = self._server.service.header()
        refusal = WatchResponse(header, -1, created=True, canceled=True, cancel_reason=reason)
        self._send(framed(encode(refusal)))

    async def _report_progress(self, message: bytes) -> None:
        """Send the client the revision up to which all events of this stream's watches have been sent.

        Send nothing if one of the watches lags behind. The client then has to repeat its request.

        The response must never overtake an event: Kubernetes then serves consistent lists of that revision from its cache.
        """
        error = error_in(await self._ask(message))
        if error is not None:
            if error.code != UNAVAILABLE:
                self.interrupt(error)
            return
        revision = self.hub.delivered([watch.watcher for watch in self._watches.values() if watch.watcher is not None])
        if revision is not None:
            self._send(framed(encode(WatchResponse(self._server.service.header(revision), -1))))

    # --- called by a watch -----------------------------------------------------------------------

    def send(self, messages: bytes) -> None:
        """Send the messages of a watch."""
        self._send(messages)

    def forget(self, watch: _Watch) -> None:
        """Remove a watch that has ended."""
        self._watches.pop(watch.view.watch_id, None)


class _Watch:
    """One of the watches in a `WatchStream`.

    The watch hub, which delivers the events, treats this object as a separate stream (`is_full`, `send`, `end`). The access
    control (`hraft.web.guard`) treats it as a streamed response that it can abort (`is_revoked`, `abort`, `when_ended`).
    """

    def __init__(self, owner: WatchStream, view: GrpcWatch) -> None:
        self._owner = owner
        self.view = view
        self.watcher: Watcher | None = None
        self.when_ended: Callable[[], object] | None = None
        self.is_revoked = False

    def begin(self, store: KeyValueStore, since: int | None) -> None:
        """Start sending the changes after the store revision `since`. If `since` is None, send only future changes."""
        since = self.view.skip_unchanged(store, since)
        if since is not None and since < store.oldest_revision:
            self.send(self.view.begin(store.revision))
            self.end(self.view.canceled(store.oldest_revision))
        else:
            self.watcher = self._owner.hub.add(self.view, since, self, self._owner)

    def remove(self) -> None:
        """Unregister this watch, so that it sends no more messages."""
        watcher, self.watcher = self.watcher, None
        if watcher is not None:
            self._owner.hub.remove(watcher)
        when_ended, self.when_ended = self.when_ended, None
        if when_ended is not None:
            when_ended()

    def abort(self) -> None:
        """End the whole stream with all its watches, because the permissions of this watch's user have changed."""
        self._owner.interrupt(EtcdError(UNAVAILABLE, "etcdserver: the permissions of the user have changed; watch again"))

    # --- called by the hub -----------------------------------------------------------------------

    @property
    def is_full(self) -> bool:
        return self._owner.is_full

    def send(self, data: bytes) -> None:
        if self.is_revoked:
            self.abort()
        else:
            self._owner.send(data)

    def end(self, last: bytes) -> None:
        """Remove this watch, which has ended, and send `last` as its final message.

        An empty `last` means that this node cannot continue the watch. The whole stream is then ended, so that the client
        switches to another node.
        """
        self._owner.forget(self)
        self.remove()
        if last:
            self.send(last)
        else:
            self._owner.interrupt(STOPPED)


def _remove_each(watches: dict[int, _Watch]) -> Steps[None]:
    while watches:
        watches.popitem()[1].remove()
        yield
