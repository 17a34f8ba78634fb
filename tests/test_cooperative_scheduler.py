"""Long work pauses when its time is used, and short work passes it."""

import pytest
from twisted.internet.defer import CancelledError

from hraft.cooperative_scheduler import PARKED_COUNT, CooperativeScheduler
from hraft.steps import SHORT_STEPS_COUNT, restarted_if_large, wait_behind_large_jobs
from tests.support.watch_doubles import SteppingClock

STEP_SECONDS = 2**-10


class Worked:
    def __init__(self):
        self.clock = SteppingClock()
        self.work = CooperativeScheduler(self.clock, 4 * STEP_SECONDS)
        self.done, self.ended, self.closed = [], [], []

    def steps(self, name, count):
        try:
            for _ in range(count):
                self.clock.rightNow += STEP_SECONDS
                self.done.append(name)
                yield
        finally:
            self.closed.append(name)
        self.ended.append(name)
        return name

    def turns(self):
        """Return the number of steps in each turn, until the work is done."""
        counts = []
        while self.clock.getDelayedCalls():
            before_count = len(self.done)
            self.clock.turn()
            counts.append(len(self.done) - before_count)
        return counts


@pytest.fixture
def worked():
    return Worked()


def test_a_turn_has_one_slice_for_short_and_one_for_large_work(worked):
    for number in range(20):
        worked.work.start(worked.steps(number, 100))
    assert 8 == max(worked.turns())
    assert list(range(20)) == worked.ended


def test_short_work_passes_large_work(worked):
    worked.work.start(worked.steps("large", 1000))
    for _ in range(20):
        worked.clock.turn()
    worked.work.start(worked.steps("short", 10))
    for _ in range(4):
        worked.clock.turn()
    assert ["short"] == worked.ended


def test_only_some_large_results_are_begun_while_they_wait(worked):
    for number in range(2 * PARKED_COUNT):
        worked.work.start(worked.steps(number, 10_000))
    while len(worked.done) < 9000:
        worked.clock.turn()
    assert PARKED_COUNT == len(set(worked.done))
    assert SHORT_STEPS_COUNT == worked.done.count(1)


def test_a_large_step_waits_for_its_turn(worked):
    def large(name):
        yield from wait_behind_large_jobs()
        return (yield from worked.steps(name, 10))

    for name in "ab":
        worked.work.run(large(name))
    worked.turns()
    assert ["a"] * 10 + ["b"] * 10 == worked.done


def test_steps_that_run_at_once_share_the_time_of_a_turn(worked):
    results = [worked.work.run(worked.steps(number, 1)) for number in range(10)]
    assert [0, 1, 2, 3] == results[:4] == worked.done
    worked.turns()
    assert list(range(4, 10)) == [each.result for each in results[4:]]


def test_work_that_begins_at_once_goes_on_later(worked):
    result = worked.work.begin(worked.steps("a", 10))
    assert 4 == len(worked.done)
    worked.turns()
    assert "a" == result.result


def test_a_barrier_waits_for_short_and_large_work(worked):
    for count in (100, 5, 100):
        worked.work.start(worked.steps(count, count))
    worked.work.after_present_jobs().addCallback(lambda _: worked.ended.append("barrier"))
    worked.turns()
    assert [5, 100, 100, "barrier"] == worked.ended


def test_cancelled_steps_are_closed_and_leave_no_timer(worked):
    result = worked.work.start(worked.steps("a", 100))
    worked.clock.turn()
    result.addErrback(lambda failure: failure.trap(CancelledError)).cancel()
    assert (["a"], [], []) == (worked.closed, worked.ended, worked.clock.getDelayedCalls())


def test_a_step_may_stop_its_own_work(worked):
    def stopping():
        worked.work.stop()
        yield from worked.steps("a", 10)

    worked.work.start(stopping())
    worked.turns()
    assert (["a"], ["a"], []) == (worked.done, worked.closed, worked.ended)


def test_restarted_jobs_hold_one_copy_in_each_queue_and_a_short_job_overtakes(worked):
    holders, holders_counts, results = set(), [], []

    def read(name):
        holders.add(name)
        holders_counts.append(len(holders))
        try:
            return (yield from worked.steps(name, 5 if name == "short" else 200))
        finally:
            holders.remove(name)

    for name in [*range(5), "short"]:
        worked.work.run(restarted_if_large(lambda name=name: read(name))).addCallback(results.append)
    worked.turns()
    assert ["short", *range(5)] == results
    assert 2 == max(holders_counts)
