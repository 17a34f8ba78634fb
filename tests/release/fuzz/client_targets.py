"""Targets for the client: endpoints and responses. They find all types of responses in the module of the client."""

from random import Random

import msgspec

from hraft.client.errors import BadResponse
from hraft.client.routing.endpoints import EndpointList
from hraft.client.routing.urls import parse_endpoint
from hraft.client.wire import encoding
from hraft.errors import BadAddress
from tests.release.fuzz.target import Target, same
from tests.release.fuzz.values import value_of

_ENDPOINTS = ("http://127.0.0.1:11000", "https://h/a", "h:1", ":11000", "[::1]:1", "http://[fe80::1%25e]:1/", "a:1, http://b:2")


def _endpoints(data: bytes) -> None:
    """Endpoints from users, and addresses from responses of nodes."""
    text = data.decode("utf-8", "surrogateescape")
    try:
        found = parse_endpoint(text)
        same(found, parse_endpoint(found), "an endpoint's own text, read")
    except BadAddress:
        pass
    try:
        EndpointList(text, lambda: 0.0)
    except BadAddress:
        pass
    EndpointList("http://h:1", lambda: 0.0).safe_url(text, "http://h:1")


def _answers(data: bytes) -> None:
    for name, read in vars(encoding).items():
        if not name.startswith("read_"):
            continue
        try:
            if name == "read_page":
                read(data, 1.0)
            elif name == "read_remaining_seconds":
                read(data, b"a")
            elif name == "read_record":
                read(encoding.read_object(data))
            else:
                read(data)
        except BadResponse:
            pass


def _answer_samples() -> list[bytes]:
    random = Random("answers")
    kinds = [kind for kind in vars(encoding).values() if isinstance(kind, type) and issubclass(kind, msgspec.Struct)]
    pages = [msgspec.msgpack.encode(encoding._ColumnsPage(2, 1, ([b"a"], [b"1"], [1], [2], [2], [None]), b"a"))]
    kinds.remove(encoding._ColumnsPage)
    return [msgspec.json.encode(value_of(kind, random)) for kind in kinds for _ in range(4)] + pages


def _endpoint_samples() -> list[bytes]:
    return [text.encode() for text in _ENDPOINTS]


TARGETS = (
    Target("client-endpoints", "endpoints that a client is given or pointed to", _endpoints, _endpoint_samples),
    Target("client-answers", "an answer, read as each that there is", _answers, _answer_samples),
)
