"""`GET /v1/requests`, the data source of `hraft top`: counts a node's requests for a few seconds, and returns statistics."""

from collections.abc import Iterable
from heapq import nlargest
from operator import attrgetter
from typing import Any, Final
from urllib.parse import unquote_to_bytes

import msgspec
from klein import Klein
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime

from hraft.execution.permissions import ADMIN, Keys
from hraft.execution.plans import Call, uses
from hraft.http.messages import Request, Response
from hraft.web.access_log import Answered, Observer
from hraft.web.bodies import json_response
from hraft.web.parameters import Number, QueryParameters
from hraft.web.routing import Endpoint

#: The maximum length of each list in a response: clients, routes, prefixes and slow requests.
_SHOWN_COUNT: Final = 20
#: A request is parsed a second time to find its key prefixes only if its body is at most this large.
_PARSED_BODY_BYTES: Final = 16 * 1024


class Use(msgspec.Struct):
    """The request count and the response times for one client, route or key prefix."""

    name: str
    count: int = 0
    total_ms: float = 0
    longest_ms: float = 0

    def add(self, milliseconds: float) -> None:
        """Count one request."""
        self.count += 1
        self.total_ms += milliseconds
        self.longest_ms = max(self.longest_ms, milliseconds)


class SlowRequest(msgspec.Struct):
    """One of the slowest requests. `path` is percent-decoded, with backslash escapes for bytes that are not UTF-8."""

    ms: float
    method: str
    path: str
    client: str
    status: int


class RequestsDocument(msgspec.Struct):
    """Statistics of the requests that a node has answered within `seconds`.

    `clients`, `routes` and `prefixes` are sorted by request count, highest first. `slowest` begins with the slowest request.
    """

    seconds: int
    count: int
    clients: list[Use]
    routes: list[Use]
    prefixes: list[Use]
    slowest: list[SlowRequest]


class Sample:
    """An observer that collects request statistics during one call of /v1/requests.

    It ignores streamed responses, and the calls of /v1/requests itself.
    """

    def __init__(self) -> None:
        self._count = 0
        self._clients: dict[str, Use] = {}
        self._routes: dict[str, Use] = {}
        self._prefixes: dict[str, Use] = {}
        self._slowest: list[SlowRequest] = []

    def __call__(self, answered: Answered) -> None:
        request, response, milliseconds = answered.request, answered.response, answered.seconds * 1000
        if response.stream is not None or answered.route.path == _PATH:
            return
        self._count += 1
        client = " ".join(filter(None, (answered.user, request.peer))) or "local"
        method = request.method.decode("latin-1")
        uses = [(self._clients, client), (self._routes, f"{method} {answered.route.path}".strip())]
        uses += [(self._prefixes, prefix) for prefix in _prefixes(answered)]
        for kind, name in uses:
            kind.setdefault(name, Use(name)).add(milliseconds)
        if len(self._slowest) < _SHOWN_COUNT or milliseconds > self._slowest[-1].ms:
            path = unquote_to_bytes(request.path).decode("utf-8", "backslashreplace")
            self._slowest.append(SlowRequest(milliseconds, method, path, client, response.status))
            self._slowest.sort(key=attrgetter("ms"), reverse=True)
            del self._slowest[_SHOWN_COUNT:]

    def document(self, seconds: int) -> RequestsDocument:
        """Return the collected statistics. `seconds` is the length of the sampling period."""
        clients, routes, prefixes = (
            nlargest(_SHOWN_COUNT, uses.values(), attrgetter("count")) for uses in (self._clients, self._routes, self._prefixes)
        )
        return RequestsDocument(seconds, self._count, clients, routes, prefixes, self._slowest)


def _prefixes(answered: Answered) -> Iterable[str]:
    """Return the top-level prefixes of the keys that a request used: each key up to and including its first slash.

    A key without a slash is its own prefix. The result is empty if the body is larger than `_PARSED_BODY_BYTES`.
    """
    if len(answered.request.body) > _PARSED_BODY_BYTES:
        return ()
    try:
        touches = uses(answered.handler(answered.request))
    except Exception:
        return ()  # The request was rejected.
    starts = {touch.start for touch in touches if isinstance(touch, Keys)}
    return {(start[: start.find(b"/") + 1] or start).decode("utf-8", "backslashreplace") for start in starts}


_PATH: Final = "/v1/requests"
_SECONDS: Final = Number("seconds", "how long to count, 2 by default", lowest=1, highest=10)
_GET: Final = QueryParameters((_SECONDS,))


class RequestsApi:
    """Serves /v1/requests. The node collects the statistics for this endpoint only while a call is in progress."""

    app = Klein()

    def __init__(self, clock: IReactorTime, observers: list[Observer]) -> None:
        self._clock = clock
        self._observers = observers

    @app.route(_PATH, methods=["GET"])
    @Endpoint(ADMIN, "Count requests by client, route and prefix", _GET, responses={200: RequestsDocument})
    def get(self, request: Request) -> Call[Response]:
        """Count this node's requests for `seconds` seconds, and then respond with the statistics."""
        seconds = _SECONDS.of(_GET.of(request)) or 2

        def ask(_: object) -> Deferred[Response]:
            sample = Sample()
            waiting: Deferred[Response] = Deferred(lambda _: timer.cancel())
            timer = self._clock.callLater(seconds, lambda: waiting.callback(json_response(sample.document(seconds))))
            self._observers.append(sample)
            return waiting.addBoth(self._end, sample)

        return Call(ask)

    def _end(self, result: Any, sample: Sample) -> Any:
        self._observers.remove(sample)
        return result
