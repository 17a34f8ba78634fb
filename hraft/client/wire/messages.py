"""The requests of the client, the responses of the nodes, and the errors in them."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import timezone
from email.utils import parsedate_to_datetime
from typing import Any

import msgspec
from msgspec import Struct, field

from hraft.client.drivers.interface import ResponseStream
from hraft.client.errors import BY_CODE, BadResponse, ConditionFailed, OutcomeUnknown, Refused
from hraft.client.wire.encoding import check_refusal, read_record

IDEMPOTENCY_KEY = "Idempotency-Key"


class Request(Struct, frozen=True):
    """An HTTP request. `path` and `query` are percent-encoded. `is_write` means that it changes something."""

    method: str
    path: str
    query: str = ""
    headers: tuple[tuple[str, str], ...] = ()
    body: bytes | None = None
    is_write: bool = False
    #: Whether it may be sent again if its outcome is unknown.
    is_repeatable: bool = True
    #: Whether nodes may redirect it to the leader (`?redirect`) instead of forwarding it.
    is_redirected: bool = False
    #: Whether a healthy node may need some seconds for the response.
    is_slow: bool = False
    #: Whether the caller reads the body of a successful response from its `stream`.
    is_streamed: bool = False
    #: The cluster that a write is meant for. Nodes of other clusters reject it.
    cluster: str | None = None
    #: Whether it only renews leases. Even a full node serves that.
    is_renewal: bool = False
    #: Whether it is a read that gets a hedge, as a renewal in the background does.
    is_hedged: bool = False


class Response(Struct, frozen=True):
    """An HTTP response. `had_unknown_outcome` means that it refuses a write which an earlier attempt may have done."""

    url: str
    status: int
    headers: Mapping[str, str] = field(default_factory=dict)
    body: bytes = b""
    stream: ResponseStream | None = None
    had_unknown_outcome: bool = False
    #: If a write has waited for its session, or a renewal for a connection: when that ended. No attempt was sent earlier.
    waited_until: float | None = None

    @property
    def cluster(self) -> str | None:
        """The cluster of the node. None if its release does not report it."""
        return self.headers.get("x-hraft-cluster")

    def retry_after_seconds(self, wall_seconds: float) -> float:
        """Return the pause that Retry-After asks for, or 0. A date is compared with the sender's clock, if that is known."""
        text = self.headers.get("retry-after", "")
        if text.isdecimal():
            return float(text)
        try:
            now = _unix_seconds(self.headers["date"]) if "date" in self.headers else wall_seconds
            return max(0.0, _unix_seconds(text) - now)
        except (ValueError, OverflowError):
            return 0.0


def _unix_seconds(http_date: str) -> float:
    """Return the time of an HTTP date, which is in UTC even if it names no zone. Raises ValueError, OverflowError."""
    moment = parsedate_to_datetime(http_date)
    return moment.replace(tzinfo=moment.tzinfo or timezone.utc).timestamp()


def revision_of(response: Response) -> int | None:
    """Return the revision of a write, or else that of the node's store. None means that the response does not report it."""
    text = response.headers.get("x-hraft-revision", "")
    return int(text) if text.isdecimal() else None


def problem_document(response: Response) -> dict[str, Any]:
    """Return the problem document of a response, or {} if its body is something else."""
    try:
        return msgspec.json.decode(response.body, type=dict[str, Any])
    except (msgspec.MsgspecError, ValueError, RecursionError):
        return {}


def error_from(response: Response, key: bytes | None = None) -> Refused | BadResponse | OutcomeUnknown:
    """Convert an error response to an exception. Raises BadResponse if it is about another key."""
    problem = problem_document(response)
    code = problem.get("code")
    if response.had_unknown_outcome:
        reason = f"{problem.get('detail')} ({code})" if code else f"status {response.status}"
        return OutcomeUnknown(f"the outcome of the write is unknown, because only its retry was refused: {reason}")
    if not isinstance(code, str):
        text = " ".join(response.body[:200].decode("utf-8", "replace").split())
        return BadResponse(f"{response.url} is not the HTTP API of hraft: status {response.status}: {text}")
    detail = str(problem.get("detail", code))
    refused = BY_CODE.get(code, Refused)(detail, code, response.status, problem)
    if isinstance(refused, ConditionFailed):
        refused.current = read_record(problem.get("current"))
    if key is not None:
        check_refusal(refused, key)
    return refused


def check_success(response: Response, key: bytes | None = None) -> Response:
    """Raise the error in a response, or BadResponse if that is about another key."""
    if response.status >= 300:
        raise error_from(response, key)
    return response
