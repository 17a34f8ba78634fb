"""The rules for retries."""

from __future__ import annotations

from typing import Any

import pytest

from hraft.client.outcomes import Verdict, classify
from hraft.client.timeouts import CLIENT_FIRST_ATTEMPT_SECONDS, CLIENT_RETRY_LAST_SECONDS, attempt_seconds, pause_seconds

FINAL, REDIRECT, LATER, UNKNOWN = Verdict.FINAL, Verdict.REDIRECT, Verdict.RETRY, Verdict.UNKNOWN
NOT_DONE, MAYBE = {"outcome": "not done"}, {"outcome": "unknown"}


@pytest.mark.parametrize(
    ("status", "problem", "read", "write"),
    [
        (200, {}, FINAL, FINAL),
        (404, {"code": "key_not_found"}, FINAL, FINAL),
        (409, MAYBE, FINAL, FINAL),
        (307, {}, REDIRECT, REDIRECT),
        (308, {}, REDIRECT, REDIRECT),
        (421, NOT_DONE, REDIRECT, REDIRECT),
        (408, {}, LATER, UNKNOWN),
        (502, {}, LATER, UNKNOWN),
        (503, MAYBE, LATER, UNKNOWN),
        (503, NOT_DONE, LATER, LATER),
        (504, {}, LATER, UNKNOWN),
        (500, {}, UNKNOWN, UNKNOWN),
        (500, NOT_DONE, FINAL, FINAL),
        (429, {"code": "too_many_watchers"}, LATER, UNKNOWN),
        (429, {"code": "too_many_leases", **NOT_DONE}, FINAL, FINAL),
    ],
)
def test_what_an_answer_means(status: int, problem: dict[str, Any], read: Verdict, write: Verdict) -> None:
    """A write without a key is only retried if the node says that it was not done."""
    assert (read, write) == (classify(status, problem, False), classify(status, problem, True))


@pytest.mark.parametrize("deadline_seconds", [1.0, 5.0, 30.0, 300.0])
def test_each_attempt_gets_a_share(deadline_seconds: float) -> None:
    """At least five attempts fit into a short deadline, and they get longer."""
    remaining_seconds = deadline_seconds
    attempts: list[float] = []
    while remaining_seconds > 1e-6:
        attempts.append(attempt_seconds(remaining_seconds, len(attempts), 10.0))
        assert 0 < attempts[-1] <= remaining_seconds
        remaining_seconds -= attempts[-1]
    assert attempts[0] <= CLIENT_FIRST_ATTEMPT_SECONDS
    assert len(attempts) >= (2 if deadline_seconds < 5 else 5)
    if deadline_seconds >= 5:
        assert [round(each, 6) for each in attempts[:4]] == sorted(round(each, 6) for each in attempts[:4])
        assert sum(attempts[:3]) <= deadline_seconds / 2
    assert max(attempts) <= 10.0


def test_no_attempt_is_longer_than_it_may_be() -> None:
    """An attempt is limited by `timeout_seconds` and by the deadline."""
    assert 0.1 == attempt_seconds(30.0, 3, 0.1)
    assert 0.2 == attempt_seconds(0.2, 0, 10.0)
    for is_slow in (False, True):
        assert 0.0 == attempt_seconds(-1.0, 0, 10.0, is_slow)
    assert (10.0, 2.5, 5.0) == tuple(attempt_seconds(left, tried, 10.0, True) for left, tried in ((30.0, 0), (5.0, 0), (5.0, 1)))


def test_pauses_grow_and_differ() -> None:
    """Pauses increase, and are random, so that clients do not return at the same time."""
    for rounds_count in range(20):
        earliest, latest = pause_seconds(rounds_count, 0.0), pause_seconds(rounds_count, 0.999)
        assert earliest < latest <= CLIENT_RETRY_LAST_SECONDS
        assert earliest >= pause_seconds(max(0, rounds_count - 1), 0.0)
