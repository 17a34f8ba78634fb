"""Many requests that end at once are answered in several turns, each exactly once."""

import pytest
from twisted.internet.defer import Deferred
from twisted.internet.task import Clock

from hraft.errors import OutcomeUnknown, ReadFailed
from hraft.node.answers import ResponseScheduler
from hraft.node.proposals import Proposals
from hraft.node.reads import PendingReads
from hraft.raft.types import EntryId, ReadReady
from hraft.time_budget import REQUESTS_TURN_SECONDS
from tests.support.node_clusters import Cluster, Outcome, set_command

COUNT = 100


def slow(clock, deferred):
    """Return the outcome for a client whose code takes a tenth of the share."""

    def spend(result):
        clock.rightNow += REQUESTS_TURN_SECONDS / 10
        return result

    return Outcome(deferred.addBoth(spend))


def ended_counts(clock, outcomes):
    """Return how many have ended so far, and how many end in each further turn."""
    counts = [sum(each.count for each in outcomes)]
    while clock.calls:
        clock.calls.pop(0).func()
        counts.append(sum(each.count for each in outcomes) - sum(counts))
    return counts


@pytest.mark.parametrize(
    "end", [lambda each: each.expire(99.0), lambda each: each.fail_after(0, "lost"), lambda each: each.fail_until(COUNT, "gone")]
)
def test_proposals_fail_in_steps(end):
    clock = Clock()
    proposals = Proposals(ResponseScheduler(clock))
    outcomes = [slow(clock, proposals.wait(EntryId(1, index), 0.0)) for index in range(1, COUNT + 1)]
    end(proposals)
    proposals.applied(EntryId(1, COUNT), "too late")
    counts = ended_counts(clock, outcomes)
    assert (sum(counts), max(counts) <= 11, {type(each.error) for each in outcomes}) == (COUNT, True, {OutcomeUnknown})


def confirm(reads, index):
    reads.confirmed(tuple(ReadReady(read_id, index) for read_id in range(COUNT)))


def confirm_and_apply(reads):
    confirm(reads, 5)
    reads.applied(5)


@pytest.mark.parametrize(
    ("end", "error"),
    [
        (lambda reads: confirm(reads, 0), type(None)),
        (confirm_and_apply, type(None)),
        (lambda reads: confirm(reads, None), ReadFailed),
        (lambda reads: reads.expire(99.0), ReadFailed),
        (lambda reads: reads.fail_all("contradicted"), ReadFailed),
    ],
)
def test_reads_end_in_steps(end, error):
    clock = Clock()
    reads = PendingReads(ResponseScheduler(clock))
    outcomes = [slow(clock, reads.wait(read_id, 0.0)) for read_id in range(COUNT)]
    end(reads)
    outcomes[-1].deferred.cancel()
    counts = ended_counts(clock, outcomes)
    assert (sum(counts), max(counts) <= 12, {type(each.error) for each in outcomes[:-1]}) == (COUNT, True, {error})


def test_a_confirmed_read_that_waits_is_not_served_after_all_have_failed():
    clock = Clock()
    reads = PendingReads(ResponseScheduler(clock))
    outcomes = [slow(clock, reads.wait(read_id, 0.0)) for read_id in range(COUNT)]
    confirm(reads, 0)
    waiting = [each for each in outcomes if not each.is_over]
    reads.fail_all("contradicted")
    ended_counts(clock, outcomes)
    assert {type(each.error) for each in waiting} == {ReadFailed}


def test_a_node_that_stops_leaves_nobody_waiting():
    cluster = Cluster()
    cluster.bootstrap(3)
    service = cluster.the_leader().service
    runtime = service._runtime
    runtime.answers.work.slice_seconds = 0.0
    outcomes = [Outcome(service.propose(set_command("a", "1"))) for _ in range(5)]
    runtime.proposals.expire(float("inf"))
    assert not outcomes[-1].is_over
    runtime.fail_all("stopped")
    assert [each.count for each in outcomes] == [1] * 5


def test_a_confirmed_read_does_not_time_out_while_it_waits_for_its_turn():
    clock = Clock()
    reads = PendingReads(ResponseScheduler(clock))
    outcomes = [slow(clock, reads.wait(read_id, 0.0)) for read_id in range(COUNT)]
    confirm(reads, 0)
    reads.expire(99.0)
    ended_counts(clock, outcomes)
    assert {each.value for each in outcomes} == {0}


def test_timeouts_that_are_due_together_wait_for_their_turn_and_spare_who_has_ended():
    clock = Clock()
    answers = ResponseScheduler(clock)
    waiting = [Deferred().addTimeout(1.0, answers) for _ in range(COUNT)]
    next_attempt = Deferred()
    waiting[-1].addCallback(lambda _: next_attempt)
    outcomes = [slow(clock, each) for each in waiting]
    due, clock.calls = clock.calls, []
    for call in due:
        call.called = True
        call.func(*call.args)
    waiting[-1].callback(None)
    counts = ended_counts(clock, outcomes)
    assert (sum(counts), max(counts) <= 12, next_attempt.called) == (COUNT - 1, True, False)
