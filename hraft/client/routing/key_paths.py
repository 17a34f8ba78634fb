"""Prevents a proxy that normalizes URL paths from turning one key into another, such as `a//b` into `a/b`.

Before such a key is first sent to an address, a test read checks whether its path arrives unchanged. The test requests the same
key, padded to one byte more than the maximum key length. A node of any release rejects that key as too long, and needs neither a
leader nor a permission to do so. If a proxy has shortened the path, the key is no longer too long, and the response differs. In
that case, the real request is wrapped in a batch request, whose body the proxy does not change.
"""

import re
from collections.abc import Awaitable, Hashable
from posixpath import normpath
from urllib.parse import unquote_to_bytes

import msgspec

from hraft.client.drivers.interface import NotSent
from hraft.client.errors import OutcomeUnknown
from hraft.client.routing.batches import Exchange, batch_request, read_batch
from hraft.client.routing.outcomes import is_foreign_response
from hraft.client.routing.scope import Scope
from hraft.client.wire.encoding import quoted_key
from hraft.client.wire.messages import Request, Response, problem_document
from hraft.limits import BATCH_BYTES, KEY_BYTES

_KEY_PATH = re.compile(r"/v1/(?:kv|increment|ttl)/(.+)")
_TIDIED_SEGMENTS = frozenset((b"", b".", b".."))


class KeyPaths:
    """Sends requests so that a proxy cannot change their keys by normalizing the URL path.

    `exchange` is the function that sends one request to one node.
    """

    def __init__(self, exchange: Exchange) -> None:
        self._exchange = exchange
        #: The (URL, key shape) pairs for which a test has shown that the path arrives unchanged; see `_shape`. Failed tests are
        #: not cached, because the proxy may be fixed at any time.
        self._intact: set[tuple[str, Hashable]] = set()

    def send(self, url: str, request: Request, silence_seconds: float, seconds: float, scope: Scope) -> Awaitable[Response]:
        """Send a request to one node, and make sure that a proxy cannot divert it to a different key.

        Raises the errors of `exchange`, and OutcomeUnknown if a write had to be wrapped in a batch and its result was too large.
        """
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
        # The padded key was rejected as too long, so the path has arrived unchanged. The detail must be checked, because
        # `bad_key` is also the code for an empty key.
        if code == "bad_key" and str(KEY_BYTES) in str(problem.get("detail")):
            self._intact.add((url, _shape(key)))
            return await exchange(request)
        is_changed = code in ("key_not_found", "bad_key", "forbidden") or (code == "not_found" and b".." in key.split(b"/"))
        if not is_changed and test.status >= 400 and not is_foreign_response(test, problem):
            return test  # A failed login or an outage. The real request would get the same error.

        batch = batch_request([request], request.cluster)
        if len(batch.body or b"") > BATCH_BYTES:
            return _refusal(url, key, "the value is too large for a batch") if is_changed or test.status < 300 else test
        response = await exchange(batch)
        if is_changed and response.status in (400, 403, 404, 405, 413):
            return _refusal(url, key, f"a batch is refused with status {response.status}")
        if response.status >= 300 or is_foreign_response(response, {}):
            return response
        [response] = read_batch(response, 1)
        if response.status == 413 and problem_document(response).get("code") == "response_too_large":
            if request.is_write:
                raise OutcomeUnknown(_explanation(url, key, "the result of the write is too large for a batch"))
            return _refusal(url, key, "the value is too large for a batch")
        return response


def _shape(key: bytes) -> tuple[Hashable, ...]:
    """Return the features of a key that a proxy may normalize or reject. Keys with equal features share one test.

    The features are: which of the path segments "", "." and ".." occur, a trailing slash, NUL bytes, and the number of ".." steps
    that lead above the root of the key space.
    """
    segments = _TIDIED_SEGMENTS.intersection(key.removesuffix(b"/").split(b"/"))
    steps_count = normpath(key.lstrip(b"/")).split(b"/").count(b"..") if b".." in segments else 0
    return segments, key.endswith(b"/"), b"\0" in key, steps_count


def _padded(key: bytes) -> bytes:
    return key.ljust(KEY_BYTES, b"x") + b"/" if key.endswith(b"/") else (key + b"/").ljust(KEY_BYTES + 1, b"x")


def _explanation(url: str, key: bytes, obstacle: str) -> str:
    problem = f"a proxy at {url} changes or refuses the path of the key {key[:80].decode('utf-8', 'backslashreplace')!r}"
    return (
        f"{problem}, and {obstacle}; let it pass paths unchanged, as in docs/operate/deploying.md#proxies, or use a transaction"
    )


def _refusal(url: str, key: bytes, obstacle: str) -> Response:
    """Build a `bad_key` error response for a key that cannot be sent through the proxy at `url`.

    This is a response and not an exception, so that the retry loop treats it like any other rejection: if an earlier attempt of
    the write had an unknown outcome, the outcome stays unknown.
    """
    problem = {"code": "bad_key", "detail": _explanation(url, key, obstacle), "outcome": "not done"}
    return Response(url, 400, body=msgspec.json.encode(problem))
