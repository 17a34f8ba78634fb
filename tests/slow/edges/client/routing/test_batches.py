"""The slow tests that belong to tests/client/routing/test_batches.py."""

import pytest
from twisted.internet.defer import Deferred, succeed
from twisted.internet.task import deferLater

from hraft import limits
from hraft.client.errors import OutcomeUnknown
from tests.client.routing.batches_cases import Program
from tests.support.fake_cluster import Response


def test_many_calls_need_few_requests_and_one_entry_each():
    program = Program()
    index = program.cluster.index
    assert list(range(1, 201)) == program.count(200)
    assert 200 == program.cluster.index - index
    assert len(program.cluster.received) <= 10


@pytest.mark.parametrize("then", ["nothing", "expiry", "outage"])
def test_a_write_whose_response_did_not_fit_is_done_once_and_never_called_undone(then, monkeypatch):
    program = Program()
    cluster = program.cluster
    monkeypatch.setattr(limits, "BATCH_RESPONSE_BYTES", 0)

    def answer(received):
        response = cluster.answer(received)
        if then == "outage":
            cluster.down.update(cluster.nodes)
        return succeed(response)

    cluster.faults.extend([answer, *[cluster.say(409, "serial_expired")] * 3 * (then == "expiry")])
    results = program.run([program.client.increment("n") for _ in range(3)], 31)
    if then == "nothing":
        assert [1, 2, 3] == results
    else:
        assert [OutcomeUnknown] * 3 == list(map(type, results))
    cluster.down.clear()
    assert b"3" == program.run([program.client.get("n")], 1)[0].value


def page(status):
    return lambda cluster: lambda received: succeed(Response(status, b"<p>", {"Content-Type": "text/html"}))


NO_BATCHES = {
    "an earlier release": lambda cluster: cluster.say(404, "not_found"),
    **{f"a proxy with {status}": page(status) for status in (200, 302, 401, 403, 405, 413, 500, 502)},
    "a proxy that closes the connection": lambda cluster: cluster.lose_request,
    "a proxy that never responds": lambda cluster: lambda received: Deferred(),
}


@pytest.mark.parametrize("name", NO_BATCHES)
def test_no_call_fails_where_batches_do_not_pass(name):
    program = Program(deadline_seconds=5)
    program.for_batches(NO_BATCHES[name](program.cluster))
    assert [1, 2, 3] == program.count(3, 1)
    assert [4, 5, 6] == program.count(3, 1)
    assert len(program.batches()) <= 2
    program.cluster.faults.clear()
    program.cluster.received.clear()
    program.cluster.advance(61, 61)
    assert [7, 8, 9] == program.count(3, 1)
    assert program.batches()


def slow_down(cluster, seconds):
    request = cluster.request

    def delayed(*arguments):
        return request(*arguments).addCallback(lambda response: deferLater(cluster.clock, seconds, lambda: response))

    cluster.request = delayed


@pytest.mark.parametrize(("seconds", "is_silent"), [(3.1, False), (1.5, True)])
def test_locks_that_are_renewed_together_outlast_slow_and_silent_nodes(seconds, is_silent):
    program = Program()
    locks = [program.client.lock(f"lock{number}", ttl_seconds=10) for number in range(8)]
    program.run([lock.acquire() for lock in locks], 1)
    slow_down(program.cluster, seconds)
    program.cluster.advance(20, 0.05)
    if is_silent:
        nodes, used = program.cluster.nodes, program.cluster.received[-1].node
        program.cluster.stopped.add(used)
        program.cluster.leader = (nodes.index(used) + 1) % len(nodes)
    program.cluster.advance(30, 0.05)
    assert any("keepalive" in parts[0][1] for parts in program.batches())
    assert [True] * 8 == [lock.is_held for lock in locks]
