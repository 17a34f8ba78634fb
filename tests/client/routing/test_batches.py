"""Calls that begin together share a request, and keep their own outcome."""

import pytest
from twisted.internet.defer import CancelledError, Deferred, succeed

from hraft import Closed, ConditionFailed, LoginNeeded, Unavailable, limits
from hraft.client.credentials import Credentials, read_credentials
from hraft.client.drivers.interface import NotSent
from hraft.client.routing.scope import CLOSED
from hraft.client.transactions import Get
from hraft.kv.commands import Set
from tests.client.client_cases import client_on
from tests.client.routing.batches_cases import Program
from tests.support.fake_cluster import FakeCluster, Response


def test_each_call_gets_its_own_result_or_error():
    program = Program()
    put = program.client.put
    done, refused = program.run([put(b"a/\xff ?", b"\x00\xff"), put("first", "2", if_absent=True)])
    assert 1 == done.version
    assert isinstance(refused, ConditionFailed)
    found, missing = program.run([program.client.get(b"a/\xff ?"), program.client.get("b")])
    assert (b"\x00\xff", None) == (found.value, missing)
    assert 2 == len(program.batches())


def test_reads_and_renewals_never_wait_behind_other_calls():
    program = Program()
    client = program.client
    [lease] = program.run([client.lease()])
    kinds = (
        lambda: client.get("a"),
        lambda: client.get("a", level="stale"),
        lambda: client.put("a", ""),
        lambda: client.renew(lease.id),
    )
    program.run([call() for call in kinds * 3])
    assert [(3, 1)] * 4 == [(len(parts), len(set(parts))) for parts in program.batches()]


def test_one_call_and_large_values_travel_alone():
    program = Program()
    program.run([program.client.put("a", "1")])
    program.run([program.client.put("a", "x" * 2000) for _ in range(3)])
    assert [] == program.batches()


def test_writes_that_cannot_be_repeated_travel_alone():
    program = Program(idempotent=False)
    assert [1, 2, 3] == program.count(3)
    assert [] == program.batches()


def test_a_response_that_is_too_large_is_fetched_alone_and_only_once_twice():
    program = Program()
    program.cluster.apply(Set(b"a", b"x" * limits.BATCH_RESPONSE_BYTES))
    for _ in range(2):
        found = program.run([program.client.get("a") for _ in range(3)])
        assert [limits.BATCH_RESPONSE_BYTES] * 3 == [len(each.value) for each in found]
    assert 1 == len(program.batches())
    program.run([program.client.get("first") for _ in range(3)])
    assert 2 == len(program.batches())


def test_a_first_write_that_is_closed_while_its_session_opens_says_so():
    cluster = FakeCluster()
    client, lost = client_on(cluster, cluster.endpoints.split(",")[0]), Deferred()
    cluster.faults.append(lambda received: lost.addCallback(lambda _: cluster.lose_request(received)))
    writing = Deferred.fromCoroutine(client.put("a", "1")).addErrback(lambda failure: failure.type)
    client._scope.end(CLOSED)
    lost.callback(None)
    cluster.advance(1)
    assert Closed is writing.result


def test_long_keys_and_writes_that_return_values_travel_alone():
    program = Program()
    program.run([program.client.get("k" * 600) for _ in range(3)])
    program.run([program.client.put("a", "", want_previous=True) for _ in range(3)])
    program.run([program.client.txn([], [Get("a")]) for _ in range(3)])
    assert [] == program.batches()


def test_writes_whose_connection_never_opens_are_not_done():
    program = Program(deadline_seconds=5)

    async def time_out(url, request, silence_seconds, timeout_seconds, scope):
        await program.client._caller.driver.latch().wait(silence_seconds + 0.06)
        raise NotSent("no connection in time", has_timed_out=True)

    program.client._caller.batches._exchange = time_out
    assert [Unavailable] * 3 == list(map(type, program.run([program.client.increment("n") for _ in range(3)], 6)))


def test_nothing_is_sent_after_close():
    program = Program()
    running = [Deferred.fromCoroutine(program.client.get("a")).addErrback(lambda failure: failure.type) for _ in range(3)]
    program.client._scope.end(CLOSED)
    program.cluster.clock.advance(0)
    assert ([Closed] * 3, []) == ([each.result for each in running], program.cluster.received)


def test_a_node_that_refuses_a_connection_does_not_end_batches():
    program = Program()
    program.cluster.faults.append(lambda received: succeed(Response(503, {"code": "too_many_connections"})))
    assert [1, 2, 3] == program.count(3, 1)
    assert 2 == len(program.batches())


def test_a_lost_response_does_no_write_twice():
    program = Program()
    program.count(3)
    program.cluster.faults.append(program.cluster.lose_answer)
    assert [4, 5, 6] == program.count(3, 1)
    assert 3 == len(program.batches())


@pytest.mark.parametrize("cancelled", [0, 1])
def test_a_call_that_is_cancelled_in_time_is_not_sent(cancelled):
    program = Program()
    running = [Deferred.fromCoroutine(program.client.increment("n", by=by)) for by in (1, 10, 100)]
    running.pop(cancelled).addErrback(lambda failure: failure.trap(CancelledError)).cancel()
    program.cluster.clock.advance(0)
    assert 111 - (1, 10)[cancelled] == max(each.result for each in running)


def test_the_cancellation_and_the_deadline_of_one_call_do_not_end_the_batch():
    program = Program()
    [lease] = program.run([program.client.lease()])
    late = Deferred()
    program.cluster.faults.append(lambda received: late.addCallback(lambda _: program.cluster.answer(received)))
    cancelled, hurried, patient = (Deferred.fromCoroutine(program.client.renew(lease.id, seconds)) for seconds in (30, 0.2, 30))
    program.cluster.advance(0.1, 0.05)
    cancelled.addErrback(lambda failure: failure.trap(CancelledError)).cancel()
    hurried.addErrback(lambda failure: failure.value)
    program.cluster.advance(0.2, 0.05)
    assert "in time" in str(hurried.result)
    late.callback(None)
    assert lease.id == patient.result.lease


def test_a_proxy_that_limits_requests_does_not_get_each_call_alone():
    program = Program()
    program.cluster.faults.append(lambda _: succeed(Response(429, b"later", {"Retry-After": "1"})))
    assert list(range(1, 9)) == program.count(8, 2)
    assert {"/v1/batch"} == {each.path for each in program.cluster.received}


def test_a_short_deadline_is_not_spent_on_a_batch():
    program = Program(deadline_seconds=0.4)
    program.for_batches(lambda received: Deferred())
    assert [1, 2, 3] == program.count(3, 1)


def test_batches_end_when_a_proxy_begins_to_drop_them():
    program = Program()
    program.count(3)
    program.for_batches(program.cluster.lose_request)
    for _ in range(4):
        program.count(3, 1)
    assert len(program.batches()) <= 3


def test_a_proxy_may_add_the_login_to_the_paths_that_it_knows():
    program = Program()
    program.for_batches(lambda received: succeed(Response(401, {"code": "unauthorized"}, {"X-Hraft-Cluster": "a" * 32})))
    assert [1, 2, 3] == program.count(3)


def test_a_wrong_login_is_not_repeated_for_each_call():
    program = Program(credentials=Credentials.of_password("app", "wrong"))
    program.for_batches(lambda received: succeed(Response(401, {"code": "unauthorized"}, {"X-Hraft-Cluster": "a" * 32})))
    assert [LoginNeeded] * 3 == list(map(type, program.run([program.client.get("a") for _ in range(3)])))
    assert 1 == len(program.cluster.received)


@pytest.mark.parametrize("is_whole", [True, False])
def test_a_batch_whose_token_was_replaced_is_done_once_with_the_new_one(tmp_path, is_whole):
    path = tmp_path / "token"
    path.touch(0o600)
    path.write_text("old")
    program = Program(credentials=read_credentials(str(path)))
    path.write_text("new")
    problem = {"code": "unauthorized"}

    def refuse_old(received):
        if received.headers["authorization"] == "Bearer new":
            return None
        if is_whole or received.path != "/v1/batch":
            return succeed(Response(401, problem, {"X-Hraft-Cluster": "a" * 32}))
        return succeed(Response(200, {"responses": [{"status": 401, "headers": {}, "body": problem}] * 3}))

    program.cluster.faults.extend([refuse_old] * 100)
    assert [1, 2, 3] == program.count(3)
