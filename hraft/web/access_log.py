r"""The access log, and the `Observer` interface through which it receives the answered requests.

There are two kinds of observers:

    Api.answer --Answered--> access_log                    writes a line to a file
                         \-> hraft.web.admin.top.Sample    collects statistics while a client waits for /v1/requests

While there is no observer, requests are not recorded.
"""

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from urllib.parse import quote_from_bytes

import msgspec
from twisted.web.http import datetimeToLogString

from hraft.errors import printable
from hraft.http.messages import Request, Response
from hraft.kv.ranges import TO_THE_LAST
from hraft.web.logged_writes import LoggedWrite
from hraft.web.routing import Handler, Route

#: A log line lists the keys of one write until their fields have reached this many bytes in total. The remaining keys are
#: summarized as `more=LOWEST,HIGHEST`.
LOGGED_KEYS_BYTES = 64 * 1024
#: Percent-encodes a key as in a URL path, so that the logged key has no spaces, quotes, commas or equals signs.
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
    writes: Sequence[LoggedWrite] = ()


#: A callback that is called in the reactor thread for each answered request. Successful requests for /v1/discovery are left out,
#: and a successful batch is reported as its individual requests.
Observer = Callable[[Answered], object]


def access_log(write: Callable[[str], object], wall: Callable[[], float]) -> Observer:
    """Return an observer that passes one line for each request to `write`. `wall` returns the Unix time.

    The line is in the Common Log Format, followed by the request's duration in seconds and the keys that it changed, or may have
    changed.
    """

    def log(answered: Answered) -> None:
        request, response = answered.request, answered.response
        target = request.path + (b"?" + request.query if request.query else b"")
        # The method and the target come from the client. Escape them, because quotes and control characters would let the client
        # forge fields and lines in the log.
        line = f"{request.method.decode('latin-1')} {target.decode('latin-1')} {answered.protocol}"
        asked = _quoted(line) if request.method else "-"
        size = "-" if response.stream is not None or not response.body else len(response.body)
        who = f"{request.peer or '-'} - {_quoted(answered.user).replace(' ', '_') or '-'}"
        at = datetimeToLogString(wall())
        end = f"{response.status} {size} {answered.seconds:.4f}"
        # Write the status, size and duration both before and after the list of changes. Some scripts that parse the log count
        # fields from the start of the line, and others count from the end.
        if answered.writes:
            end = " ".join([end, *(field for each in answered.writes for field in _fields_of(each)), end])
        write(f'{who} {at} "{asked}" {end}\n')

    return log


def _fields_of(write: LoggedWrite) -> Iterator[str]:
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
