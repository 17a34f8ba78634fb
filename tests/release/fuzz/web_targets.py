"""Targets for the HTTP API: bytes on a connection, and arbitrary bodies for all routes.

They find all routes in the routing table.
"""

import re
from itertools import pairwise
from typing import Any
from urllib.parse import quote

import msgspec

from hraft import limits
from hraft.http.messages import MEANINGFUL, REASONS, Request
from hraft.http.problems import CONTENT_TYPE, Problem
from hraft.kv.commands import Set, decode_command, encode_command
from hraft.web.bodies import parse_join, parse_pairs
from hraft.web.store.watch import watch_request
from tests.release.fuzz.peer_targets import no_defects
from tests.release.fuzz.store_targets import command_samples
from tests.release.fuzz.target import Target, expect, same
from tests.support.http1_exchanges import REQUESTS, Exchange, answered
from tests.support.web_doubles import SiteHarness

_CONNECTION_BYTES = 4096
_BODIES = (
    *(b'{"foo":"bar"}', b'{"a":"1","b":null,"\xc3\xa9":"<&>"}', b"{}", b"null", b"", b'{"a":1}', b'{"a":{"b":[]}}', b'{"":"x"}'),
    *(b'{"addr":"h:1","id":"n1"}', b'{"addr":"h:1"}', b'{"addr":"h:1","id":"n1","empty_log":true}', b'{"a":"\\u0000","a":"2"}'),
)
_PARAMETER = re.compile(rb"\{\w+\}")
_HEADER_VALUES = (b"*", b'"3"', b'W/"1", "2"', b"1/1", b"text/event-stream", b"7")
_V1_BODIES = (
    b'{"requests":[{"method":"PUT","path":"/v1/kv/a?ttl=5","headers":{"If-None-Match":"*"},"body":"1"},'
    b'{"method":"GET","path":"/v1/kv/foo?raw"},{"method":"POST","path":"/v1/txn","body_base64":"e30="}]}',
    b'{"compare":[{"key":"a","target":"version","version":0}],"then":[{"put":{"key":"a","value":"1"}}],"else":[]}',
    b'{"compare":[{"prefix":"a","target":"value","op":"!=","value_base64":"/w=="}],"then":[{"delete":{"prefix":"a"}},{"get":{}}]}',
    *(b'{"ttl":10}', b"any bytes: \xff\0"),
)
_QUERIES = (
    *("", "level=stale", "level=linearizable", "level=none", "level=stale&level=stale"),
    *("prefix=a&limit=1&prev", "start=a&end=b&keys_only", "lease=1", "x=1"),
)


# --- connections ----------------------------------------------------------------------------------


def _connection(data: bytes) -> None:
    """Data in one read and in two has the same responses, without internal errors, and all resources are released."""
    whole, halves = Exchange(), Exchange()
    data = data[:_CONNECTION_BYTES]
    with no_defects():
        whole.send(data)
        halves.send(data[: len(data) // 2], data[len(data) // 2 :])
        for exchange in (whole, halves):
            exchange.wait()
        same(whole.seen(), halves.seen(), "the answers to the same bytes in one part and in two")
        for answer in answered(whole.answers):
            status = int(answer[:3])
            expect(status in (*REASONS, 100) and status != 500, f"the answer {answer!r}")
        for exchange in (whole, halves):
            exchange.hang_up()
            same([], exchange.served.clock.getDelayedCalls(), "timers left after the end of a connection")


# --- requests -------------------------------------------------------------------------------------


def _request(data: bytes) -> None:
    """The first line is a path parameter and a query, the second a header, the rest a body. All routes and methods are called."""
    served = SiteHarness()
    served.node.put(Set(b"foo", b"bar"))
    rest, header, body = (*data.split(b"\n", 2), b"", b"")[:3]
    parameter, _, query = rest.partition(b"?")
    name, _, value = header.partition(b":")
    headers = ((name, value),) if name in MEANINGFUL else ()
    with no_defects():
        for route in served.api.routes:
            method, path = route.method.encode(), _PARAMETER.sub(lambda found: parameter, route.path.encode())
            if served.api.find(method, path)[0] is not route:
                continue
            answers: list[Any] = []
            answer = served.api.resource.respond(Request(method, path, query, body[: limits.REQUEST_BODY_BYTES], headers))
            if hasattr(answer, "addBoth"):
                answer.addBoth(answers.append)
                answer.cancel()
            else:
                answers.append(answer)
            for each in answers:
                _check_answer(each)


def _check_answer(answer: Any) -> None:
    expect(answer.status in REASONS and answer.status != 500, f"{answer.status}: {answer.body!r:.500}")
    headers = dict(answer.headers)
    expect(not any(b"\r" in value or b"\n" in value for value in headers.values()), f"a line end in a header: {headers}")
    if headers.get(b"Content-Type") == CONTENT_TYPE:
        problem = msgspec.json.decode(answer.body)
        same(answer.status, problem["status"], "the status in a problem")
        expect(problem["code"] and problem["detail"], f"a problem without words: {problem}")


def _body(data: bytes) -> None:
    """The command of an accepted request can be read by every node."""
    try:
        command = parse_pairs(data)
        if command is not None:
            same(command, decode_command(encode_command(command)), "the command that a body asked for")
    except Problem as problem:
        same(400, problem.status, "the status of a bad body")
        expect(len(problem.body()) < 2000, f"a problem of {len(problem.body())} bytes")
    try:
        join = parse_join(data)
        same(join, parse_join(msgspec.json.encode(join)), "a join's own bytes, read")
    except Problem as problem:
        same(400, problem.status, "the status of a bad body")


def _watch(data: bytes) -> None:
    """A query, and the two headers of a watch on separate lines."""
    query, accept, last_event_id = (*data.split(b"\n", 2), None, None, None)[:3]
    try:
        headers = ((b"accept", accept or b""), (b"last-event-id", last_event_id or b""))
        found = watch_request(Request(b"GET", b"/v1/watch", query or b"", b"", headers))
    except Problem as problem:
        expect(problem.status == 400 and len(problem.body()) < 2000, f"{problem}")
        return
    expect(found.since is None or found.since >= 0, f"{found}")


def _watch_samples() -> list[bytes]:
    queries = (b"", b"key=a", b"prefix=%ff&since=3&prev", b"start=a&end=b&level=stale", b"start=b&end=a", b"key=a&key=b", b"x=1")
    headers = (b"", b"\ntext/event-stream", b"\napplication/x-ndjson, */*;q=1\n7", b"\n\n9")
    return [query + header for query in queries for header in headers]


def _connection_samples() -> list[bytes]:
    each = [data for data, _ in REQUESTS.values() if len(data) < _CONNECTION_BYTES]
    return [*each, *(one + two for one, two in pairwise(each) if len(one + two) < _CONNECTION_BYTES)]


def _request_samples() -> list[bytes]:
    parameters = ("", "1", "foo", "a%2Fb/c+d%20e", "%ff", quote("k\u00e9y"))
    lines = [f"{parameter}?{query}".encode() for parameter in parameters for query in _QUERIES]
    headers = [b"", *(b"%b:%b" % (name, value) for name in sorted(MEANINGFUL) for value in _HEADER_VALUES)]
    bodies = (*_BODIES, *_V1_BODIES * 3)
    count = len(headers)
    return [b"\n".join((line, headers[number % count], bodies[number % len(bodies)])) for number, line in enumerate(lines * 2)]


TARGETS = (
    Target("http", "bytes on an HTTP connection", _connection, _connection_samples),
    Target("requests", "path, query and body of every route and method", _request, _request_samples),
    Target("watch", "the query and headers of a watch", _watch, _watch_samples),
    Target("bodies", "the body of a write, or of a join", _body, lambda: [*_BODIES, *command_samples()]),
)
