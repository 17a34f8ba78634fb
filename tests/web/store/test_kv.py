"""/v1/kv/{key}: reading and writing one key, by every row of docs/reference/http-api.md and each of its refusals."""

from typing import Any

import pytest

from hraft import limits
from hraft.errors import OutcomeUnknown, ReadFailed
from hraft.kv.commands import Compact, Delete, GrantLease, Set
from hraft.kv.results import Written, encode_result
from hraft.node.interface import ReadLevel
from tests.support.web_doubles import FakeApplied, FakeLeaderHint, WireTestCase


class ReadTests(WireTestCase):
    def setUp(self) -> None:
        super().setUp()
        self.node.put(Set(b"a", b"1"))
        self.node.put(Set(b"a", b"2"))

    def test_get_returns_the_record_and_its_etag(self) -> None:
        """All that the store knows of a key, and the tag that a later condition is made of."""
        reply = self.ask("GET", "/v1/kv/a")
        expected = {"key": "a", "value": "2", "create_revision": 1, "mod_revision": 2, "version": 2, "lease": None}
        self.assertEqual((200, expected), (reply.status, reply.json()))
        self.assertEqual(('"2"', "2", "3"), tuple(reply.headers[n] for n in ("etag", "x-hraft-revision", "x-hraft-term")))

    def test_reads_are_linearizable_by_default(self) -> None:
        """Nothing is served before the node is certain to have all acknowledged writes."""
        self.node.is_fresh = False
        self.send("GET", "/v1/kv/a")
        self.assertEqual(b"", self.client.received())
        self.node.put(Set(b"a", b"3"))
        self.node.asked[-1].answer.callback(7)
        self.assertEqual("3", self.reply().json()["value"])

    def test_a_read_that_cannot_be_confirmed(self) -> None:
        """The error states when to retry. A read has no outcome."""
        self.node.is_fresh = False
        self.send("GET", "/v1/kv/a")
        self.node.asked[-1].answer.errback(ReadFailed("no quorum"))
        reply = self.reply()
        self.assertEqual((503, "1", "read_failed"), (reply.status, reply.headers["retry-after"], reply.json()["code"]))
        self.assertNotIn("outcome", reply.json())
        self.assert_stamped(reply)

    def test_a_stale_read_reports_its_age(self) -> None:
        """By choice, at once, from any node, and with how old it may be."""
        self.node.is_fresh = False
        for age_seconds, said in ((None, "unknown"), (0.25, "251")):
            self.served.node.known_age_seconds = age_seconds
            reply = self.ask("GET", "/v1/kv/a?level=stale")
            self.assertEqual((200, said), (reply.status, reply.headers["x-hraft-age-ms"]))
        self.assertEqual([], self.node.asked)
        self.assertEqual(200, self.ask("GET", "/v1/kv/a?level=stale&max_lag=251").status)

    def test_a_stale_read_of_a_missing_key_reports_its_age(self) -> None:
        """That a key is not there may be as old as any value, so its age is reported as well."""
        self.served.node.known_age_seconds = 0.25
        reply = self.ask("GET", "/v1/kv/missing?level=stale")
        self.assertEqual((404, "251"), (reply.status, reply.headers.get("x-hraft-age-ms")))

    def test_the_level_is_passed_to_the_node(self) -> None:
        """The default is the strongest level."""
        for query, level in (("", "linearizable"), ("?level=linearizable", "linearizable"), ("?level=lease", "lease")):
            self.ask("GET", f"/v1/kv/a{query}")
            self.assertEqual((ReadLevel(level),), self.node.asked[-1].arguments)

    def test_a_read_beyond_its_age_limit_fails(self) -> None:
        """A bound that is not kept is an error, and never an old value."""
        for age_seconds in (None, 0.25):
            self.served.node.known_age_seconds = age_seconds
            self.refused(503, "too_stale", "GET", "/v1/kv/a?level=stale&max_lag=250")

    def test_stale_reads_wait_until_a_restarted_node_has_caught_up(self) -> None:
        """An old value is what was asked for; a key that seems to be missing is not. Other reads ask the leader anyway."""
        self.node.has_caught_up = False
        for path in ("/v1/kv/a?level=stale", "/v1/kv?level=stale", "/v1/leases?level=stale", "/v1/watch?level=stale"):
            reply = self.refused(503, "catching_up", "GET", path)
            self.assertIn("hraft recover", str(reply))
        self.assertEqual(503, self.ask("GET", "/key/missing?level=stale").status)
        for path in ("/v1/kv/a", "/key/a", "/key/a?level=linearizable"):
            self.assertEqual(200, self.ask("GET", path).status)

    @pytest.mark.scenario("R12")
    def test_a_client_never_sees_time_go_backwards(self) -> None:
        """Not even on another node, by reads that may be stale, if it says how far it has seen."""
        revision = self.node.state_machine.revision
        self.assertEqual(200, self.ask("GET", f"/v1/kv/a?level=stale&min_revision={revision}").status)
        reply = self.refused(503, "too_stale", "GET", f"/v1/kv/a?level=stale&min_revision={revision + 1}")
        self.assertIn(f"{revision}, before min_revision={revision + 1}", str(reply))
        self.refused(400, "bad_request", "GET", "/v1/kv/a?min_revision=1")

    @pytest.mark.scenario("C15")
    def test_an_earlier_revision(self) -> None:
        """A key as it was. Revisions that do not exist, or no longer, are refused."""
        for command in (Set(b"a", b"1"), Set(b"a", b"2"), Delete(b"a"), Set(b"b", b"")):
            self.node.put(command)
        first = self.node.state_machine.revision - 3
        self.assertEqual("1", self.answered(200, "GET", f"/v1/kv/a?revision={first}")["value"])
        self.assertEqual(b"2", self.ask("GET", f"/v1/kv/a?raw&revision={first + 1}").body)
        self.refused(404, "key_not_found", "GET", f"/v1/kv/a?revision={first + 2}")
        self.refused(400, "bad_revision", "GET", f"/v1/kv/a?revision={first + 4}")
        self.node.put(Compact(first + 1))
        self.assertEqual(first, self.refused(410, "compacted", "GET", f"/v1/kv/a?revision={first - 1}")["oldest_revision"])

    def test_a_missing_key_is_an_error(self) -> None:
        """An empty value cannot stand for a missing key, because a key may have an empty value."""
        self.refused(404, "key_not_found", "GET", "/v1/kv/b")
        self.refused(404, "key_not_found", "GET", "/v1/kv/b?raw&level=stale")

    def test_raw_returns_the_stored_bytes(self) -> None:
        """The bytes as they were stored, which no browser may take for a page."""
        self.node.put(Set(b"a", b"<script>\xff\0"))
        reply = self.ask("GET", "/v1/kv/a?raw")
        self.assertEqual((200, b"<script>\xff\0", '"3"'), (reply.status, reply.body, reply.headers["etag"]))
        self.assertEqual(
            ("application/octet-stream", "nosniff"), (reply.headers["content-type"], reply.headers["x-content-type-options"])
        )
        self.assertEqual({"raw": "PHNjcmlwdD7/AA=="}, {"raw": self.ask("GET", "/v1/kv/a").json()["value_base64"]})

    def test_head_returns_only_the_headers(self) -> None:
        """All but the body, with its length."""
        get, head = self.ask("GET", "/v1/kv/a"), self.ask("HEAD", "/v1/kv/a")
        self.assertEqual((200, b"", get.headers["content-length"]), (head.status, head.body, head.headers["content-length"]))
        self.assertEqual(404, self.ask("HEAD", "/v1/kv/b").status)

    def test_caches_may_store_a_key_if_they_ask_each_time(self) -> None:
        """Programs with an HTTP cache receive a large value only after a change."""
        for path, headers in (("a", {}), ("a?raw", {}), ("a", {"If_None_Match": '"2"'})):
            self.assertEqual("no-cache", self.ask("GET", f"/v1/kv/{path}", **headers).headers["cache-control"])
        self.assertEqual("no-store", self.ask("GET", "/v1/kv").headers["cache-control"])

    def test_not_modified(self) -> None:
        """The response to a client with the current revision has no body and no length."""
        for tags in ('"2"', 'W/"2"', '"1", "2"', '"x",W/"2"', "*", '"1",\t"2"', ', "2" ,, "1",'):
            reply = self.ask("GET", "/v1/kv/a", If_None_Match=tags)
            self.assertEqual((304, b"", '"2"'), (reply.status, reply.body, reply.headers["etag"]), tags)
            self.assertNotIn("content-length", reply.headers)
            self.assertNotIn("transfer-encoding", reply.headers)
        for tags in ('"1"', '"22"', 'W/"1", "3"', '"2,2"'):
            self.assertEqual(200, self.ask("GET", "/v1/kv/a", If_None_Match=tags).status)
        self.refused(404, "key_not_found", "GET", "/v1/kv/b", If_None_Match="*")

    def test_keys_are_percent_decoded_once(self) -> None:
        """Bytes, percent-decoded once; slashes and dots are nothing special."""
        for path, key in (
            ("a/b", b"a/b"),
            ("a%2Fb", b"a/b"),
            ("%ff%00", b"\xff\0"),
            ("a+b", b"a+b"),
            ("%2525", b"%25"),
            ("..", b".."),
            ("a//", b"a//"),
            ("{key}", b"{key}"),
            ("%7Bkey%7D", b"{key}"),
            ("\x81", b"\x81"),
            ("%", b"%"),
            ("%zz", b"%zz"),
            ("a" * 1024, b"a" * 1024),
        ):
            self.node.put(Set(key, b"value of " + key))
            reply = self.ask("GET", f"/v1/kv/{path}?raw")
            self.assertEqual((200, b"value of " + key), (reply.status, reply.body), path)

    def test_invalid_keys_are_refused(self) -> None:
        self.refused(400, "bad_key", "GET", "/v1/kv/")
        self.refused(400, "bad_key", "PUT", "/v1/kv/", b"x")
        self.refused(400, "bad_key", "GET", "/v1/kv/" + "a" * 1025)
        self.assertEqual([], self.node.asked)

    def test_invalid_parameters_are_refused(self) -> None:
        """Ignoring a parameter would mislead the client, so the error names it."""
        for path, word in (
            ("?levle=stale", "levle"),
            ("?recurse", "/v1/kv?prefix="),
            ("?keys", "keys_only"),
            ("?cas=0", "If-None-Match: *"),
            ("?raw=maybe", "raw"),
            ("?raw&raw", "raw"),
            ("?max_lag=-1&level=stale", "max_lag"),
            ("?max_lag=1", "max_lag"),
            ("?max_lag=x&level=stale", "max_lag"),
            ("?lease=1", "lease"),
            ("?max_lag=" + "1" * 5000, "max_lag"),
        ):
            self.assertIn(word, self.refused(400, "bad_request", "GET", f"/v1/kv/a{path}")["detail"])
        self.refused(400, "bad_level", "GET", "/v1/kv/a?level=strong")
        for name in ("If_Match", "Idempotency_Key"):
            self.assertIn(name.replace("_", "-"), self.refused(400, "bad_request", "GET", "/v1/kv/a", **{name: "1"})["detail"])
        self.refused(400, "bad_request", "GET", "/v1/kv/a", If_None_Match="2")

    def test_methods_and_paths(self) -> None:
        """A 405 lists the allowed methods. Errors below /v1 have the same standard headers as other responses."""
        reply = self.ask("POST", "/v1/kv/a", b"")
        self.assertEqual((405, "DELETE, GET, HEAD, PUT"), (reply.status, reply.headers["allow"]))
        self.refused(405, "method_not_allowed", "PATCH", "/v1/kv", b"")
        for path in ("/v1/", "/v1/kvx", "/v1/leases/", "/v1/leases/1/keepalive/x", "/v1/leases//keepalive", "/v1/txn/"):
            self.refused(404, "not_found", "POST", path, b"")


class WriteTests(WireTestCase):
    def put(self, path: str, body: bytes = b"v", **headers: str) -> Any:
        return self.answered(200, "PUT", f"/v1/kv/{path}", body, **headers)

    def test_put_returns_the_record_and_the_revision(self) -> None:
        """What the key has become, and the revision that the write made."""
        self.node.put(Set(b"other", b"x"))
        expected = {"key": "a", "revision": 2, "create_revision": 2, "version": 1, "lease": None}
        reply = self.ask("PUT", "/v1/kv/a", b"\xff\0")
        self.assertEqual(
            (200, expected, '"2"', "2"), (reply.status, reply.json(), reply.headers["etag"], reply.headers["x-hraft-revision"])
        )
        self.assertEqual({**expected, "revision": 3, "version": 2}, self.put("a"))
        self.assertEqual("/w==", self.put("%ff")["key_base64"])
        self.assertEqual(b"", self.ask("GET", "/v1/kv/a?raw").body if self.put("a", b"") else None)

    def test_the_previous_record_is_returned_on_request(self) -> None:
        """The response has the record or its absence, but only if the client asked for it."""
        self.assertNotIn("prev", self.put("a", b"1"))
        self.assertIsNone(self.put("b?prev")["prev"])
        prev = {"key": "a", "value": "1", "create_revision": 1, "mod_revision": 1, "version": 1, "lease": None}
        self.assertEqual(prev, self.put("a?prev=true", b"2")["prev"])
        deleted = self.answered(200, "DELETE", "/v1/kv/a?prev=1")
        self.assertEqual({"deleted": 1, "revision": 4, "prev": {**prev, "value": "2", "mod_revision": 3, "version": 2}}, deleted)

    def test_if_match_requires_the_current_revision(self) -> None:
        """Only over the revision that the client has seen; else nothing is done, and the current record is returned."""
        self.put("a", b"1")
        problem = self.refused(412, "condition_failed", "PUT", "/v1/kv/a", b"2", If_Match='"7"')
        current = {"key": "a", "value": "1", "create_revision": 1, "mod_revision": 1, "version": 1, "lease": None}
        self.assertEqual((current, "not done"), (problem["current"], problem["outcome"]))
        self.assertEqual(2, self.put("a", b"2", If_Match='"1"')["revision"])
        self.assertEqual(3, self.put("a", b"3", If_Match="*")["revision"])
        for condition in ("*", '"1"'):
            self.assertIsNone(self.refused(412, "condition_failed", "PUT", "/v1/kv/b", b"2", If_Match=condition)["current"])
        self.assertEqual(b"3", self.ask("GET", "/v1/kv/a?raw").body)

    def test_if_none_match_only_creates(self) -> None:
        """Only the first of several who want to create a key does."""
        self.assertEqual(1, self.put("a", b"1", If_None_Match="*")["revision"])
        problem = self.refused(412, "condition_failed", "PUT", "/v1/kv/a", b"2", If_None_Match="*")
        self.assertEqual("1", problem["current"]["value"])

    def test_current_in_base64(self) -> None:
        """A problem, too, can tell bytes that are no text."""
        self.put("%ff", b"\xfe")
        problem = self.refused(412, "condition_failed", "DELETE", "/v1/kv/%ff", If_Match='"9"')
        self.assertEqual(("/w==", "/g=="), (problem["current"]["key_base64"], problem["current"]["value_base64"]))

    def test_unknown_conditions_are_refused(self) -> None:
        """Ignoring a condition could execute a write that the client wanted to prevent."""
        for name, value in (
            ("If_Match", 'W/"3"'),
            ("If_Match", "3"),
            ("If_Match", '"1", "2"'),
            ("If_Match", '"0"'),
            ("If_Match", '"x"'),
            ("If_Match", ""),
            ("If_None_Match", '"3"'),
            ("If_None_Match", ""),
            ("If_None_Match", "*, *"),
        ):
            problem = self.refused(400, "bad_request", "PUT", "/v1/kv/a", b"x", **{name: value})
            self.assertIn(name.replace("_", "-"), problem["detail"])
        self.refused(400, "bad_request", "PUT", "/v1/kv/a", b"x", If_Match="*", If_None_Match="*")
        self.refused(400, "bad_request", "DELETE", "/v1/kv/a", If_None_Match="*")
        self.assertEqual([], self.node.asked)

    def test_headers_that_change_a_request(self) -> None:
        """They are refused where they have no effect: `curl --continue-at 4` must not replace a value by a part of it."""
        answer = self.ask("PUT", "/v1/kv/a", b"x", Content_Range="bytes 4-9/10")
        self.assertIn("Content-Range is not supported for PUT", answer.json()["detail"])
        for name in ("If_Match", "If_None_Match"):
            for method, path in (("POST", "/key"), ("DELETE", "/key/a")):
                self.assertEqual("bad_request", self.ask(method, path, b'{"a":"1"}', **{name: "*"}).json()["code"])
        self.assertEqual([], self.node.asked)
        self.put("a", b"1", Content_Encoding="gzip")  # A value is any bytes, also compressed ones.
        for method, path in (("GET", "/v1/kv/a"), ("DELETE", "/v1/kv/a"), ("POST", "/key"), ("DELETE", "/key/a")):
            self.assertEqual(200, self.ask(method, path, b'{"a":"1"}', Content_Range="bytes 4-9/10").status)

    def test_delete(self) -> None:
        """Deleting a missing key returns 404, unlike under /key. With a condition, it returns 412."""
        self.put("a", b"1")
        self.assertIsNone(self.refused(412, "condition_failed", "DELETE", "/v1/kv/b", If_Match="*")["current"])
        self.refused(412, "condition_failed", "DELETE", "/v1/kv/a", If_Match='"9"')
        self.assertEqual({"deleted": 1, "revision": 2}, self.answered(200, "DELETE", "/v1/kv/a", If_Match='"1"'))
        problem = self.refused(404, "key_not_found", "DELETE", "/v1/kv/a")
        self.assertEqual("not done", problem["outcome"])
        self.assertEqual(2, self.node.state_machine.revision)

    def test_deleting_a_missing_key_that_looks_like_a_prefix_names_the_route_for_prefixes(self) -> None:
        self.node.put(Set(b"app/a", b"1"))
        problem = self.refused(404, "key_not_found", "DELETE", "/v1/kv/app/")
        self.assertIn("DELETE /v1/kv?prefix=", problem["detail"])
        self.assertIsNotNone(self.node.state_machine.get(b"app/a"))

    def test_deleting_another_missing_key_gets_no_advice(self) -> None:
        problem = self.refused(404, "key_not_found", "DELETE", "/v1/kv/app")
        self.assertEqual("key 'app' does not exist", problem["detail"])

    def test_a_key_is_attached_only_to_an_existing_lease(self) -> None:
        """A key says what it ends with, and is not attached to what does not exist."""
        self.node.put(GrantLease(60))
        self.assertEqual(1, self.put("a?lease=1")["lease"])
        self.assertEqual(1, self.answered(200, "GET", "/v1/kv/a")["lease"])
        problem = self.refused(404, "lease_not_found", "PUT", "/v1/kv/b?lease=2", b"x")
        self.assertEqual("not done", problem["outcome"])
        for number in ("0", "-1", "x", "9" * 19, ""):
            self.refused(400, "bad_request", "PUT", f"/v1/kv/b?lease={number}", b"x")

    def test_a_ttl_gives_the_key_its_own_lease(self) -> None:
        """The key has a lease of its own, which ends when the key is set again."""
        lease = self.put("a?ttl=60&prev")["lease"]
        self.assertEqual(
            {"leases": [{"id": lease, "ttl": 60, "keys_count": 1}], "next": None}, self.answered(200, "GET", "/v1/leases")
        )
        self.assertIsNone(self.put("a")["lease"])
        self.assertEqual([], self.answered(200, "GET", "/v1/leases")["leases"])
        for query in ("ttl=0", "ttl=x", f"ttl={limits.LEASE_TTL_SECONDS + 1}", "ttl=1&lease=1"):
            self.refused(400, "bad_request", "PUT", f"/v1/kv/a?{query}", b"x")

    def test_values_are_limited_by_the_body_size(self) -> None:
        """A value can have any bytes, up to the limit of a body; more is refused before it is read."""
        self.put("a", b"\x01" * limits.REQUEST_BODY_BYTES)
        self.assertEqual(limits.REQUEST_BODY_BYTES, len(self.ask("GET", "/v1/kv/a?raw").body))
        self.put("a?prev", b"\xff" * limits.REQUEST_BODY_BYTES)
        self.client.send(f"PUT /v1/kv/a HTTP/1.1\r\nHost: h\r\nContent-Length: {limits.REQUEST_BODY_BYTES + 1}\r\n\r\n".encode())
        self.assertEqual(413, self.reply().status)

    @pytest.mark.scenario("C4", "C5")
    def test_errors_state_the_outcome(self) -> None:
        """An unknown outcome is reported as unknown."""
        self.node.at_once = False
        self.send("PUT", "/v1/kv/a", b"x")
        self.node.asked[-1].answer.errback(OutcomeUnknown("the leader is gone"))
        reply = self.reply()
        self.assertEqual((503, "unknown"), (reply.status, reply.json()["outcome"]))
        self.assertNotIn("retry-after", reply.headers)


class FollowerTests(WireTestCase):
    def setUp(self) -> None:
        super().setUp()
        self.node.leads, self.node.known_leader = False, FakeLeaderHint()

    def test_writes_are_passed_on(self) -> None:
        """Any node takes any write; the revision is the write's, even if this node lags."""
        self.node.at_once = False
        self.send("PUT", "/v1/kv/a", b"x")
        told = self.node.state_machine.restored(self.node.state_machine.snapshot()).apply(9, self.node.asked[-1].arguments[0])
        assert isinstance(told, Written)
        result = encode_result(Written(41, 1, told.create_revision, told.version))
        self.assertEqual("submit", self.node.asked[-1].how)
        self.node.asked[-1].answer.callback(FakeApplied(9, result, "node1"))
        reply = self.reply()
        self.assertEqual(
            (200, "node1", "41"), (reply.status, reply.headers["x-hraft-served-by"], reply.headers["x-hraft-revision"])
        )
        self.assertEqual(0, self.node.state_machine.revision)

    def test_writes_are_redirected_on_request(self) -> None:
        """The redirect to the leader keeps all parameters."""
        paths = {"PUT": "/v1/kv/%ff?prev&redirect", "DELETE": "/v1/kv?prefix=a&redirect", "POST": "/v1/leases?redirect"}
        for method, path in paths.items():
            reply = self.ask(method, path, b'{"ttl":1}')
            self.assertEqual((307, f"http://host1:11001{path}"), (reply.status, reply.headers["location"]))
            self.assertEqual(b"", reply.body)
        self.assertEqual([], self.node.asked)
        self.node.leads = True
        self.assertEqual(200, self.ask("PUT", "/v1/kv/a?redirect", b"x").status)

    def test_no_way_to_redirect(self) -> None:
        """An unknown leader is worth waiting for; one whose address is unknown is named."""
        self.node.known_leader = FakeLeaderHint(http_address=None)
        self.assertEqual("node1", self.refused(421, "not_leader", "PUT", "/v1/kv/a?redirect", b"x")["leader"]["id"])
        self.node.known_leader = None
        self.refused(503, "no_leader", "PUT", "/v1/kv/a?redirect", b"x")
        self.assertEqual([], self.node.asked)

    def test_a_peer_cannot_inject_headers(self) -> None:
        """What a peer says of itself cannot add a header."""
        self.node.known_leader = FakeLeaderHint(node_id="n\r\nX-Evil: 1", http_address="h:1\r\nX-Evil: 1")
        for path in ("/v1/kv/a?redirect", "/v1/kv/a"):
            self.assertNotIn("x-evil", self.ask("PUT", path, b"x").headers)
