"""No request holds up the reactor for long, however expensive its answer is, and however many arrive at once."""

import json
from pkgutil import resolve_name
from typing import Any
from unittest.mock import patch

import pytest
from twisted.internet.defer import Deferred
from twisted.internet.task import Clock
from twisted.python.failure import Failure

from hraft import limits
from hraft.errors import ProposalDropped
from hraft.execution.watch_hub import WATCH_ROUND_EVENTS_COUNT
from hraft.http.messages import DONE, Request, Response
from hraft.http.turns import (
    BATCH_COUNT,
    BYTES_PER_MICROSECOND,
    KEY_COST_MICROSECONDS,
    LARGE_BODY_BYTES,
    LARGE_REQUESTS_MICROSECONDS,
    LargeRequests,
    Scheduler,
    estimated_microseconds,
)
from hraft.kv.commands import Set, SetMany
from hraft.net.tls_connection import TLS_QUEUE_SECONDS, Secured
from hraft.steps import Steps
from hraft.time_budget import CATCH_UP_TURN_SECONDS, REQUESTS_TURN_SECONDS, SLICE_SECONDS, TLS_TURN_SECONDS, WATCH_TURN_SECONDS
from tests.support import certificates
from tests.support.watch_doubles import SteppingClock
from tests.support.web_doubles import AutoAdvancingClock, Client, SiteHarness, TlsClient, get, post


@pytest.fixture
def served() -> SiteHarness:
    """A node with 1,000 keys, for which time passes while it works."""
    served = SiteHarness(clock=AutoAdvancingClock())
    served.node.is_fresh = True
    served.node.put(SetMany(tuple((b"key-%04d" % number, b"value") for number in range(1000))))
    return served


def statuses(client: Client) -> list[int]:
    return [int(part[:3]) for part in client.transport.value().split(b"HTTP/1.1 ")[1:]]


def turns_until_answered(served: SiteHarness, *clients: Client) -> list[float]:
    """How long each turn takes until all these clients have an answer."""
    turns = []
    while not all(map(statuses, clients)):
        turns.append(served.clock.turn())
        assert len(turns) < 10_000, "no answer"
    return turns


def test_large_pages_are_rendered_in_slices(served: SiteHarness) -> None:
    """Three clients that read pages of 10,000 keys must not depose the leader."""
    clients = [served.connect() for _ in range(3)]
    for client in clients:
        client.send(get("/v1/kv?limit=1000"))
    turns = turns_until_answered(served, *clients)
    assert len(turns) > 3
    assert max(turns) < 2 * SLICE_SECONDS + REQUESTS_TURN_SECONDS


def test_large_answers_to_transactions_are_rendered_in_slices(served: SiteHarness) -> None:
    """They have what was read, or what was deleted."""
    client = served.connect()
    client.send(post(b'{"then":[{"get":{"prefix":"key-"}},{"delete":{"prefix":"key-","prev":true}}]}', path="/v1/txn"))
    turns = turns_until_answered(served, client)
    assert len(turns) > 3
    assert max(turns) < 2 * SLICE_SECONDS + REQUESTS_TURN_SECONDS
    read, deleted = json.loads(client.transport.value().partition(b"\r\n\r\n")[2])["results"]
    assert read["get"]["kvs"] == deleted["delete"]["prevs"]
    assert [record["key"] for record in read["get"]["kvs"]] == [f"key-{number:04d}" for number in range(1000)]


@pytest.mark.parametrize(
    ("path", "encoder"),
    [("/v1/kv/large", "hraft.web.store.kv.record_document"), ("/key/large?level=linearizable", "hraft.web.store.hraftd.go_json")],
)
def test_reads_of_a_large_value_share_turns(served: SiteHarness, path: str, encoder: str) -> None:
    """One heartbeat response can answer many of them. Encoding a value of 1.5 MiB takes some milliseconds."""
    served.node.put(Set(b"large", b"x" * 100_000))
    served.node.is_fresh = False
    clients = [served.connect() for _ in range(64)]
    for client in clients:
        client.send(get(path))
        served.clock.turn()
    with patch(encoder, wraps=resolve_name(encoder)) as encoding:
        for asked in served.node.asked:
            asked.answer.callback(1)
    served.node.put(Set(b"later", b""))
    assert 0 < encoding.call_count < 64
    assert len(turns_until_answered(served, *clients)) > 1
    for client in clients:
        assert statuses(client) == [200]
        # Clients watch the key from this revision on.
        assert path.startswith("/key") or b"X-Hraft-Revision: 2\r\n" in client.transport.value()


def test_small_requests_overtake_large_pages(served: SiteHarness) -> None:
    """They do not wait for what others read."""
    large, small = served.connect(), served.connect()
    large.send(get("/v1/kv?limit=1000"))
    small.send(get("/v1/kv/key-0001"))
    assert ([], [200]) == (statuses(large), statuses(small))


def test_a_page_is_of_one_moment(served: SiteHarness) -> None:
    """Whatever changes while it is rendered: small values, large ones, and keys that come and go."""
    large_value = b"x" * 1_000
    for number in range(0, 1000, 100):
        served.node.put(Set(b"key-%04d" % number, large_value))
    revision = served.node.state_machine.revision
    client = served.connect()
    client.send(get("/v1/kv?limit=1000"))
    served.clock.turn()
    assert statuses(client) == []
    served.node.put_line(1, b'{"op":"txn","then":[{"op":"delete","start":"key-0900","end":""}]}')
    for number in range(0, 1000, 50):
        served.node.put(Set(b"key-%04d" % number, b"changed"))
    turns_until_answered(served, client)
    head, _, body = client.transport.value().partition(b"\r\n\r\n")
    page = json.loads(body)
    # Clients watch the keys from this revision on.
    assert b"X-Hraft-Revision: %d\r\n" % revision in head
    assert (revision, 1000, None) == (page["revision"], page["count"], page["next"])
    expected = [large_value.decode() if number % 100 == 0 else "value" for number in range(1000)]
    assert expected == [record["value"] for record in page["kvs"]]


def test_a_client_that_hangs_up_is_not_rendered_for(served: SiteHarness) -> None:
    """Nor does anything wait behind it."""
    gone, waiting = served.connect(), served.connect()
    gone.send(get("/v1/kv?limit=1000"))
    waiting.send(get("/v1/kv?limit=1000"))
    served.clock.turn()
    gone.hang_up()
    assert served.site.scheduler.long_work.jobs_count == 1
    turns_until_answered(served, waiting)
    assert served.site.scheduler.long_work.jobs_count == 0


def test_many_connections_share_a_turn(served: SiteHarness) -> None:
    """Twisted serves all ready connections in one turn of the reactor, however many there are."""
    clients = [served.connect() for _ in range(300)]
    for client in clients:
        client.send(get("/key/key-0001?level=stale"))
    answered_count = sum(bool(statuses(client)) for client in clients)
    assert 0 < answered_count * served.clock.step_seconds <= REQUESTS_TURN_SECONDS
    turns = turns_until_answered(served, *clients)
    assert max(turns) < 3 * REQUESTS_TURN_SECONDS
    assert all(statuses(client) == [200] for client in clients)


def test_answers_that_become_ready_together_share_turns(served: SiteHarness) -> None:
    """One heartbeat may confirm the reads of all clients."""
    served.node.is_fresh = False
    clients = [served.connect() for _ in range(300)]
    for client in clients:
        client.send(get("/v1/kv/key-0001"))
        served.clock.turn()
    for asked in served.node.asked:
        asked.answer.callback(1)
    assert 0 < sum(bool(statuses(client)) for client in clients) < 100
    assert max(turns_until_answered(served, *clients)) < 3 * REQUESTS_TURN_SECONDS


def test_responses_of_one_turn_are_sent_together() -> None:
    """A client that has disconnected meanwhile does not matter, and a single client does not wait for the end of the turn."""
    served = SiteHarness()
    served.site.scheduler.immediate_count = 0
    clients = [served.connect() for _ in range(3)]

    def answers_of_one_turn() -> tuple[list[list[int]], list[list[int]]]:
        """What the clients have before the end of the turn, and after it."""
        for client in clients:
            client.send(get("/key/a?level=stale"))
        early = [statuses(client) for client in clients]
        if len(clients) == 3:
            clients.pop().hang_up()
        served.clock.advance(0)
        return early, [statuses(client) for client in clients]

    assert answers_of_one_turn() == ([[], [], []], [[200], [200]])
    clients.pop()
    assert answers_of_one_turn() == ([[200]], [[200, 200]])
    assert answers_of_one_turn() == ([[200, 200, 200]], [[200, 200, 200]])


def batching_clients(served: SiteHarness) -> list[Client]:
    """Return clients that were answered in the same turn."""
    served.site.scheduler.immediate_count = 0
    clients = [served.connect() for _ in range(BATCH_COUNT)]
    for client in clients:
        client.send(get("/key/a?level=stale"))
    served.clock.advance(0)
    return clients


def test_requests_of_many_clients_are_answered_after_all_were_received() -> None:
    """When a single client is left, its requests do not wait for the end of the turn."""
    served = SiteHarness()
    clients = batching_clients(served)
    for client in clients:
        client.send(get("/v1/kv/a"))
    clients.pop().hang_up()
    assert served.node.asked == []
    served.clock.advance(0)
    assert len(served.node.asked) == len(clients)
    served.node.asked[0].answer.callback(1)
    served.clock.advance(0)
    clients[0].send(get("/v1/kv/a"))
    assert len(served.node.asked) == len(clients) + 1


def test_a_request_in_a_batch_may_arrive_in_parts_and_times_out() -> None:
    """Waiting for the end of a turn changes neither the order of data nor the timeout."""
    served = SiteHarness()
    complete, incomplete, *_ = batching_clients(served)
    request = get("/key/a?level=stale")
    complete.send(request[:9])
    incomplete.send(request[:9])
    complete.send(request[9:] + request)
    served.clock.advance(0)
    served.clock.advance(limits.REQUEST_TIMEOUT_SECONDS)
    assert (statuses(complete), statuses(incomplete)) == ([200, 200, 200], [200, 408])


def test_a_defect_in_a_batch_closes_only_its_connection() -> None:
    """Otherwise, its client would wait for ever."""
    served = SiteHarness()
    failing, other, *_ = batching_clients(served)
    failing.send(get("/key/a?level=stale"))
    other.send(get("/key/a?level=stale"))
    with patch("hraft.http.http1.encode_response", side_effect=ZeroDivisionError), pytest.raises(ZeroDivisionError):
        served.clock.advance(0)
    served.clock.advance(0)
    assert failing.transport.is_aborted
    assert (statuses(failing), statuses(other)) == ([200], [200, 200])


def test_a_response_that_cannot_be_sent() -> None:
    """The next turn sends the other responses."""
    clock, sent = Clock(), list[int]()
    scheduler = Scheduler(clock)
    scheduler.send(lambda: sent.append(1))
    scheduler.send(lambda: sent.append(1 // 0))
    scheduler.send(lambda: sent.append(3))
    with pytest.raises(ZeroDivisionError):
        clock.advance(0)
    clock.advance(0)
    assert sent == [1, 3]


def test_an_error_in_a_rendering() -> None:
    """The caller gets it, and the next one is rendered."""
    clock = Clock()
    scheduler = Scheduler(clock)
    outcomes: list[Any] = []

    def steps(result: Any) -> Steps[Any]:
        yield
        if isinstance(result, Exception):
            raise result
        return result

    results: list[Deferred[Any]] = [scheduler.long_work.start(steps(each)) for each in (ValueError("broken"), 2)]
    for result in results:
        result.addErrback(lambda failure: str(failure.value)).addCallback(outcomes.append)
    clock.advance(0)
    assert outcomes == ["broken", 2]
    assert clock.getDelayedCalls() == []


def test_many_tls_handshakes_share_turns() -> None:
    """All clients may connect at once, for instance when a node has come back."""
    served = SiteHarness(clock=AutoAdvancingClock())
    secured = Secured(served.site, certificates.server(certificates.node("localhost")), served.clock)
    clients = [TlsClient(served.site, secured) for _ in range(60)]
    assert 0 < sum(client.is_shaken for client in clients) < 40
    turns = []
    while not all(client.is_shaken for client in clients):
        turns.append(served.clock.turn())
        for client in clients:
            if not client.is_shaken:
                client.continue_handshake()
        assert len(turns) < 1000, "no end"
    for client in clients:
        client.send(get("/status"))
    assert max(turns) < 3 * TLS_TURN_SECONDS
    for _ in range(100):
        served.clock.turn()
    assert all(b"200 OK" in client.received() for client in clients)


def test_a_handshake_that_has_waited_too_long_is_dropped() -> None:
    served = SiteHarness()
    secured = Secured(served.site, certificates.server(certificates.node("localhost")), served.clock)
    secured._new.spend(1)
    client = TlsClient(served.site, secured)
    served.clock.advance(TLS_QUEUE_SECONDS + 0.1)
    assert client.is_closed


# --- watches --------------------------------------------------------------------------------------


def events_of(client: Client) -> list[tuple[int, list[str]]]:
    """The revisions that a watcher was told of, and the keys that changed."""
    lines = [json.loads(line) for line in client.transport.value().partition(b"\r\n\r\n")[2].splitlines()]
    return [(line["revision"], [event["key"] for event in line["events"]]) for line in lines if line["type"] == "change"]


def test_watchers_receive_large_changes_in_slices(served: SiteHarness) -> None:
    """Each watcher gets every change once and in order, whether it is up to date, starts meanwhile, or starts in the past."""

    def watch(query: str) -> Client:
        client = served.connect()
        # Without chunks.
        client.send(get(f"/v1/watch?prefix={query}", "Accept: application/x-ndjson").replace(b"HTTP/1.1", b"HTTP/1.0"))
        return client

    keys = [f"large-{number:04d}" for number in range(2 * WATCH_ROUND_EVENTS_COUNT)]
    large, small = SetMany(tuple((key.encode(), b"v") for key in keys)), Set(b"small", b"v")
    in_step, of_one_key, behind = watch(""), watch("large-0007"), watch("&since=1")
    turns = [served.clock.turn() for _ in range(10)]
    served.node.change(small)
    served.node.change(large)  # The third revision.
    turns += [served.clock.turn() for _ in range(5)]
    assert len(events_of(in_step)) < 2
    during, since_before = watch(""), watch("&since=1")
    served.node.change(small)
    after = watch("")
    served.node.change(large)
    turns += [served.clock.turn() for _ in range(3000)]
    assert max(turns) < 2 * (WATCH_TURN_SECONDS + CATCH_UP_TURN_SECONDS)
    expected = [(2, ["small"]), (3, keys), (4, ["small"]), (5, keys)]
    assert [events_of(client) for client in (in_step, behind, since_before)] == [expected] * 3
    assert events_of(of_one_key) == [(3, ["large-0007"]), (5, ["large-0007"])]
    assert (events_of(during), events_of(after)) == (expected[2:], expected[3:])


# --- large requests -------------------------------------------------------------------------------

#: As much as may be in progress at a time.
LARGE = Request(b"PUT", b"/v1/kv/a", b"", bytes(BYTES_PER_MICROSECOND * LARGE_REQUESTS_MICROSECONDS))


class Started:
    """Collects what has started, and answers when told."""

    def __init__(self) -> None:
        self.clock = SteppingClock()
        self.queue = LargeRequests(Scheduler(self.clock))
        self.answers: list[Deferred[Response]] = []
        self.outcomes: list[Any] = []

    def function(self, _: Request) -> Deferred[Response]:
        self.answers.append(Deferred())
        return self.answers[-1]

    def ask(self, asked: Request = LARGE) -> Deferred[Response]:
        return self.queue.answer(self.function, asked).addBoth(self.outcomes.append)


def test_one_large_request_at_a_time() -> None:
    """Otherwise 64 concurrent writes of 1,000 keys each would block all other clients until 64,000 keys are applied."""
    started = Started()
    for _ in range(3):
        started.ask()
    for count in (1, 2, 3):
        assert len(started.answers) == count
        started.answers[-1].callback(DONE)
        assert len(started.answers) == count
        started.clock.advance(0)
    assert started.outcomes == [DONE] * 3


def test_moderate_requests_share_a_turn() -> None:
    """Values of some kilobytes are cheap, and would be slow one at a time."""
    started = Started()
    for _ in range(20):
        started.ask(Request(b"PUT", b"/v1/kv/a", b"", bytes(10_000)))
    started.clock.advance(0)
    assert len(started.answers) == 20


def test_rejected_requests_share_a_turn_only_within_the_limit() -> None:
    """A body with too many keys is answered at once, but it had to be read."""
    started, answered = Started(), []

    def reject(asked: Request) -> Response:
        answered.append(asked)
        return DONE

    started.ask()
    for _ in range(3):
        started.queue.answer(reject, LARGE)
    started.answers[0].callback(DONE)
    for count in (1, 2, 3):
        started.clock.turn()
        assert len(answered) == count


def test_keys_cost_more_than_bytes() -> None:
    """1,000 keys in 20 kB take as long as a value of more than 1 MB."""
    keys = Request(b"POST", b"/key", b"", json.dumps({f"key-{number}": "v" for number in range(1000)}).encode())
    value = Request(b"PUT", b"/v1/kv/a", b"", b'"' * 1024 * 1024)
    assert estimated_microseconds(value) < estimated_microseconds(keys) < 1.1 * 1000 * KEY_COST_MICROSECONDS
    assert len(keys.body) >= LARGE_BODY_BYTES


def test_a_client_that_hangs_up_leaves_the_queue() -> None:
    """It must not keep its body in memory, nor the others waiting."""
    started = Started()
    first, second, _ = started.ask(), started.ask(), started.ask()
    second.cancel()
    first.cancel()
    assert started.answers[0].called
    started.clock.advance(0)
    assert len(started.answers) == 2
    started.answers[1].callback(DONE)
    assert [type(outcome) for outcome in started.outcomes] == [Failure, Failure, Response]


def test_after_a_long_wait_nothing_is_done() -> None:
    """Without a quorum each request takes until its timeout; the last of many clients would wait for minutes."""
    started = Started()
    started.ask()
    started.ask()
    started.clock.advance(0)
    started.clock.advance(limits.PROPOSE_TIMEOUT_SECONDS + 1)
    started.answers[0].callback(DONE)
    started.clock.advance(0)
    assert len(started.answers) == 1
    assert started.outcomes[1].check(ProposalDropped)


@pytest.mark.scenario("X2")
def test_small_writes_do_not_wait_for_large_ones() -> None:
    """The whole way over HTTP, with a node that does not answer yet."""
    served = SiteHarness()
    served.node.at_once = False
    body = json.dumps({f"key-{number}": "v" for number in range(limits.SET_KEYS_COUNT)}).encode()
    for _ in range(3):
        served.connect().send(post(body))
    served.connect().send(post(b'{"small":"write"}'))
    sizes = [len(getattr(asked.command, "pairs", "1")) for asked in served.node.asked]
    assert sizes == [limits.SET_KEYS_COUNT, 1]
