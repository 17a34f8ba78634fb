"""The shared order of a queue, judged by a plain scan of the store, and the work that many waiters and observers cause."""

from __future__ import annotations

from hraft.kv.commands import Delete
from tests.etcd.queue_order_cases import Election


def test_a_new_leader_wakes_observers_in_steps_and_costs_each_the_same():
    costs = []
    for count in (50, 200):
        election = Election(count)
        turns = election.clock.turns(lambda election=election: election.node.change(Delete(b"e/0")))
        assert (election.won, election.seen) == ([0, 1], [[(b"e/0", b""), (b"e/1", b"")]] * count)
        assert max(turns) < 0.03
        costs.append(sum(turns))
    assert costs[1] < 5 * costs[0]


def test_a_further_candidate_costs_observers_nothing():
    elections = Election(40), Election(160)
    few, many = (sum(each.clock.turns(lambda each=each: each.campaign(999))) for each in elections)
    assert many < 1.5 * few


def test_a_stop_ends_the_calls_in_steps_and_tells_when_all_have_left():
    election, left = Election(100), []

    def stop():
        election.queues.stop()
        election.queues.when_stopped().addCallback(lambda _: left.append(election.node.state_machine.count(b"e/", b"e0")))
        election.node.change(Delete(b"e/0"))

    assert max(election.clock.turns(stop)) < 0.03
    assert (left, election.won) == ([0], [0])


def test_a_call_that_waits_for_its_stop_gets_no_lock():
    election = Election(20)
    election.queues.endings.slice_seconds = 0.0
    election.queues.stop()
    election.node.change(*(Delete(b"e/%d" % number) for number in range(19)))
    election.clock.turns()
    assert (election.won, election.node.state_machine.count(b"e/", b"e0")) == ([0], 0)
