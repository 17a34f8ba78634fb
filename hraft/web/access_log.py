r"""Who asks a node for what: the observers of requests, and the access log, which is one of them.

    Api.answer --Answered--> access_log                    a line in a file
                         \-> hraft.web.admin.top.Sample    counts, while a client waits for /v1/requests

Nothing is recorded while neither of them is in use.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from urllib.parse import quote_from_bytes

import msgspec
from twisted.web.http import datetimeToLogString

from hraft.errors import printable
from hraft.http.messages import Request, Response
from hraft.kv.ranges import TO_THE_LAST
from hraft.web.noted_writes import NotedWrite
from hraft.web.routing import Handler, Route

#: The keys of one write that are beyond this size of its line are summarised.
LOGGED_KEYS_BYTES = 64 * 1024
#: A key is encoded as in a path, so it has no spaces, quotes, commas or equals signs.
_encoded = partial(quote_from_bytes, safe="/:@")


class Answered(msgspec.Struct, frozen=True):
    """A request, and the response to it. `user` is empty if the client has not logged in."""

    request: Request
    user: str
    route: Route
    handler: Handler
    response: Response
    seconds: float
    protocol: str
    writes: Sequence[NotedWrite] = ()


#: Called for each request, in the reactor thread.
Observer = Callable[[Answered], object]


def access_log(write: Callable[[str], object], wall: Callable[[], float]) -> Observer:
    """Return an observer that writes a line in the Common Log Format for each request, with its seconds and its changes."""

    def log(answered: Answered) -> None:
        request, response = answered.request, answered.response
        target = request.path + (b"?" + request.query if request.query else b"")
        # Both are sent by clients. Quotes and control characters would forge fields and lines.
        line = f"{request.method.decode('latin-1')} {target.decode('latin-1')} {answered.protocol}"
        asked = _quoted(line) if request.method else "-"
        size = "-" if response.stream is not None or not response.body else len(response.body)
        who = f"{request.peer or '-'} - {_quoted(answered.user).replace(' ', '_') or '-'}"
        at = datetimeToLogString(wall())
        end = f"{response.status} {size} {answered.seconds:.4f}"
        if answered.writes:  # Some scripts count the fields from the beginning, and others from the end.
            end = " ".join([end, *(field for each in answered.writes for field in _fields_of(each)), end])
        write(f'{who} {at} "{asked}" {end}\n')

    return log


def _fields_of(write: NotedWrite) -> Iterator[str]:
    yield f"revision={'unknown' if write.revision is None else write.revision}"
    size_bytes, others = 0, []
    for kind, key, end in write.changes:
        if end is not None:
            yield f"delete_range={_encoded(key)},{'' if end == TO_THE_LAST else _encoded(end)}"
        elif size_bytes < LOGGED_KEYS_BYTES:
            yield (field := f"{kind}={_encoded(key)}")
            size_bytes += len(field) + 1
        else:
            others.append(key)
    if others:
        yield f"more={_encoded(min(others))},{_encoded(max(others))}"


def _quoted(text: str) -> str:
    return printable(text).replace("\\", "\\\\").replace('"', '\\"').replace("\n", "\\n").replace("\t", "\\t")
