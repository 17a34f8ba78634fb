"""What a response says about a write."""

from typing import Any

import pytest

from hraft import ConditionFailed, OutcomeUnknown, Refused
from hraft.client.routing.outcomes import Verdict, classify
from tests.support.client_calls import client_of, outcome_of
from tests.support.fake_cluster import FakeCluster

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
        (429, {}, LATER, LATER),
        (429, {"code": "too_many_watchers"}, LATER, LATER),
        (429, {"code": "too_many_leases", **NOT_DONE}, FINAL, FINAL),
    ],
)
def test_what_an_answer_means(status: int, problem: dict[str, Any], read: Verdict, write: Verdict) -> None:
    """A write without a key is only retried if the node says that it was not done."""
    assert (read, write) == (classify(status, problem, False), classify(status, problem, True))


#: Refusals that a node can give before the session sees the request. The last one stands for the codes of later releases.
EARLY_REFUSALS = [
    *((400, "bad_body"), (401, "unauthorized"), (403, "forbidden"), (404, "not_found"), (409, "upgrade_needed")),
    *((413, "body_too_large"), (507, "quota_exceeded"), (507, "disk_full"), (409, "of_a_later_release")),
]


def outcome_of_a_retry(first: str, *later: tuple[int, str] | None) -> tuple[Any, Any]:
    """Return the outcome of a put whose first attempt meets a fault, and the record that the store has then."""
    cluster = FakeCluster()
    client = client_of(cluster)
    outcome_of(cluster, client.put("b", "1"), 0)
    cluster.faults.append(getattr(cluster, first))
    cluster.faults.extend(cluster.passed if each is None else cluster.say(*each, "not done") for each in later)
    return outcome_of(cluster, client.put("a", "1"), 1), cluster.store.get(b"a")


@pytest.mark.parametrize("refusal", EARLY_REFUSALS)
def test_a_refused_retry_of_a_write_that_was_done_is_not_refused(refusal):
    outcome, record = outcome_of_a_retry("lose_answer", refusal, None, refusal)
    assert 1 == record.version
    assert isinstance(outcome, OutcomeUnknown)
    assert refusal[1] in str(outcome)


@pytest.mark.parametrize("refusal", [each for each in EARLY_REFUSALS if each[0] != 401])
def test_the_session_settles_a_refused_retry(refusal):
    outcome, record = outcome_of_a_retry("lose_answer", refusal)
    assert (1, 1) == (outcome.version, record.version)
    outcome, record = outcome_of_a_retry("lose_request", refusal)
    assert isinstance(outcome, Refused)
    assert record is None


def test_a_refusal_stays_in_doubt_if_the_session_cannot_be_reached():
    """The lost request may still arrive."""
    outcome, _ = outcome_of_a_retry("lose_request", (403, "forbidden"), (403, "forbidden"))
    assert isinstance(outcome, OutcomeUnknown)


def test_a_result_of_the_store_is_certain_without_another_request():
    cluster = FakeCluster()
    client = client_of(cluster)
    outcome_of(cluster, client.put("a", "1"), 0)
    cluster.received.clear()
    cluster.faults.append(cluster.lose_answer)
    assert isinstance(outcome_of(cluster, client.put("a", "2", if_absent=True), 1), ConditionFailed)
    assert 2 == len(cluster.received)


def test_no_refusal_of_a_retry_is_certain_without_a_session():
    cluster = FakeCluster()
    cluster.faults.extend([cluster.lose_request, cluster.say(409, "change_refused", "not done")])
    assert isinstance(outcome_of(cluster, client_of(cluster).remove_member("node1"), 1), OutcomeUnknown)
