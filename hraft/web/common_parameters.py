"""The query parameters and headers that most reads and writes have."""

import re
from typing import Final

from hraft.execution.plans import LINEARIZABLE, Freshness
from hraft.http.messages import Request
from hraft.http.problems import NOT_DONE, Problem
from hraft.kv.commands import Command, Once, Simple
from hraft.node.interface import ReadLevel
from hraft.web.parameters import Choice, Flag, Number, Query, bad

LEVEL: Final = Choice(
    "level",
    "consistency of the read: linearizable; lease, which relies on the leader's clock; or stale, the local data of this node",
    "bad_level",
    ("linearizable", "lease", "stale"),
)
MAX_LAG: Final = Number("max_lag", "maximum age of a stale response in milliseconds", highest=10**12)
MIN_REVISION: Final = Number(
    "min_revision", "minimum revision of a stale response, usually the last one that the client has seen"
)
FRESHNESS: Final = (LEVEL, MAX_LAG, MIN_REVISION)

REDIRECT: Final = Flag("redirect", "redirect to the leader (307) instead of forwarding the write")
IDEMPOTENCY_KEY: Final = b"idempotency-key"
_KEY = re.compile(rb"([1-9][0-9]{0,17})/([1-9][0-9]{0,17})")


def freshness(query: Query) -> Freshness:
    """Return the freshness requested by `level`, `max_lag` and `min_revision`. Raises Problem if they are invalid."""
    if not query:  # Fast path: most reads have no parameters.
        return LINEARIZABLE
    level, max_lag_ms, min_revision = LEVEL.of(query), MAX_LAG.of(query), MIN_REVISION.of(query)
    if level == "stale":
        return Freshness(None, max_lag_ms, min_revision, shows_age=True)
    for bound, name in ((max_lag_ms, "max_lag"), (min_revision, "min_revision")):
        if bound is not None:
            raise bad(f"{name} requires level=stale, not {level}")
    return Freshness(ReadLevel(level))


def location(request: Request, query: Query) -> bytes | None:
    """Return the path and query to which a follower redirects this write, or None if the client did not pass `redirect`."""
    if not REDIRECT.of(query):
        return None
    return request.path + b"?" + request.query


def once(request: Request, command: Simple) -> Command:
    """Wrap `command` in `Once` if the request has an Idempotency-Key header, so that a retry is not executed again.

    The header contains a client id and a serial number. Raises Problem if the header is malformed.
    """
    key = request.header(IDEMPOTENCY_KEY) if request.headers else None
    if key is None:
        return command
    found = _KEY.fullmatch(key)
    if found is None:
        shown = key[:60].decode("utf-8", "replace")
        detail = f"Idempotency-Key must be client/serial, two positive numbers like 17/1, not {shown!r}"
        raise Problem(400, "bad_idempotency_key", detail, outcome=NOT_DONE)
    client, serial = map(int, found.groups())
    return Once(client, serial, command)
