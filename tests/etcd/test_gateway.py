"""The etcd API: responses are compared with those that etcd 3.5.1 gave to the same requests (responses.json)."""

import json
from base64 import b64encode
from itertools import product
from operator import eq, gt, lt, ne
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest
from twisted.internet.defer import Deferred, maybeDeferred
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from hraft import limits
from hraft.errors import NotLeader, OutcomeUnknown, ProposalDropped, ReadFailed
from hraft.etcd.gateway import EtcdApi
from hraft.etcd.messages import RangeRequest, RangeResponse, SortOrder, SortTarget, to_json
from hraft.etcd.service import EtcdService
from hraft.execution.plans import Executor
from hraft.http.messages import Request
from hraft.http.turns import Scheduler
from hraft.kv.commands import Put, Set, Transaction
from hraft.kv.store import KeyValueStore
from hraft.node.health import DISK_FULL, STATE_DIFFERS, Alarm
from hraft.steps import run_to_completion
from tests.support.web_doubles import (
    AutoAdvancingClock,
    FakeApplied,
    FakeLeaderHint,
    FakeLeaseClock,
    FakeNode,
    Reply,
    SiteHarness,
    WireTestCase,
)

RECORDED = json.loads(Path(__file__).with_name("responses.json").read_text("utf-8"))


def without_ids(value: Any) -> Any:
    """Remove what differs between clusters, and the words of errors that clients do not read."""
    if isinstance(value, list):
        return [without_ids(each) for each in value]
    if not isinstance(value, dict):
        return value
    kept = {name: without_ids(found) for name, found in value.items() if name not in ("cluster_id", "member_id", "raft_term")}
    for name in ("error", "message"):
        if isinstance(kept.get(name), str) and not kept[name].startswith("etcdserver"):
            kept[name] = "..."
    return kept


class EtcdTestCase(WireTestCase):
    """A node whose store is empty, and a client of its etcd API."""

    def setUp(self) -> None:
        node, clock = FakeNode(is_fresh=True), Clock()
        self.served = SiteHarness(
            node=node,
            clock=clock,
            extensions=lambda hub: [EtcdApi(EtcdService(node, FakeLeaseClock(node)), hub)],  # type: ignore[arg-type]
        )
        self.node = node
        self.client = self.served.connect()

    def reply(self) -> Reply:
        """Return the response, after the turns of the reactor that a long one needs."""
        self.served.clock.advance(0)
        return super().reply()

    def call(self, path: str, **members: Any) -> Any:
        """Send a request, and return its successful response without the header."""
        reply = self.ask("POST", f"/v3/{path}", json.dumps(members).encode())
        self.assertEqual(200, reply.status, reply.body)
        response = reply.json()
        (response.get("result") or response).pop("header", None)
        return response


def b64(text: str) -> str:
    return b64encode(text.encode()).decode()


class ResponseTests(EtcdTestCase):
    """Ranges, puts, deletes and transactions."""

    def test_the_hash_has_the_paths_of_early_and_late_releases_of_etcd(self) -> None:
        self.assertEqual(self.call("maintenance/hash", revision=1), self.call("maintenance/hashkv", revision=1))

    @pytest.mark.scenario("C16")
    def test_recorded_responses(self) -> None:
        """Clients check whether members exist, so the responses must be equal, member by member."""
        for about, method, path, body, status, expected in RECORDED:
            with self.subTest(about):
                reply = self.ask(method, path, None if body is None else body.encode())
                response = without_ids(json.loads(reply.body)) if isinstance(expected, dict) else reply.body.decode().strip()
                self.assertEqual((status, expected), (reply.status, response))

    def test_the_header_of_a_write(self) -> None:
        """It has the revision of that write, even if others followed. Patroni ignores all changes up to it."""
        self.node.put(Set(b"a", b""))
        self.node.at_once = False
        for path, body in (
            ("kv/put", b'{"key":"YQ=="}'),
            ("kv/txn", b'{"success":[{"request_put":{"key":"YQ=="}}]}'),
            ("kv/deleterange", b'{"key":"YQ=="}'),
        ):
            self.send("POST", f"/v3/{path}", body)
            asked = self.node.asked[-1]
            result = self.node.state_machine.apply(1, asked.arguments[0])
            revision = self.node.state_machine.revision
            self.node.put(Set(b"b", b""))
            asked.answer.callback(FakeApplied(1, result))
            self.assertEqual(str(revision + 1), self.reply().json()["header"]["revision"])

    def test_errors_in_a_branch_that_is_not_taken(self) -> None:
        """Only the operations that would be executed can fail. If one fails, nothing is done."""
        for _ in range(3):
            self.call("kv/put", key=b64("a"))
        self.call("kv/compaction", revision=3)
        put, no = {"request_put": {"key": b64("b")}}, [{"key": b64("a"), "version": 99}]
        future, compacted = ({"request_range": {"key": b64("a"), "revision": revision}} for revision in (900_000, 2))
        lost = {"request_put": {"key": b64("a"), "lease": -1}}
        for bad, code, text in ((future, 11, "future revision"), (compacted, 11, "compacted"), (lost, 5, "lease not found")):
            nested = {"request_txn": {"compare": no, "success": [bad]}}
            for body in (
                {"success": [put], "failure": [put, bad]},
                {"success": [put, nested]},
                {"compare": no, "success": [bad]},
            ):
                self.call("kv/txn", **body)
            revision = self.node.state_machine.revision
            nested = {"request_txn": {"compare": no, "failure": [bad]}}
            for body in ({"success": [put, bad]}, {"success": [put, nested]}, {"success": [put, bad], "failure": [lost, future]}):
                reply = self.ask("POST", "/v3/kv/txn", json.dumps(body).encode())
                self.assertEqual((code, True), (reply.json()["code"], text in reply.json()["error"]), body)
            self.assertEqual(revision, self.node.state_machine.revision)
        several = {"success": [{"request_txn": {"compare": no, "success": [bad]}} for bad in (future, compacted)]}
        self.call("kv/txn", **several)
        several["success"].append(put)
        self.assertEqual(11, self.ask("POST", "/v3/kv/txn", json.dumps(several).encode()).json()["code"])

    def test_comparisons_of_revisions(self) -> None:
        """Those of a missing key are 0. No key has revision 1, although the store's first revision has this number."""
        self.call("kv/put", key=b64("a"))
        relations = {"EQUAL": eq, "NOT_EQUAL": ne, "GREATER": gt, "LESS": lt}
        for key, revision in (("a", 2), ("missing", 0)):
            for target, relation, operand in product(("create_revision", "mod_revision"), relations, range(4)):
                compare = {"key": b64(key), "target": target[:-9].upper(), "result": relation, target: operand}
                expected = relations[relation](revision, operand)
                self.assertEqual(expected, self.call("kv/txn", compare=[compare]).get("succeeded", False), compare)


class LargeRangeTests(SynchronousTestCase):
    """Large ranges are read in many turns of the reactor."""

    def setUp(self) -> None:
        self.node, self.clock = FakeNode(is_fresh=True), AutoAdvancingClock()
        for number in range(3000):
            self.node.put(Set(b"%04d" % number, b"%d" % (number % 10)))
        self.service = EtcdService(self.node, FakeLeaseClock(self.node))  # type: ignore[arg-type]
        self.executor = Executor(self.node, Scheduler(self.clock), self.clock.seconds)  # type: ignore[arg-type]

    def range(self, **members: Any) -> Deferred[RangeResponse]:
        plan = self.service.range(RangeRequest(b"\0", b"\0", **members), Request(b"POST", b"/v3/kv/range", b"", b""))
        return maybeDeferred(self.executor.execute, plan)

    def test_the_store_is_replaced_meanwhile(self) -> None:
        """The keys and the header are of one moment, although a snapshot from the leader has arrived."""
        reading = self.range()

        def replace() -> None:
            self.assertNoResult(reading)
            self.node.state_machine = KeyValueStore()

        self.clock.callLater(0, replace)
        self.clock.advance(0)
        response = self.successResultOf(reading)
        self.assertEqual((0, 3001), (self.node.state_machine.revision, response.header.revision))
        self.assertEqual([b"%04d" % number for number in range(3000)], [kv.key for kv in response.kvs])

    def test_the_response(self) -> None:
        """Its long list is encoded and freed in steps, and the result is one JSON object."""
        reading = self.range()
        self.clock.advance(0)
        found = self.successResultOf(reading)
        encoding = to_json(found)
        next(encoding)
        self.assertEqual([None, b"2999"], [found.kvs[0], found.kvs[-1].key])
        response = json.loads(run_to_completion(encoding))
        self.assertEqual({"header", "kvs", "count"}, set(response))
        self.assertEqual([b64(f"{number:04}") for number in range(3000)], [kv["key"] for kv in response["kvs"]])

    def test_order(self) -> None:
        """Sorted by value, and by key where the values are equal."""
        reading = self.range(sort_target=SortTarget.VALUE, sort_order=SortOrder.ASCEND, limit=450)
        self.clock.advance(0)
        expected = [b"%04d" % number for number in (*range(0, 3000, 10), *range(1, 1500, 10))]
        self.assertEqual(expected, [kv.key for kv in self.successResultOf(reading).kvs])

    def test_no_order(self) -> None:
        """Then etcd takes the first keys and one more, and sorts only these."""
        reading = self.range(sort_target=SortTarget.VALUE, limit=12)
        self.clock.advance(0)
        expected = [b"%04d" % number for number in (0, 10, 1, 11, 2, 12, *range(3, 9))]
        self.assertEqual(expected, [kv.key for kv in self.successResultOf(reading).kvs])


class LargeResponseTests(WireTestCase):
    """Responses with many bytes are sent in many turns of the reactor, also if they have few records."""

    def setUp(self) -> None:
        node, clock = FakeNode(is_fresh=True), Clock()
        self.service = EtcdService(node, FakeLeaseClock(node))  # type: ignore[arg-type]
        self.served = SiteHarness(node=node, clock=clock, extensions=lambda hub: [EtcdApi(self.service, hub)])
        self.node = node
        self.client = self.served.connect()
        for number in range(40):
            node.put(Set(b"a%d" % number, b"v" * 100_000))

    def assert_waits(self, method: str, path: str, body: bytes | None = None) -> Any:
        """Send a request whose response needs more than the present turn, and return it."""
        self.send(method, path, body)
        self.assertEqual(b"", self.client.received(), path)
        self.served.clock.advance(0)
        reply = self.reply()
        self.assertEqual(200, reply.status, reply.body[:200])
        return reply.json()

    def test_few_large_values(self) -> None:
        """Encoding 100 values of 1.5 MiB takes longer than an election timeout."""
        every, read = {"key": b64("a"), "range_end": b64("b")}, {"get": {"prefix": "a"}}
        found = self.assert_waits("POST", "/v3/kv/range", json.dumps(every).encode())
        self.assertEqual((40, "40"), (len(found["kvs"]), found["count"]))
        past = {"success": [{"request_range": {**every, "revision": 41}}, {"request_range": {"key": b64("a1")}}]}
        responses = self.assert_waits("POST", "/v3/kv/txn", json.dumps(past).encode())["responses"]
        self.assertEqual([found["kvs"], "1"], [responses[0]["response_range"]["kvs"], responses[1]["response_range"]["count"]])
        self.assertEqual(40, len(self.assert_waits("GET", "/v1/kv?prefix=a")["kvs"]))
        self.assertEqual(
            40, len(self.assert_waits("POST", "/v1/txn", json.dumps({"then": [read]}).encode())["results"][0]["get"]["kvs"])
        )
        deletion = json.dumps({**every, "prev_kv": True}).encode()
        self.assertEqual(found["kvs"], self.assert_waits("POST", "/v3/kv/deleterange", deletion)["prev_kvs"])

    def test_many_leases_and_keys(self) -> None:
        """A lease can have 20,000 keys, and there can be 100,000 leases."""
        for number in range(200):
            self.node.put_line(1000 + number, b'{"op":"lease_grant","ttl_seconds":60}')
        puts = tuple(Put(b"%03d" % number, b"", 1000) for number in range(128))
        for first in (0, 1):
            self.node.put(Transaction((), tuple(Put(b"%d/%b" % (first, put.key), b"", 1000) for put in puts)))
        self.assertEqual(200, len(self.assert_waits("POST", "/v3/lease/leases", b"{}")["leases"]))
        self.assertEqual(256, len(self.assert_waits("POST", "/v3/lease/timetolive", b'{"ID":1000,"keys":true}')["keys"]))
        self.assertEqual(200, len(self.assert_waits("GET", "/v1/leases")["leases"]))
        self.assertEqual(256, len(self.assert_waits("GET", "/v1/leases/1000")["keys"]))

    def test_a_response_that_could_never_be_sent(self) -> None:
        """The error names the way out, and its code is not that of a lost write."""
        with patch.object(self.service, "response_limit_bytes", 2 * 1024 * 1024):
            self.send("POST", "/v3/kv/range", json.dumps({"key": b64("a"), "range_end": b64("b")}).encode())
            self.served.clock.advance(0)
        reply = self.reply()
        text = "etcdserver: the response is larger than this node's limit of 2 MiB; read fewer keys at once, with limit"
        self.assertEqual((429, {"error": text, "code": 8, "message": text}), (reply.status, reply.json()))

    def test_a_response_whose_last_byte_exceeds_the_limit_is_refused_for_good(self) -> None:
        body = json.dumps({"key": b64("a"), "range_end": b64("b")}).encode()
        self.send("POST", "/v3/kv/range", body)
        self.served.clock.advance(0)
        self.service.response_limit_bytes = len(self.reply().body) - 1
        self.send("POST", "/v3/kv/range", body)
        self.served.clock.advance(0)
        self.assertEqual(429, self.reply().status)


class LeaseTests(EtcdTestCase):
    """Leases: clients tell one that has ended from a broken store by a successful response."""

    def test_a_lease(self) -> None:
        """Its id is a string everywhere, and its keys end with it."""
        lease = self.call("lease/grant", TTL=60)["ID"]
        self.assertIsInstance(lease, str)
        self.call("kv/put", key=b64("a"), lease=lease)
        self.assertEqual(lease, self.call("kv/range", key=b64("a"))["kvs"][0]["lease"])
        self.assertEqual({"result": {"ID": lease, "TTL": "60"}}, self.call("lease/keepalive", ID=lease))
        shown = self.call("lease/timetolive", ID=lease, keys=True)
        self.assertEqual({"ID": lease, "TTL": "30", "grantedTTL": "60", "keys": [b64("a")]}, shown)
        self.assertEqual({"leases": [{"ID": lease}]}, self.call("lease/leases"))
        self.call("lease/revoke", ID=lease)
        self.assertEqual({}, self.call("kv/range", key=b64("a")))

    def test_new_keys_of_a_lease(self) -> None:
        """A follower may not have applied them yet, so it asks the leader first."""
        lease = self.call("lease/grant", TTL=60)["ID"]
        self.node.is_fresh = False
        self.send("POST", "/v3/lease/timetolive", json.dumps({"ID": lease, "keys": True}).encode())
        self.assertEqual(b"", self.client.received())
        self.node.put(Transaction((), (Put(b"a", b"", int(lease)),)))
        self.node.asked[-1].answer.callback(1)
        self.assertEqual([b64("a")], self.reply().json()["keys"])

    def test_a_lease_that_has_ended(self) -> None:
        """A keep-alive succeeds without a TTL, so that clients grant another lease. Writes and revocations fail with 404."""
        self.assertEqual({"result": {"ID": "77"}}, self.call("lease/keepalive", ID="77"))
        self.assertEqual({"ID": "77", "TTL": "-1"}, self.call("lease/timetolive", ID="77"))
        for path, body in (("kv/put", {"key": b64("a"), "lease": 77}), ("lease/revoke", {"ID": 77})):
            reply = self.ask("POST", f"/v3/{path}", json.dumps(body).encode())
            self.assertEqual((404, 5), (reply.status, reply.json()["code"]))

    def test_a_lease_with_many_keys(self) -> None:
        """One entry of the log removes 1,000 keys at most. The response is sent when all of them are deleted."""
        lease = self.call("lease/grant", TTL=60)["ID"]
        keys_count = limits.LEASE_SLICE_KEYS_COUNT + 100
        for first in range(0, keys_count, 100):
            puts = [{"request_put": {"key": b64(str(first + number)), "lease": lease}} for number in range(100)]
            self.call("kv/txn", success=puts)
        self.call("lease/revoke", ID=lease)
        self.assertEqual(0, self.node.state_machine.count())

    def test_the_shortest_lease(self) -> None:
        """A lease lives two seconds at least."""
        self.assertEqual("2", self.call("lease/grant")["TTL"])


class WatchTests(EtcdTestCase):
    """Each message of a watch is one HTTP chunk."""

    def watch(self, **members: Any) -> None:
        self.send("POST", "/v3/watch", json.dumps({"create_request": members}).encode())

    def messages(self) -> list[Any]:
        """Return the results in the chunks that have arrived since the last call, without their headers."""
        for observer in self.node.observers:
            observer.applied()
        self.served.clock.advance(1)
        data = self.client.received()
        if data.startswith(b"HTTP/1.1 200"):
            data = data.partition(b"\r\n\r\n")[2]
        found = []
        while data:
            size, _, data = data.partition(b"\r\n")
            chunk, data = data[: int(size, 16)], data[int(size, 16) + 2 :]
            if chunk:
                found.append(json.loads(chunk)["result"])
                found[-1].pop("header")
        return found

    def test_changes(self) -> None:
        """`created` comes first and alone. Deletions have only the key and the revision."""
        self.watch(key=b64("a"), range_end=b64("b"), prev_kv=True)
        self.assertEqual([{"created": True}], self.messages())
        client, self.client = self.client, self.served.connect()
        self.call("kv/put", key=b64("a"), value=b64("x" * 200_000))
        self.call("kv/deleterange", key=b64("a"))
        self.client = client
        kv = {"key": b64("a"), "create_revision": "2", "mod_revision": "2", "version": "1", "value": b64("x" * 200_000)}
        deleted = {"type": "DELETE", "kv": {"key": b64("a"), "mod_revision": "3"}, "prev_kv": kv}
        self.assertEqual([{"events": [{"kv": kv}]}, {"events": [deleted]}], self.messages())

    def test_http_1_0(self) -> None:
        """The response has no chunks, but plain lines. By default, nginx sends its requests with HTTP/1.0."""
        for watched in ({"key": b64("a")}, {"key": b64("b"), "range_end": b64("a")}):
            client, body = self.served.connect(), json.dumps({"create_request": watched}).encode()
            client.send(b"POST /v3/watch HTTP/1.0\r\nContent-Length: %d\r\n\r\n%b" % (len(body), body))
            self.call("kv/put", key=b64("a"), value=b64("x" * 200_000))
            for observer in self.node.observers:
                observer.applied()
            self.served.clock.advance(1)
            head, _, lines = client.received().partition(b"\r\n\r\n")
            self.assertNotIn(b"chunked", head.lower())
            results = [json.loads(line)["result"] for line in lines.splitlines()]
            self.assertTrue(results[0]["created"])
            self.assertEqual("events" in results[-1], "range_end" not in watched)
            client.hang_up()

    def test_the_first_message(self) -> None:
        """Its header has the present revision, also for a watch that starts in the past or in the future."""
        for value in "123":
            self.call("kv/put", key=b64("a"), value=b64(value))
        for revision in (0, 2, 500_000):
            self.client = self.served.connect()
            self.watch(key=b64("b"), start_revision=revision)
            self.assertIn(b'"revision":"4"', self.client.received())

    def test_the_past(self) -> None:
        """`start_revision` is inclusive. A filter leaves out events, and an own id comes back in each message."""
        for value in "123":
            self.call("kv/put", key=b64("a"), value=b64(value))
        self.call("kv/deleterange", key=b64("a"))
        self.watch(key=b64("a"), start_revision="3", watch_id=7, filters=["NODELETE"])
        first, *changes = self.messages()
        self.assertEqual({"watch_id": "7", "created": True}, first)
        self.assertEqual([b64("2"), b64("3")], [event["kv"]["value"] for change in changes for event in change["events"]])

    def test_a_node_without_a_leader(self) -> None:
        """A watch can begin there, and goes on."""
        self.node.fake_leaderless_seconds = limits.WATCH_LEADERLESS_SECONDS
        self.watch(key=b64("a"))
        self.assertEqual(([{"created": True}], []), (self.messages(), self.messages()))
        self.node.change(Set(b"a", b"1"))
        self.assertEqual(1, len(self.messages()[0]["events"]))

    def test_a_watch_that_needs_a_leader(self) -> None:
        """It ends, and cannot begin, with the error after which clients use another node."""
        body = json.dumps({"create_request": {"key": b64("a")}}).encode()
        request = b"POST /v3/watch HTTP/1.1\r\nHost: localhost\r\nGrpc-Metadata-hasleader: true\r\n"
        request += b"Content-Length: %d\r\n\r\n%b" % (len(body), body)
        self.client.send(request)
        self.assertEqual([{"created": True}], self.messages())
        self.node.fake_leaderless_seconds = limits.WATCH_LEADERLESS_SECONDS
        self.served.clock.advance(1)
        self.assertIn(b'{"error":{"grpc_code":14,"http_code":503,"message":"etcdserver: no leader"', self.client.received())
        self.client = self.served.connect()
        self.client.send(request)
        self.assertIn(b'"grpc_code":14', self.client.received())

    def test_a_revision_that_this_node_lacks(self) -> None:
        """The node may be behind, or without a leader. The watch waits for the revision."""
        self.node.is_fresh = False
        self.watch(key=b64("a"), start_revision=3)
        self.assertEqual(b"", self.client.received())
        self.node.asked[-1].answer.errback(ReadFailed("no majority"))
        self.assertEqual([{"created": True}], self.messages())
        for value in (b"1", b"2"):
            self.node.change(Set(b"a", value))
        self.assertEqual([b64("2")], [change["events"][0]["kv"]["value"] for change in self.messages() + self.messages()])

    def test_a_compacted_past(self) -> None:
        """The watch begins, and is cancelled with the first revision that is left."""
        for value in "123":
            self.call("kv/put", key=b64("a"), value=b64(value))
        self.call("kv/compaction", revision=3)
        self.watch(key=b64("a"), start_revision=2)
        self.assertEqual([{"created": True}, {"canceled": True, "compact_revision": "3"}], self.messages())
        reply = self.ask("POST", "/v3/kv/range", json.dumps({"key": b64("a"), "revision": 2}).encode())
        self.assertEqual((400, 11), (reply.status, reply.json()["code"]))
        self.assertEqual(b64("2"), self.call("kv/range", key=b64("a"), revision=3)["kvs"][0]["value"])


class MetricsTests(EtcdTestCase):
    def test_reads(self) -> None:
        """They are POST requests, but count as reads."""
        self.call("kv/range", key=b64("a"))
        self.call("kv/put", key=b64("a"))
        lines = self.ask("GET", "/metrics").body.decode().splitlines()
        for kind in ("read", "write"):
            self.assertIn(f'hraft_http_request_seconds_count{{kind="{kind}"}} 1.0', lines)


class HealthTests(EtcdTestCase):
    """Load balancers that were set up for etcd use /health."""

    def health(self, query: str = "") -> tuple[int, str]:
        reply = self.ask("GET", f"/health{query}")
        self.assertEqual("true" if reply.status == 200 else "false", reply.json()["health"])
        return reply.status, reply.json()["reason"]

    def test_alarms(self) -> None:
        """A node that rejects every write is not healthy, unless the alarm is excluded."""
        self.node.alarms.activate(Alarm(DISK_FULL, ("node0",), "5 MiB are free"))
        self.assertEqual((503, "ALARM NOSPACE"), self.health())
        self.assertEqual((200, ""), self.health("?exclude=CORRUPT&exclude=NOSPACE"))
        member_id = self.call("cluster/member/list")["members"][0]["ID"]
        self.assertEqual({"alarms": [{"memberID": member_id, "alarm": "NOSPACE"}]}, self.call("maintenance/alarm"))
        self.assertEqual({}, self.call("maintenance/alarm", action="DEACTIVATE", alarm="NOSPACE"))
        self.assertEqual([f"memberID:{member_id} alarm:NOSPACE "], self.call("maintenance/status")["errors"])
        self.node.alarms.clear(DISK_FULL)
        self.node.alarms.activate(Alarm(STATE_DIFFERS, ("node0",), "other keys"))
        self.assertEqual((503, "ALARM CORRUPT"), self.health())

    def test_alarms_of_other_members(self) -> None:
        """Only the disk of the leader matters to writes."""
        self.node.alarms.report("node1", [Alarm(DISK_FULL, ("node1",), "5 MiB are free")])
        self.assertEqual((200, ""), self.health())
        self.node.leads, self.node.known_leader = False, FakeLeaderHint("node1")
        self.assertEqual((503, "ALARM NOSPACE"), self.health())
        self.node.known_leader = None
        self.assertEqual((503, "RAFT NO LEADER"), self.health())

    def test_a_serializable_check_needs_no_leader(self) -> None:
        """Helm charts use this address as a liveness probe, which must not restart the nodes during an election."""
        self.node.leads, self.node.known_leader = False, None
        self.assertEqual((200, ""), self.health("?serializable=true"))
        self.assertEqual((503, "RAFT NO LEADER"), self.health("?serializable=false"))

    def test_a_serializable_check_fails_for_an_alarm(self) -> None:
        self.node.leads, self.node.known_leader = False, None
        self.node.alarms.activate(Alarm(DISK_FULL, ("node0",), "5 MiB are free"))
        self.assertEqual((503, "ALARM NOSPACE"), self.health("?serializable=true"))
        self.assertEqual((200, ""), self.health("?exclude=NOSPACE&serializable=true"))


class ErrorTests(EtcdTestCase):
    """Patroni stops PostgreSQL on most errors, but retries those with code 14."""

    def test_temporary_errors(self) -> None:
        """No leader, a lost write and a timeout have code 14."""
        for error in (NotLeader(None), ProposalDropped("dropped"), OutcomeUnknown("unknown")):
            self.node.at_once = False
            self.send("POST", "/v3/kv/put", json.dumps({"key": b64("a")}).encode())
            self.node.asked[-1].answer.errback(error)
            reply = self.reply()
            self.assertEqual((503, 14), (reply.status, reply.json()["code"]))

    def test_a_defect_during_a_keep_alive(self) -> None:
        """Even then, PostgreSQL must not stop. The log has the defect."""
        with patch.object(FakeLeaseClock, "keep_alive", side_effect=ZeroDivisionError):
            reply = self.ask("POST", "/v3/lease/keepalive", b'{"ID":1}')
        self.assertEqual((503, 14), (reply.status, reply.json()["error"]["grpc_code"]))
        self.assertEqual(1, len(self.flushLoggedErrors(ZeroDivisionError)))

    def test_base64(self) -> None:
        """Line ends are accepted, because many encoders add them. Other forms are refused, as in etcd."""
        self.call("kv/put", key="Zm9v\n", value="Ym\r\nFy\n")
        self.assertEqual(b64("bar"), self.call("kv/range", key=b64("foo"))["kvs"][0]["value"])
        for key in ("Zm9v ", "Zm8", "_-8=", "YQ==YQ=="):
            self.assertEqual(400, self.ask("POST", "/v3/kv/put", json.dumps({"key": key}).encode()).status, key)

    def test_a_byte_order_mark(self) -> None:
        """Some editors add one to files."""
        self.assertEqual(200, self.ask("POST", "/v3/kv/put", b'\xef\xbb\xbf{"key":"YQ=="}').status)

    def test_a_name_that_occurs_twice(self) -> None:
        """etcd uses the last value. So a condition would vanish, and the write would be done."""
        for path, body in (
            ("kv/txn", '{"compare":[{"key":"YQ==","version":9}],"compare":[],"success":[{"request_put":{"key":"YQ=="}}]}'),
            ("kv/txn", '{"compare":[{"key":"YQ==","version":"9"}],"compare":[],"success":[{"request_put":{"key":"YQ=="}}]}'),
            ("kv/put", '{"key":"YQ==","key":"Yg=="}'),
            ("kv/deleterange", '{"key":"YQ==","range_end":"Yg==","rangeEnd":"AA=="}'),
        ):
            reply = self.ask("POST", f"/v3/{path}", body.encode())
            self.assertEqual((400, True), (reply.status, "occurs twice" in reply.json()["message"]), body)
        self.assertEqual([], self.node.asked)

    def test_headers_without_a_meaning_in_etcd_are_ignored(self) -> None:
        """For example, Go sends a request again by itself if it has an Idempotency-Key."""
        reply = self.ask("POST", "/v3/kv/put", b'{"key":"YQ=="}', Idempotency_Key="job-17", If_Match="*")
        self.assertEqual(200, reply.status)

    def test_hostile_requests(self) -> None:
        """They are rejected, quickly, and without an entry in the log of the cluster."""
        for body in ("[" * 100_000, '{"limit":1e400}', '{"limit":9223372036854775808}', '{"limit":%s}' % ("9" * 5000), "[]", "1"):
            reply = self.ask("POST", "/v3/kv/range", body.encode())
            self.assertEqual((400, 3), (reply.status, reply.json()["code"]), body[:40])
        for path, body in (("kv/put", '{"key":"YQ==","lease":-1}'), ("lease/revoke", '{"ID":-1}')):
            self.assertEqual(5, self.ask("POST", f"/v3/{path}", body.encode()).json()["code"])
        with patch("hraft.etcd.messages.json", None):  # Must not be decoded.
            reply = self.ask("POST", "/v3/kv/txn", b'{"compare":[%b]}' % b",".join([b"{}"] * 100_000))
            self.assertEqual((400, 3), (reply.status, reply.json()["code"]))
        self.assertEqual([], [asked for asked in self.node.asked if asked.how == "submit"])


class OtherPathTests(EtcdTestCase):
    def test_the_paths_of_older_clients(self) -> None:
        """They mean the same."""
        lease = self.call("lease/grant", TTL=60)["ID"]
        self.assertEqual(self.call("lease/leases"), self.call("kv/lease/leases"))
        self.assertEqual(self.ask("POST", "/v3/lease/leases", b"{}").body, self.ask("POST", "/v3beta/lease/leases", b"{}").body)
        self.call("kv/lease/revoke", ID=lease)
        self.assertEqual({}, self.call("lease/leases"))
