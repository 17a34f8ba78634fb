"""etcd's API over gRPC: what its own clients send, and what they rely on in the answers."""

import dataclasses
import gzip
from itertools import product
from typing import Any
from unittest.mock import patch

from h2.errors import ErrorCodes
from msgspec import Struct
from twisted.internet.task import Clock

from hraft import limits
from hraft.auth.logins import Logins
from hraft.etcd import grpc_stream, watch
from hraft.etcd import messages as m
from hraft.etcd.protobuf import encode, framed
from hraft.kv.commands import Compact, Set
from hraft.kv.users import ROLES, Rule, User
from tests.support.grpc_cases import GrpcTestCase
from tests.support.users_doubles import EVERYBODY, USERS, at_once
from tests.support.web_doubles import FakeLeaderHint

READ_A = m.RequestOp(request_range=m.RangeRequest(b"a"))


def keys_of(response: m.WatchResponse) -> list[bytes]:
    return [event.kv.key for event in response.events if event.kv is not None]


class CallTests(GrpcTestCase):
    def test_put_and_get(self) -> None:
        """The same store as under /v1, with revisions that begin at 1."""
        written = self.call("KV/Put", m.PutRequest(b"a", b"\xff"), m.PutResponse)
        found = self.call("KV/Range", m.RangeRequest(b"a"), m.RangeResponse)
        self.assertEqual((2, [m.KeyValue(b"a", 2, 2, 1, b"\xff")]), (written.header.revision, found.kvs))

    def test_the_error_for_a_response_that_is_too_large_reports_that_a_write_was_applied(self) -> None:
        self.node.put(Set(b"a", b"x" * 100_000))
        with patch.object(self.service, "response_limit_bytes", 1000):
            for method, message in (("KV/Range", m.RangeRequest(b"a")), ("KV/Txn", m.TxnRequest(success=[READ_A]))):
                self.assertNotIn("applied", self.failed(method, message)[1])
            code, text = self.failed("KV/DeleteRange", m.DeleteRangeRequest(b"a", prev_kv=True))
        self.assertEqual(8, code)
        self.assertIn("its writes were applied", text)
        self.assertIsNone(self.node.state_machine.get(b"a"))

    def test_errors(self) -> None:
        """Clients compare the texts."""
        self.assertEqual((3, "etcdserver: key is not provided"), self.failed("KV/Put", m.PutRequest()))
        self.assertEqual((12, "unknown method Nothing for service etcdserverpb.KV"), self.failed("KV/Nothing", m.PutRequest()))
        self.assertEqual((12, "unknown service etcdserverpb.Nothing"), self.failed("Nothing/Get", m.PutRequest()))
        self.assertIn("hraft backup", self.failed("Maintenance/Snapshot", m.Empty())[1])
        self.assertEqual((11, "etcdserver: mvcc: required revision has been compacted"), self.failed("KV/Compact", m.Empty()))
        self.assertEqual((5, "etcdserver: member not found"), self.failed("Cluster/MemberRemove", m.MemberRequest(9)))

    def test_a_token_is_ignored_without_users(self) -> None:
        """While users are enabled node by node, a client sends the token of one node to all."""
        self.assertEqual([], self.call("KV/Range", m.RangeRequest(b"a"), m.RangeResponse, token="x").kvs)

    def test_an_error_with_other_characters(self) -> None:
        """They are percent-encoded, and so is the percent sign itself."""
        number = self.open("KV/Range", **{"grpc-encoding": "\u00e9%"})
        self.h2.send_data(number, b"\1\0\0\0\1x", end_stream=True)
        self.talk()
        self.assertIn('"%C3%83%C2%A9%25"', self.ends[number]["grpc-message"])

    def test_invalid_messages_are_refused(self) -> None:
        """Every kind of damage gives code 13."""
        for data in (b"\0\0\0\0\1\x0b", b"\0\0\0\0\5a", b"\1\0\0\0\1x"):
            number = self.open("KV/Range", **{"grpc-encoding": "gzip"})
            self.h2.send_data(number, data, end_stream=True)
            self.talk()
            self.assertEqual("13", self.ends[number]["grpc-status"])

    def test_compressed_requests(self) -> None:
        """As Python's grpcio sends them on request. One that becomes too large is refused."""
        for value, code in ((b"x" * 1000, "0"), (b"x" * grpc_stream.REQUEST_BYTES, "3")):
            message = gzip.compress(encode(m.PutRequest(b"a", value)))
            number = self.open("KV/Put", **{"grpc-encoding": "gzip"})
            self.h2.send_data(number, b"\1" + len(message).to_bytes(4, "big") + message, end_stream=True)
            self.talk()
            self.assertEqual(code, self.ends[number]["grpc-status"])

    def test_too_large(self) -> None:
        """Refused at the first bytes."""
        number = self.open("KV/Put")
        self.h2.send_data(number, b"\0" + (grpc_stream.MESSAGE_BYTES + 1).to_bytes(4, "big"))
        self.talk()
        self.assertEqual("8", self.ends[number]["grpc-status"])
        self.assertIn("larger than max (2097153 vs. 2097152)", self.ends[number]["grpc-message"])

    def test_other_clients_of_http2(self) -> None:
        """The response explains what this service is."""
        number = self.open("KV/Range", **{"content-type": "text/html"})
        self.talk()
        self.assertEqual("415", self.heads[number][":status"])
        self.assertIn(b"Use HTTP/1.1", self.data[number])

    def test_a_cancelled_call(self) -> None:
        """The node does not go on waiting for it."""
        self.node.at_once = False
        number = self.open("KV/Put")
        self.send(number, m.PutRequest(b"a"), is_last=True)
        self.h2.reset_stream(number, ErrorCodes.CANCEL)
        self.talk()
        self.assertTrue(self.node.asked[-1].is_cancelled)

    def test_a_write_on_a_follower_waits_until_it_is_applied_there(self) -> None:
        self.node.leads, self.node.known_leader, self.node.is_fresh = False, FakeLeaderHint(), False
        number = self.open("KV/Put")
        self.send(number, m.PutRequest(b"a"), is_last=True)
        self.assertNotIn(number, self.ends)
        self.node.asked[-1].answer.callback(1)
        self.talk()
        self.assertEqual("0", self.ends[number]["grpc-status"])

    def test_a_defect(self) -> None:
        """It is logged, and the client does not wait for ever."""
        for method, message in (("KV/Range", m.RangeRequest(b"a")), ("Watch/Watch", m.WatchRequest(m.WatchCreateRequest(b"a")))):
            number = self.open(method)
            with patch.object(grpc_stream.GrpcStream, "_ask", side_effect=ZeroDivisionError):
                self.send(number, message)
            self.assertEqual("13", self.ends[number]["grpc-status"])
            self.assertEqual(1, len(self.flushLoggedErrors(ZeroDivisionError)))

    def test_two_messages(self) -> None:
        """A call has one."""
        number = self.open("KV/Put")
        self.h2.send_data(number, framed(encode(m.PutRequest(b"a"))) + framed(encode(m.PutRequest(b"b"))), end_stream=True)
        self.talk()
        self.assertEqual(1, self.node.state_machine.count())

    def test_the_first_revision_can_be_read_until_the_first_compaction(self) -> None:
        compacted, first = (11, "etcdserver: mvcc: required revision has been compacted"), m.RangeRequest(b"a", revision=1)
        for _ in range(3):
            self.node.put(Set(b"a", b"1"))
        self.assertEqual([], self.call("KV/Range", first, m.RangeResponse).kvs)
        self.call("KV/Compact", m.CompactionRequest(2), m.HeaderResponse)
        self.assertEqual(compacted, self.failed("KV/Range", first))
        put = m.RequestOp(request_put=m.PutRequest(b"a"))
        self.assertEqual(compacted, self.failed("KV/Txn", m.TxnRequest(success=[put, m.RequestOp(first)])))
        self.assertEqual(1, self.call("KV/Range", m.RangeRequest(b"a", revision=2), m.RangeResponse).count)
        self.assertEqual(2, self.call("Maintenance/HashKV", m.HashRequest(), m.HashResponse).compact_revision)

    def test_hash(self) -> None:
        """Equal for equal keys, now and at an earlier revision."""
        for value in (b"1", b"2"):
            self.node.put(Set(b"a", value))
        found = [self.call("Maintenance/HashKV", m.HashRequest(revision), m.HashResponse).hash for revision in (0, 2, 3)]
        self.assertEqual((True, True), (found[0] == found[2], found[0] != found[1]))


class LeaseTests(GrpcTestCase):
    def test_keep_alive(self) -> None:
        """An answer to each request, in order; a lease that has ended has no TTL. The stream ends when the client ends it."""
        lease = self.call("Lease/LeaseGrant", m.LeaseGrantRequest(60), m.LeaseResponse).id
        number = self.open("Lease/LeaseKeepAlive")
        self.h2.send_data(number, framed(encode(m.LeaseRequest(lease))) + framed(encode(m.LeaseRequest(99))))
        self.talk()
        self.assertEqual([(lease, 60), (99, 0)], [(each.id, each.ttl) for each in self.messages(number, m.LeaseResponse)])
        self.assertNotIn(number, self.ends)
        self.h2.end_stream(number)
        self.talk()
        self.assertEqual("0", self.ends[number]["grpc-status"])


class WatchTests(GrpcTestCase):
    def setUp(self) -> None:
        super().setUp()
        self.number = self.open("Watch/Watch")

    def change(self, *commands: Any) -> None:
        self.node.change(*commands)
        self.clock.advance(0.01)
        self.talk()

    def ask(self, **members: Any) -> list[m.WatchResponse]:
        self.send(self.number, m.WatchRequest(**members))
        return self.responses()

    def responses(self) -> list[m.WatchResponse]:
        self.talk()
        return self.messages(self.number, m.WatchResponse)

    def watch(self, key: bytes = b"a", **members: Any) -> m.WatchResponse:
        return self.ask(create_request=m.WatchCreateRequest(key, **members))[0]

    def test_several_in_one_stream(self) -> None:
        """Each has a number, which the client chooses or not, and its own events. A number never comes again."""
        self.assertEqual([0, 1, 5, 2], [self.watch(watch_id=each).watch_id for each in (0, 0, 5, 0)])
        self.assertEqual(
            (-1, True, "mvcc: duplicate watch ID provided on the WatchStream"),
            (found := self.watch(watch_id=5)) and (found.watch_id, found.canceled, found.cancel_reason),
        )
        [cancelled] = self.ask(cancel_request=m.WatchCancelRequest(1))
        self.assertEqual((1, True, 1), (cancelled.watch_id, cancelled.canceled, cancelled.header.revision))
        self.assertEqual([], self.ask(cancel_request=m.WatchCancelRequest(1)))
        self.assertEqual(3, self.watch(b"b").watch_id)
        self.change(Set(b"a", b"1"))
        self.assertEqual([0, 2, 5], sorted(response.watch_id for response in self.responses()))
        self.change(Set(b"b", b"1"))
        [response] = self.responses()
        self.assertEqual(
            (3, b"b", 3), (response.watch_id, response.events[0].kv and response.events[0].kv.key, response.header.revision)
        )

    def test_from_the_past(self) -> None:
        """The headers have the present revision, also with events of earlier ones."""
        for value in (b"1", b"2"):
            self.node.put(Set(b"a", value))
        created, *found = self.ask(create_request=m.WatchCreateRequest(b"a", start_revision=2, prev_kv=True))
        self.clock.advance(0.01)
        found += self.responses()
        self.assertEqual((True, 3), (created.created, created.header.revision))
        events = [event for response in found for event in response.events]
        self.assertEqual([2, 3], [event.kv and event.kv.mod_revision for event in events])
        self.assertEqual([None, b"1"], [event.prev_kv and event.prev_kv.value for event in events])
        self.assertEqual({3}, {response.header.revision for response in found})

    def test_a_compacted_past(self) -> None:
        """The stream goes on, so that the client can read the keys and watch again."""
        for value in (b"1", b"2", b"3"):
            self.node.put(Set(b"a", value))
        self.node.put(Compact(2))
        created, ended = self.ask(create_request=m.WatchCreateRequest(b"a", start_revision=2))
        self.assertEqual((True, True, 0), (created.created, ended.canceled, ended.header.revision))
        self.assertGreater(ended.compact_revision, 2)
        self.assertTrue(self.watch().created)

    def test_progress(self) -> None:
        """All events up to its revision were sent before. While a watch lags, there is no answer, and the client asks again."""
        self.watch()
        self.node.change(Set(b"a", b"1"))
        change, progress = self.ask(progress_request=m.WatchProgressRequest())
        self.assertEqual((0, 2, -1, 2), (change.watch_id, change.header.revision, progress.watch_id, progress.header.revision))
        self.client.transport.is_slow_to_send = True
        for _ in range(7):
            self.node.change(Set(b"a", b"x" * 30_000))
            self.clock.advance(0.01)
        self.client.send(self.data_of(m.WatchRequest(progress_request=m.WatchProgressRequest())))
        self.client.transport.is_slow_to_send = False
        self.clock.advance(0.01)
        found = self.responses()
        self.assertEqual([], [response for response in found if response.watch_id == -1])
        self.clock.advance(0.01)
        found += self.responses()
        self.assertEqual(7, sum(len(response.events) for response in found))

    def data_of(self, message: Struct) -> bytes:
        self.h2.send_data(self.number, framed(encode(message)))
        return self.h2.data_to_send()

    def test_a_large_revision_in_parts(self) -> None:
        """For clients that accept that, as messages of some libraries are limited."""
        self.watch(b"a", range_end=b"b", fragment=True)
        self.h2.increment_flow_control_window(10**8)
        self.h2.increment_flow_control_window(10**8, self.number)
        view = watch.watch_of(m.WatchCreateRequest(b"a", fragment=True), lambda _: m.ResponseHeader(), watch.GrpcWatch)
        events = [b"x" * 1_000_000] * 3
        whole = view.change(1, events)
        parts = dataclasses.replace(view, fragment=True).change(1, events)
        self.assertEqual((3_000_000, 3), (whole.count(b"x"), parts.count(b"\x38\x01") + 1))

    def test_the_node_stops(self) -> None:
        """The whole stream ends, so that the client goes to another node, and so does the connection."""
        self.watch()
        drained = self.served.site.drained()
        self.talk()
        self.assertEqual(("14", True), (self.ends[self.number]["grpc-status"], self.client.is_closed))
        self.successResultOf(drained)

    def test_hanging_up(self) -> None:
        """Nothing is left of its watches."""
        self.watch()
        self.client.hang_up()
        self.assertEqual((0, []), (self.served.watchers_count, self.clock.getDelayedCalls()))


class UserTests(GrpcTestCase):
    """With users, each call has the permissions of the one who sends it."""

    def setUp(self) -> None:
        self.logins = Logins(USERS, at_once, Clock().seconds)
        super().setUp()

    def test_permissions(self) -> None:
        """The token is in the metadata `token`."""
        self.assertEqual((3, "etcdserver: user name is empty"), self.failed("KV/Range", m.RangeRequest(b"web/a")))
        for name, code in (("wrong", 16), ("guest", 7), ("web", 0)):
            number = self.open("KV/Range", token=EVERYBODY[name] or "")
            self.send(number, m.RangeRequest(b"web/a"), is_last=True)
            self.assertEqual(str(code), self.ends[number]["grpc-status"], name)

    def test_a_login(self) -> None:
        """The answer has the token."""
        found = self.call("Auth/Authenticate", m.AuthenticateRequest("admin", "sesame:street"), m.AuthenticateResponse)
        self.call("KV/Compact", m.CompactionRequest(1), m.HeaderResponse, token=found.token)
        wrong = self.failed("Auth/Authenticate", m.AuthenticateRequest("admin", "x"))
        self.assertEqual((3, "etcdserver: authentication failed, invalid user ID or password"), wrong)

    def test_watches(self) -> None:
        """Each is checked. When the permissions of the user change, the stream ends, and the client begins anew."""
        number = self.open("Watch/Watch", token=EVERYBODY["web"] or "")
        self.send(number, m.WatchRequest(m.WatchCreateRequest(b"other/a")))
        self.send(number, m.WatchRequest(m.WatchCreateRequest(b"web/a")))
        refused, created = self.messages(number, m.WatchResponse)
        self.assertEqual((-1, True, "etcdserver: permission denied"), (refused.watch_id, refused.canceled, refused.cancel_reason))
        self.assertEqual((0, False), (created.watch_id, created.canceled))
        assert self.logins is not None
        self.logins.replace({name: user for name, user in USERS.items() if name != "web"})
        self.talk()
        self.assertEqual("14", self.ends[number]["grpc-status"])

    def test_users_and_roles(self) -> None:
        """`etcdctl user` changes the users of the cluster. A new one has no access, and then one of three roles."""
        admin = EVERYBODY["admin"] or ""

        def user(call: str, message: Struct) -> None:
            self.call(f"Auth/User{call}", message, m.HeaderResponse, token=admin)

        def roles(name: str) -> list[str]:
            return self.call("Auth/UserGet", m.UserRequest(name), m.RolesResponse, token=admin).roles

        user("Add", m.UserRequest("new", "sesame:street"))
        self.assertEqual([], roles("new"))
        self.assertFalse(self.node.state_machine.users["new"].may("read", b"a", None))
        user("GrantRole", m.GrantRoleRequest("new", "write"))
        self.assertEqual(["write"], roles("new"))
        self.assertTrue(self.node.state_machine.users["new"].may("write", b"a", None))
        former = self.node.state_machine.users["new"].password
        user("ChangePassword", m.UserRequest("new", "another one"))
        self.assertNotIn(self.node.state_machine.users["new"].password, (former, "another one"))
        user("RevokeRole", m.RevokeRoleRequest("new", "write"))
        self.assertEqual([], roles("new"))
        listed = self.call("Auth/UserList", m.Empty(), m.UserListResponse, token=admin).users
        self.assertEqual(sorted([*USERS, "new"]), listed)
        user("Delete", m.UserRequest("new"))
        self.assertEqual({}, self.node.state_machine.users)
        self.assertEqual(["read", "write", "admin"], self.call("Auth/RoleList", m.Empty(), m.RolesResponse, token=admin).roles)

    def test_a_grant_removes_no_right_and_no_limit(self) -> None:
        """For each kind of user and each role. A limited user cannot get a higher one: it would not say for which keys."""
        admin, rules = EVERYBODY["admin"] or "", (Rule(b"app/", "read"),)
        for role, limit, granted in product(ROLES, (None, rules), ROLES):
            if role == "admin" and limit:
                continue
            self.node.state_machine.users = {"bob": User("bob", role, rules=limit, index=1)}
            number = self.open("Auth/UserGrantRole", token=admin)
            self.send(number, m.GrantRoleRequest("bob", granted), is_last=True)
            highest, bob = max(role, granted, key=ROLES.index), self.node.state_machine.users["bob"]
            expected = ("9", role, limit) if limit and highest != role else ("0", highest, limit)
            self.assertEqual(expected, (self.ends[number]["grpc-status"], bob.role, bob.rules), (role, limit, granted))

    def test_a_limited_user_is_shown_with_its_keys(self) -> None:
        """`etcdctl user get --detail` asks for the keys of each role. That role gives no other user anything."""
        admin = EVERYBODY["admin"] or ""
        self.node.state_machine.users = {
            "bob": User("bob", "write", rules=(Rule(b"app/", "write"), Rule(b"", "read")), index=1),
            "new": User("new", "read", rules=(), index=2),
        }
        self.assertEqual(["write:bob"], self.call("Auth/UserGet", m.UserRequest("bob"), m.RolesResponse, token=admin).roles)
        found = self.call("Auth/RoleGet", m.RoleRequest("write:bob"), m.RoleResponse, token=admin)
        own = m.KeyPermission(m.PermissionType.READWRITE, b"app/", b"app0")
        self.assertEqual([own, m.KeyPermission(m.PermissionType.READ, b"\0", b"\0")], found.perm)
        for role in ("write:bob", "write:new"):
            self.assertEqual(9, self.failed("Auth/UserGrantRole", m.GrantRoleRequest("new", role), token=admin)[0])
        self.call("Auth/UserRevokeRole", m.RevokeRoleRequest("bob", "write:bob"), m.HeaderResponse, token=admin)
        self.assertEqual((), self.node.state_machine.users["bob"].rules)
        self.assertIn(
            "hraft users change", self.failed("Auth/UserGrantRole", m.GrantRoleRequest("bob", "write:bob"), token=admin)[1]
        )

    def test_a_user_who_is_in_the_file_too_is_not_changed(self) -> None:
        """As after `hraft users import`. The change would be reported, and the user would keep its access."""
        self.node.state_machine.users = {"writer": User("writer", "write", index=1)}
        for call, message in (
            ("Delete", m.UserRequest("writer")),
            ("RevokeRole", m.RevokeRoleRequest("writer", "write")),
            ("ChangePassword", m.UserRequest("writer", "another one")),
        ):
            self.assertIn("is in a file", self.failed(f"Auth/User{call}", message, token=EVERYBODY["admin"] or "")[1])

    def test_the_number_of_users_is_limited(self) -> None:
        """As under /v1."""
        with patch.object(limits, "USERS_COUNT", 0):
            self.assertEqual(8, self.failed("Auth/UserAdd", m.UserRequest("new"), token=EVERYBODY["admin"] or "")[0])

    def test_changes_of_users_that_are_refused(self) -> None:
        """With the texts of etcd, as far as it has one."""
        admin = EVERYBODY["admin"] or ""
        for call, message, text in (
            ("UserGet", m.UserRequest("nobody"), "etcdserver: user name not found"),
            ("UserDelete", m.UserRequest("nobody"), "etcdserver: user name not found"),
            ("UserAdd", m.UserRequest("web", "sesame:street"), "etcdserver: user name already exists"),
            ("UserAdd", m.UserRequest("a:b", "sesame:street"), "1 to 128 printable ASCII characters"),
            ("UserAdd", m.UserRequest("new", "short"), "at least 8 characters"),
            ("UserGrantRole", m.GrantRoleRequest("web", "write"), "in a file"),
            ("UserGrantRole", m.GrantRoleRequest("web", "nothing"), "etcdserver: role name not found"),
            ("RoleAdd", m.RoleRequest("mine"), "the roles are read, write and admin"),
        ):
            self.assertIn(text, self.failed(f"Auth/{call}", message, token=admin)[1])
        self.assertEqual(7, self.failed("Auth/UserList", m.Empty(), token=EVERYBODY["writer"] or "")[0])
        self.assertEqual({}, self.node.state_machine.users)
