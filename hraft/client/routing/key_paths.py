"""`KeyPaths`: keeps a proxy that tidies paths from turning one key into another, such as `a//b` into `a/b`.

Before such a key is first sent to an address, a read finds out whether its path arrives unchanged. It asks for the same key,
padded to one byte more than the limit. A node of any release rejects that without a leader or a permission, unless something has
shortened the path. If it does not arrive unchanged, the request travels in the body of a batch.
"""

from __future__ import annotations

import re
from collections.abc import Awaitable, Hashable
from posixpath import normpath
from urllib.parse import unquote_to_bytes

import msgspec

from hraft.client.drivers.interface import NotSent
from hraft.client.errors import OutcomeUnknown
from hraft.client.routing.batches import Exchange, batch_request, read_batch
from hraft.client.routing.outcomes import is_from_stranger
from hraft.client.routing.scope import Scope
from hraft.client.wire.encoding import quoted_key
from hraft.client.wire.messages import Request, Response, problem_document
from hraft.limits import BATCH_BYTES, KEY_BYTES

_KEY_PATH = re.compile(r"/v1/(?:kv|increment|ttl)/(.+)")
_TIDIED_SEGMENTS = frozenset((b"", b".", b".."))


class KeyPaths:
    """What one client knows about the ways to its nodes. `exchange` sends one request to one node."""

    def __init__(self, exchange: Exchange) -> None:
        self._exchange = exchange
        #: Addresses, with the shapes that reach them unchanged. Others are tested each time, because a proxy may be corrected.
        self._intact: set[tuple[str, Hashable]] = set()

    def send(self, url: str, request: Request, silence_seconds: float, seconds: float, scope: Scope) -> Awaitable[Response]:
        """Like `exchange`, but the request reaches its own key or none. Also raises OutcomeUnknown."""
        path = request.path
        if ("//" in path or "/%2E" in path or "%00" in path or path[-1:] == "/") and (found := _KEY_PATH.match(path)):
            key = unquote_to_bytes(found[1])
            if any(shape := _shape(key)) and (url, shape) not in self._intact:
                return self._test_and_send(url, request, key, silence_seconds, scope.driver.seconds() + seconds, scope)
        return self._exchange(url, request, silence_seconds, seconds, scope)

    async def _test_and_send(
        self, url: str, request: Request, key: bytes, silence_seconds: float, deadline: float, scope: Scope
    ) -> Response:
        async def exchange(sent: Request) -> Response:
            if (seconds := deadline - scope.driver.seconds()) <= 0:
                raise NotSent("no time was left to send the request", has_timed_out=True)
            return await self._exchange(url, sent, silence_seconds, seconds, scope)

        test = await exchange(Request("GET", f"/v1/kv/{quoted_key(_padded(key))}", "level=stale"))
        problem = problem_document(test)
        code = problem.get("code")
        if code == "bad_key" and str(KEY_BYTES) in str(problem.get("detail")):  # It is also the code for an empty key.
            self._intact.add((url, _shape(key)))
            return await exchange(request)
        is_changed = code in ("key_not_found", "bad_key", "forbidden") or (code == "not_found" and b".." in key.split(b"/"))
        if not is_changed and test.status >= 400 and not is_from_stranger(test, problem):
            return test  # A wrong login or an outage, which the request would meet, too.

        batch = batch_request([request], request.cluster)
        if len(batch.body or b"") > BATCH_BYTES:
            return _refusal(url, key, "the value is too large for a batch") if is_changed or test.status < 300 else test
        response = await exchange(batch)
        if is_changed and response.status in (400, 403, 404, 405, 413):
            return _refusal(url, key, f"a batch is refused with status {response.status}")
        if response.status >= 300 or is_from_stranger(response, {}):
            return response
        [response] = read_batch(response, 1)
        if response.status == 413 and problem_document(response).get("code") == "response_too_large":
            if request.is_write:
                raise OutcomeUnknown(_explanation(url, key, "the result of the write is too large for a batch"))
            return _refusal(url, key, "the value is too large for a batch")
        return response


def _shape(key: bytes) -> tuple[Hashable, ...]:
    """Return what a proxy may change or refuse: segments, a last slash, zero bytes, and steps above the path of all keys."""
    segments = _TIDIED_SEGMENTS.intersection(key.removesuffix(b"/").split(b"/"))
    steps_count = normpath(key.lstrip(b"/")).split(b"/").count(b"..") if b".." in segments else 0
    return segments, key.endswith(b"/"), b"\0" in key, steps_count


def _padded(key: bytes) -> bytes:
    return key.ljust(KEY_BYTES, b"x") + b"/" if key.endswith(b"/") else (key + b"/").ljust(KEY_BYTES + 1, b"x")


def _explanation(url: str, key: bytes, obstacle: str) -> str:
    problem = f"a proxy at {url} changes or refuses the path of the key {key[:80].decode('utf-8', 'backslashreplace')!r}"
    return f"{problem}, and {obstacle}; let it pass paths unchanged, as in docs/proxies.md, or use a transaction"


def _refusal(url: str, key: bytes, obstacle: str) -> Response:
    """As a response, it leaves the outcome of an earlier attempt in doubt, like any other refusal."""
    problem = {"code": "bad_key", "detail": _explanation(url, key, obstacle), "outcome": "not done"}
    return Response(url, 400, body=msgspec.json.encode(problem))
