"""What a response says about a write: done, not done, or unknown. This module does no I/O.

An attempt has an unknown outcome if no response arrives, or if the problem document says so. Such a write is only sent again if
that is harmless. **After that, only a response that came through the session is certain.** Any other refusal is about the retry,
and says nothing about the earlier attempt.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from enum import Enum, auto
from typing import Any, TypeVar

from hraft.client.errors import BadResponse, OutcomeUnknown
from hraft.client.wire.messages import IDEMPOTENCY_KEY, Request, Response, check_success, problem_document

T = TypeVar("T")


class Verdict(Enum):
    """What a response means for the call."""

    #: The response of the cluster.
    FINAL = auto()
    #: Another node is the leader. The response may have its address.
    REDIRECT = auto()
    #: Not done. A retry may succeed.
    RETRY = auto()
    #: Possibly done. A write without an Idempotency-Key must not be retried.
    UNKNOWN = auto()


#: The errors that the store itself gives as the result of a write. A session keeps them, and returns them for each retry.
_RESULTS_OF_THE_STORE = frozenset(
    {"condition_failed", "key_not_found", "lease_not_found", "not_a_number"}
    | {"result_too_large", "too_many_keys", "too_many_leases"}
)


def classify(status: int, problem: dict[str, Any], is_write: bool) -> Verdict:
    """Classify a response by its status and its problem document."""
    if status in (307, 308, 421):
        return Verdict.REDIRECT
    if status == 429 and str(problem.get("code")) not in _RESULTS_OF_THE_STORE:
        return Verdict.RETRY
    if status in (408, 502, 503, 504):
        is_certain = not is_write or problem.get("outcome") == "not done"
        return Verdict.RETRY if is_certain else Verdict.UNKNOWN
    if status >= 500:
        return Verdict.FINAL if problem.get("outcome") == "not done" else Verdict.UNKNOWN
    return Verdict.FINAL


def is_result_of_all_attempts(request: Request, response: Response) -> bool:
    """Return whether the final response to a write also holds for earlier attempts whose outcome was unknown."""
    if response.status < 300:
        return True
    has_session = any(name == IDEMPOTENCY_KEY for name, _ in request.headers)
    return has_session and str(problem_document(response).get("code")) in _RESULTS_OF_THE_STORE


def is_from_stranger(response: Response, problem: dict[str, Any]) -> bool:
    """Return whether a response that would end a call is not from the API, but from a proxy or another kind of port."""
    if response.cluster is not None or "code" in problem or response.stream is not None:
        return False
    if classify(response.status, problem, is_write=True) is not Verdict.FINAL:
        return False
    # Nodes of earlier releases, and some proxies, omit the cluster.
    return response.status >= 300 or is_page(response.headers)


def is_page(headers: Mapping[str, str]) -> bool:
    """Return whether a response is a page for people, such as a proxy shows during maintenance."""
    return headers.get("content-type", "").startswith("text/html")


def decode_write(response: Response, read: Callable[[bytes], T]) -> T:
    """Decode the result of a write. Raises OutcomeUnknown if that is not possible."""
    try:
        return read(response.body)
    except BadResponse as error:
        raise OutcomeUnknown(str(error)) from error


def decode_key_write(response: Response, read: Callable[[bytes, bytes], T], key: bytes) -> T:
    """Decode the response to a write of one key. Raises its error, or OutcomeUnknown if it is about another key."""
    try:
        return read(check_success(response, key).body, key)
    except BadResponse as error:
        if response.status >= 300 and "code" not in problem_document(response):  # It has not reached the API.
            raise
        raise OutcomeUnknown(str(error)) from error
