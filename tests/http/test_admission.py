"""Which clients have priority when a node is busy or at its connection limit."""

import pytest
from h2.errors import ErrorCodes
from twisted.logger import capturedLogs

from hraft.etcd.messages import LeaseRequest, LeaseResponse
from hraft.http.admission import GRPC_GUESTS_COUNT, GUEST_SECONDS, HOLDING, KEPT_SECONDS, SERVED
from hraft.http.http1 import GATHERING_COUNT, HttpConnection
from hraft.http.http2 import PREFACE
from hraft.http.memory import UNCOUNTED_BYTES
from hraft.http.site import connections_count
from hraft.http.turns import GATHER_SECONDS
from hraft.kv.commands import GrantLease
from hraft.server.process.memory_limit import MemoryShares
from tests.support.full_nodes import FullNode
from tests.support.grpc_cases import GrpcTestCase
from tests.support.web_doubles import SiteHarness, get, post

READ = b"GET /key/a?level=stale HTTP/1.1\r\nHost: localhost\r\n\r\n"


def renewal(served):
    served.node.put(GrantLease(60))
    lease = served.node.state_machine.leases_after(0)[-1]
    return b"POST /v1/leases/%d/keepalive HTTP/1.1\r\nHost: localhost\r\nContent-Length: 0\r\n\r\n" % lease


def ask(served, request):
    client = served.connect()
    client.send(request)
    return client, client.received()


def test_a_join_can_be_withdrawn_at_the_connection_limit():
    """Otherwise its key would block the lock until its lease expires."""
    served = SiteHarness(connections_count=1)
    ask(served, READ)
    assert b"too_many_connections" in ask(served, post(b"", path="/v1/sessions"))[1]
    assert b"200 OK" in ask(served, post(b'{"serials":[1]}', path="/v1/sessions/1/withdraw"))[1]


@pytest.mark.parametrize("standing", [SERVED, HOLDING])
def test_a_client_keeps_its_place_for_a_time(standing):
    served = SiteHarness(connections_count=1)
    first, _ = ask(served, renewal(served) if standing is HOLDING else READ)
    served.clock.advance(KEPT_SECONDS[standing] - 1)
    refusal = ask(served, READ)[1]
    assert b"too_many_connections" in refusal
    assert b"Retry-After: 1" in refusal
    assert first.received() == b""
    served.clock.advance(1)
    assert b"200 OK" in ask(served, READ)[1]
    assert b"too_many_connections" in first.received()


def test_a_full_node_serves_one_renewal_or_check_on_a_new_connection():
    served = SiteHarness(connections_count=1)
    ask(served, READ)
    for request in (renewal(served), get("/livez"), get("/metrics")):
        guest, response = ask(served, request + READ)
        assert response.count(b"HTTP/1.1 ") == response.count(b"HTTP/1.1 200 OK") == 1
        assert guest.is_closed


@pytest.mark.parametrize("method", [b"GET", b"HEAD"])
@pytest.mark.parametrize("path", [b"/livez", b"/readyz/quorum", b"/health", b"/v1/status", b"/v1/cluster", b"/v1/discovery"])
def test_a_full_node_gives_the_monitoring_the_same_status_as_one_with_room(path, method):
    request = READ.replace(b"GET /key/a?level=stale", b"%b %b" % (method, path))
    guest, response = ask(FullNode(0, has_logins=False), request + READ)
    assert response.count(b"HTTP/1.1 ") == 1
    assert response.split()[1] == ask(FullNode(1, has_logins=False), request)[1].split()[1] != b"503"
    assert guest.is_closed


@pytest.mark.parametrize("start", [b"", b"GET /livez HTTP/1.1\r\n"])
def test_a_guest_cannot_stay(start):
    served = SiteHarness(connections_count=1)
    ask(served, READ)
    guest = served.connect()
    if start:
        guest.send(start)
    served.clock.advance(GUEST_SECONDS)
    assert b"too_many_connections" in guest.received()


def test_a_newcomer_does_not_look_at_all_connections(monkeypatch):
    served, looks, eviction_rank = SiteHarness(connections_count=200), [], HttpConnection.eviction_rank.fget
    for _ in range(201):
        ask(served, READ)
    monkeypatch.setattr(
        HttpConnection, "eviction_rank", property(lambda connection: looks.append(1) or eviction_rank(connection))
    )
    for _ in range(10):
        ask(served, READ)
    assert len(looks) <= 20


def test_a_renewal_overtakes_waiting_requests():
    served = SiteHarness()
    served.site.scheduler.spend(1)
    assert ask(served, READ)[1] == b""
    assert b"200 OK" in ask(served, renewal(served))[1]


def test_the_end_of_leases_waits_for_the_queue_of_renewals():
    served, seen = SiteHarness(), []
    served.site.after_renewals(lambda: seen.append(client.received()))
    served.site.renewals.spend(1)
    client, response = ask(served, renewal(served))
    served.clock.advance(0)
    assert response == b""
    assert b"200 OK" in seen[0]


def test_only_a_batch_of_renewals_comes_first():
    renewals = SiteHarness().site.admission.renewals
    assert renewals.match(b"POST /v1/batch HTTP/1.1\r\nHost: a\r\nPriority: u=0\r\n")
    assert not renewals.match(b"POST /v1/batch HTTP/1.1\r\nHost: a\r\n")
    assert not renewals.match(b"POST /v1/leases HTTP/1.1\r\n")


def test_the_limit_follows_the_files_and_the_memory():
    assert connections_count(20_000) >= 16_000
    assert [MemoryShares(mib << 20).connections_count for mib in (256, 1024, 2040)] == [2048, 2048, 16_256]


def test_with_many_connections_smaller_requests_count_for_the_memory():
    served = SiteHarness()
    client, memory = served.connect(), served.site.memory
    memory.share_among(16_000)
    client.send(
        b"PUT /v1/kv/a HTTP/1.1\r\nHost: localhost\r\nContent-Length: %d\r\n\r\n" % (UNCOUNTED_BYTES // 2) + b"x" * 20_000
    )
    assert memory.used_bytes >= 20_000


def test_among_many_clients_only_regular_renewals_wait_for_others():
    served = SiteHarness()
    request, client = renewal(served), [ask(served, READ)[0] for _ in range(GATHERING_COUNT)][-1]
    served.clock.advance(5)
    client.send(request)
    served.clock.advance(0)
    assert client.received() == b""
    served.clock.advance(GATHER_SECONDS)
    assert b"200 OK" in client.received()
    client.send(request)
    assert b"200 OK" in client.received()


def test_the_end_of_leases_waits_for_gathered_renewals():
    served, seen = SiteHarness(), []
    request, client = renewal(served), [ask(served, READ)[0] for _ in range(GATHERING_COUNT)][-1]
    served.clock.advance(5)
    client.send(request)
    served.site.after_renewals(lambda: seen.append(client.received()))
    served.clock.advance(0)
    assert b"200 OK" in seen[0]


def test_a_full_node_says_so_once_a_minute():
    served = SiteHarness(connections_count=0)
    with capturedLogs() as events:
        for _ in range(100):
            ask(served, READ)
            served.clock.advance(1)
    assert sum("refusing new clients" in event["log_format"] for event in events) == 2


class GrpcGuestTests(GrpcTestCase):
    def setUp(self):
        super().setUp()
        self.served.site.connections_limit = 0
        self.client = self.served.connect()
        self.node.put(GrantLease(60))
        self.request = LeaseRequest(self.node.state_machine.leases_after(0)[-1])

    def test_a_guest_renews_and_is_sent_away(self):
        self.send(number := self.open("Lease/LeaseKeepAlive"), self.request)
        self.assertEqual([self.request.id], [each.id for each in self.messages(number, LeaseResponse)])
        self.clock.pump([GUEST_SECONDS, 0])
        self.assertTrue(self.client.is_closed)

    def test_other_calls_are_refused_so_that_the_client_repeats_them(self):
        events = []
        self.seen = events.append
        self.send(self.open("Lease/LeaseTimeToLive"), self.request, is_last=True)
        self.assertEqual([ErrorCodes.REFUSED_STREAM], [each.error_code for each in events if hasattr(each, "error_code")])

    def test_an_unfinished_call_does_not_keep_its_place(self):
        self.open("Lease/LeaseRevoke")
        self.talk()
        self.clock.pump([1] * 8)
        self.assertTrue(self.client.is_closed)

    def test_they_leave_places_for_other_guests(self):
        refusals = [b"too_many_connections" in ask(self.served, PREFACE)[1] for _ in range(GRPC_GUESTS_COUNT + 1)]
        self.assertEqual([False] * GRPC_GUESTS_COUNT + [True], refusals)
        self.assertIn(b"200 OK", ask(self.served, renewal(self.served))[1])
