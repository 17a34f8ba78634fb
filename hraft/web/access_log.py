r"""Who asks a node for what: the observers of requests, and the access log, which is one of them.

    Api.answer --Answered--> access_log                    a line in a file
                         \-> hraft.web.admin.top.Sample    counts, while a client waits for /v1/requests

Nothing is recorded while neither of them is in use.
"""

from __future__ import annotations

from collections.abc import Callable

import msgspec
from twisted.web.http import datetimeToLogString

from hraft.errors import printable
from hraft.http.messages import Request, Response
from hraft.web.routing import Handler, Route


class Answered(msgspec.Struct, frozen=True):
    """A request, and the response to it. `user` is empty if the client has not logged in."""

    request: Request
    user: str
    route: Route
    handler: Handler
    response: Response
    seconds: float
    protocol: str


#: Called for each request, in the reactor thread.
Observer = Callable[[Answered], object]


def access_log(write: Callable[[str], object], wall: Callable[[], float]) -> Observer:
    """Return an observer that writes a line in the Common Log Format for each request, and the time that it took in seconds."""

    def log(answered: Answered) -> None:
        request, response = answered.request, answered.response
        target = request.path + (b"?" + request.query if request.query else b"")
        # Both are sent by clients. Quotes and control characters would forge fields and lines.
        line = f"{request.method.decode('latin-1')} {target.decode('latin-1')} {answered.protocol}"
        asked = _quoted(line) if request.method else "-"
        size = "-" if response.stream is not None or not response.body else len(response.body)
        who = f"{request.peer or '-'} - {_quoted(answered.user).replace(' ', '_') or '-'}"
        at = datetimeToLogString(wall())
        write(f'{who} {at} "{asked}" {response.status} {size} {answered.seconds:.4f}\n')

    return log


def _quoted(text: str) -> str:
    return printable(text).replace("\\", "\\\\").replace('"', '\\"').replace("\n", "\\n").replace("\t", "\\t")
