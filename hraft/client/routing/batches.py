"""`Batches`: small requests that begin at the same moment travel together, as one `POST /v1/batch`.

A batch replaces only the transport of one attempt. Each call keeps its deadline, its retries and its Idempotency-Key. No call
waits for a timer or for an earlier batch, only for the other calls that can run now. A request is never added to a batch that was
sent, so reads stay linearizable.

Threads share this without a lock, which a forked child could find held. A request that joins a batch while that is being sent
gets no response from it, and is sent alone.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from functools import partial
from math import frexp
from threading import get_ident
from typing import TypeAlias

import msgspec
from msgspec import Raw, Struct
from msgspec.structs import replace

from hraft.client.drivers.interface import Latch, NoResponse, NoThread, NotSent, ResponseLost, response_timeout
from hraft.client.errors import BadResponse
from hraft.client.routing.hedges import Overtaken
from hraft.client.routing.scope import Scope
from hraft.client.wire.messages import Request, Response, problem_document
from hraft.limits import BATCH_PATHS_BYTES

#: With a larger batch, the client and the nodes wait for each other in turns. Smaller ones overlap.
CLIENT_BATCH_REQUESTS_COUNT = 32
#: Nodes let larger requests wait for each other, and their batch would wait with them.
_BODY_BYTES = 1023
#: The paths of a batch are limited together.
_TARGET_BYTES = BATCH_PATHS_BYTES // CLIENT_BATCH_REQUESTS_COUNT - 1
#: Up to so many calls at a time travel alone. With threads, gathering a batch costs more.
_ALONE_COUNT, _ALONE_THREADS_COUNT = 2, 3
#: How long an address gets single requests after it has refused a batch: it may be upgraded, or its proxy changed.
_REFUSED_SECONDS = 60.0
#: How long reads of a key travel alone after its value was too large for a batch, and had to be read twice. If there are so
#: many of these keys, all reads do.
_LARGE_VALUES_SECONDS, _LARGE_VALUES_COUNT = 10.0, 32
#: A batch that is still open after this time has lost its first call, for example in a fork.
_OPEN_SECONDS = 0.5
_PATHS = ("/v1/kv/", "/v1/increment/", "/v1/txn", "/v1/ttl/")

Exchange: TypeAlias = Callable[[str, Request, float, float, Scope], Awaitable[Response]]
#: What the requests of a batch have in common: the node, the cluster, what they wait for, their timeout within a factor of
#: two, and the thread of an event loop.
_Kind: TypeAlias = "tuple[str, str | None, str, int, int]"
#: A request, its longest silence and its longest duration.
_Attempt: TypeAlias = tuple[Request, float, float]


class _Part(Struct, gc=False, omit_defaults=True):
    method: str
    path: str
    headers: dict[str, str] = {}
    body_base64: bytes = b""


class _PartResponse(Struct, gc=False):
    status: int
    headers: dict[str, str]
    body: Raw = Raw()
    body_base64: bytes = b""


class _Responses(Struct):
    responses: list[_PartResponse]


_decoder = msgspec.json.Decoder(_Responses)


def batch_request(requests: Iterable[Request], cluster: str | None) -> Request:
    """Return the request that carries these."""
    parts = [
        _Part(each.method, f"{each.path}?{each.query}" if each.query else each.path, dict(each.headers), each.body or b"")
        for each in requests
    ]
    return Request("POST", "/v1/batch", body=msgspec.json.encode({"requests": parts}), cluster=cluster)


def read_batch(response: Response, count: int) -> list[Response]:
    """Return the responses to the `count` parts of a batch. Raises BadResponse."""
    try:
        parts = _decoder.decode(response.body).responses
    except (msgspec.MsgspecError, ValueError, RecursionError) as error:
        raise BadResponse(str(error)) from error
    if len(parts) != count:
        raise BadResponse(f"a batch of {count} requests has got {len(parts)} responses")
    if (cluster := response.cluster) is not None:
        for part in parts:
            part.headers["x-hraft-cluster"] = cluster
    return [Response(response.url, part.status, part.headers, bytes(part.body) or part.body_base64) for part in parts]


class _Batch:
    def __init__(self, opened_at: float) -> None:
        self.opened_at = opened_at
        #: True from its sender, and False from a call that gives it up. The first one counts.
        self.decisions: list[bool] = []
        self.has_ended = False
        self.waiting: list[Latch] = []
        #: The requests, and then the responses, by their calls. A call without a response goes alone.
        self.requests: dict[object, _Attempt] = {}
        self.responses: dict[object, Response] = {}
        #: The error of all calls. Until there is a result, it is that of a batch whose task was stopped.
        self.error: NoResponse | None = ResponseLost("the request was interrupted")

    def decide(self, is_sent: bool) -> bool:
        """Return whether the batch is sent."""
        self.decisions.append(is_sent)
        return self.decisions[0]

    def end(self) -> None:
        self.has_ended = True
        for woken in self.waiting:
            woken.set()


class Batches:
    """The batches of one client. `exchange` sends one request to one node."""

    def __init__(self, scope: Scope, exchange: Exchange, has_login: bool) -> None:
        self._scope = scope
        self._driver = driver = scope.driver
        #: The refusals by a node that its parts would get, too. Without a login, a proxy may add one on the paths that it knows.
        self._shared_statuses = (401, 421) if has_login else (421,)
        self._exchange = exchange
        #: With more calls in progress than this, use `send`.
        self.alone_count: float = _ALONE_THREADS_COUNT if driver.is_blocking else _ALONE_COUNT
        self._open: dict[_Kind, _Batch] = {}
        #: The addresses that have responded to their last batch.
        self._proven: set[str] = set()
        #: Until when one of the others gets no batch; "" stands for all of them.
        self._alone_until: dict[str, float] = {}
        self._large_paths: set[str] = set()
        self._large_until = float("-inf")

    async def send(self, call: object, url: str, attempt: _Attempt, deadline: float, scope: Scope) -> Response:
        """Like `exchange`, but together with other requests if that is possible."""
        (request, silence_seconds, timeout_seconds), began_at = attempt, self._driver.seconds()
        # A batch may wait twice as long as this call would, and may not pass a proxy. There must be time for another attempt.
        kind = self._kind(url, request, silence_seconds, began_at) if deadline - began_at > 2 * silence_seconds else None
        if kind is None:
            return await self._exchange(url, *attempt, scope)
        response = await self._together(call, kind, attempt, began_at, deadline, scope)
        if response is not None and response.url != url:  # It is from the hedge of the batch.
            late = ResponseLost(response_timeout(self._driver.seconds() - began_at), has_timed_out=True)
            raise Overtaken(late, response, began_at)
        if response is not None and response.status != 413:
            return response
        is_executed = response is not None and request.is_write  # Only its response did not fit.
        timeout_seconds = max(0.001, began_at + timeout_seconds - self._driver.seconds())
        try:
            response = await self._exchange(url, request, silence_seconds, timeout_seconds, scope)
        except NotSent as error:
            if is_executed:
                raise ResponseLost(str(error), error.has_timed_out) from error
            raise
        return replace(response, had_unknown_outcome=True) if is_executed else response

    def _kind(self, url: str, request: Request, silence_seconds: float, now: float) -> _Kind | None:
        """Return which requests this one can travel with, or None.

        A batch ends with its slowest request. So a read is not with a write, a stale read not with one that needs a leader, and
        a renewal not with anything else.
        """
        if url not in self._proven and now < max(self._alone_until.get(url, now), self._alone_until.get("", now)):
            return None
        path, query, body = request.path, request.query, request.body or b""
        if request.is_renewal:
            awaited = "renewal"
        elif not path.startswith(_PATHS) or len(body) > _BODY_BYTES or len(path) + len(query) > _TARGET_BYTES:
            return None
        elif request.is_write and request.is_repeatable:
            # Stored values may not fit into the response, and a session does not keep many large results for a retry.
            if "prev" in query or (path == "/v1/txn" and (b'"get"' in body or b'"prev"' in body)):
                return None
            awaited = "write"
        elif request.method == "GET":
            if now < self._large_until and (path in self._large_paths or len(self._large_paths) >= _LARGE_VALUES_COUNT):
                return None
            awaited = "?" + query if path.startswith("/v1/kv/") else "ttl"
        else:
            return None
        return url, request.cluster, awaited, frexp(silence_seconds)[1], 0 if self._driver.is_blocking else get_ident()

    async def _together(
        self, call: object, kind: _Kind, attempt: _Attempt, now: float, deadline: float, scope: Scope
    ) -> Response | None:
        """Send a request in a batch. Return None if it has to be sent alone. Raises NotSent, ResponseLost."""
        batch, is_first = self._open.get(kind), False
        if batch is None or len(batch.requests) >= CLIENT_BATCH_REQUESTS_COUNT or now - batch.opened_at > _OPEN_SECONDS:
            batch, is_first = _Batch(now), True
        woken = self._driver.latch()
        try:
            batch.waiting.append(woken)
            batch.requests[call] = attempt
            if is_first:
                self._open[kind] = batch
                await self._gather(kind, batch)
            if not batch.has_ended:
                await scope.pause(attempt[1], woken)
            if not batch.has_ended and batch.decisions:  # Only the sender knows whether the requests have left.
                await scope.pause(deadline - self._driver.seconds(), woken)
        except BaseException:
            batch.requests.pop(call, None)  # If the call was cancelled in time, its request is not sent.
            if is_first:
                self._leave(kind, batch)
            raise
        if not batch.has_ended and not self._leave(kind, batch):
            raise ResponseLost(response_timeout(self._driver.seconds() - now), has_timed_out=True)
        if batch.error is not None:
            raise type(batch.error)(str(batch.error), batch.error.has_timed_out)
        return batch.responses.get(call)

    async def _gather(self, kind: _Kind, batch: _Batch) -> None:
        """Let the calls that can run now join a new batch, and send it unless none has joined."""
        requests_count = 0
        # Threads take their steps one after the other, so wait as long as more of them join.
        while requests_count < (requests_count := len(batch.requests)) < CLIENT_BATCH_REQUESTS_COUNT:
            await self._driver.let_others_run()
            if not self._driver.is_blocking:
                break
        if len(batch.requests) > 1 and self._scope.reason is None:
            with suppress(NoThread):
                # Not in this call, because its cancellation or its timeout must not affect the others.
                self._driver.start(partial(self._send, kind, batch))
                return
        self._leave(kind, batch)

    def _leave(self, kind: _Kind, batch: _Batch) -> bool:
        """End a batch without sending it, so that its calls go alone. Return False if it is too late for that."""
        if batch.decide(is_sent=False):
            return False
        self._close(kind, batch)
        batch.error = None
        batch.end()
        return True

    def _close(self, kind: _Kind, batch: _Batch) -> None:
        if self._open.get(kind) is batch:
            self._open.pop(kind, None)

    async def _send(self, kind: _Kind, batch: _Batch) -> None:
        url, cluster, *_ = kind
        if not batch.decide(is_sent=True):
            return
        try:
            self._close(kind, batch)
            requests = batch.requests.copy()
            batch.responses = await self._responses(url, cluster, requests) if requests else {}
            batch.error = None
        except NoResponse as error:
            batch.error = error
        except BadResponse as error:
            self._proven.discard(url)
            batch.error = ResponseLost(f"the response to a batch is not valid: {error}")
        finally:
            if batch.error is not None and not isinstance(batch.error, NotSent):
                self._note_failure(url)
            batch.end()

    def _note_failure(self, url: str) -> None:
        """Unless the last batch to this address has passed, its proxy may drop them, and so may those of the other nodes."""
        if url not in self._proven:
            self._alone_until[""] = self._driver.seconds() + _REFUSED_SECONDS
        self._proven.discard(url)

    async def _responses(self, url: str, cluster: str | None, requests: dict[object, _Attempt]) -> dict[object, Response]:
        parts, silences, durations = zip(*requests.values(), strict=True)
        request, scope = batch_request(parts, cluster), self._scope
        if parts[0].is_renewal:  # A node serves renewals first, and decides that before it reads a body.
            request = replace(request, headers=(("Priority", "u=0"),), is_renewal=True)
            scope = scope.child(is_background=True)  # It gets the patience and the hedge of a single renewal.
        try:
            response = await self._exchange(url, request, max(silences), max(durations), scope)
        except Overtaken as overtaken:
            response = overtaken.response
        if 300 <= response.status < 400:
            raise BadResponse(f"it has the status {response.status}")
        if response.status >= 400:
            return dict.fromkeys(requests, response) if self._holds_for_each(response) else {}
        found = read_batch(response, len(requests))
        self._proven.add(url)
        responses = {}
        for call, part in zip(requests, found, strict=True):
            if part.status == 401:  # The credentials were revoked during the batch. Sent alone, it gets new ones.
                continue
            if part.status == 413 and not requests[call][0].is_write:
                self._note_large_value(requests[call][0].path)
            responses[call] = part
        return responses

    def _note_large_value(self, path: str) -> None:
        now = self._driver.seconds()
        if now >= self._large_until:
            self._large_paths, self._large_until = set(), now + _LARGE_VALUES_SECONDS
        self._large_paths.add(path)

    def _holds_for_each(self, refusal: Response) -> bool:
        """Return whether each request gets this error. Otherwise nothing was done, and the address does not take batches."""
        if refusal.status >= 500 or refusal.status == 408:
            if refusal.cluster is None and "code" not in problem_document(refusal):
                self._proven.discard(refusal.url)
                self._note_failure(refusal.url)
            return True
        if refusal.status == 429 or (refusal.cluster is not None and refusal.status in self._shared_statuses):
            return True
        self._proven.discard(refusal.url)
        self._alone_until[refusal.url] = self._driver.seconds() + _REFUSED_SECONDS
        return False
