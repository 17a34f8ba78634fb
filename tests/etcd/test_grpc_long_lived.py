"""Streams of gRPC that stay open: through outages, with thousands of watches or leases, and with clients that do not read."""

from random import Random
from typing import Any
from unittest.mock import patch

import pytest
from twisted.internet.defer import Deferred
from twisted.internet.task import Clock

from hraft import limits
from hraft.auth.logins import Logins
from hraft.errors import NotLeader, ReadFailed
from hraft.etcd import messages as m
from hraft.etcd.grpc_keep_alive import RENEWALS_COUNT
from hraft.etcd.grpc_watch import _Watch
from hraft.etcd.protobuf import encode, framed
from hraft.etcd.watch import QUIET_REVISIONS_COUNT
from hraft.execution import watch_hub
from hraft.execution.watch_hub import WATCH_BLOCK_REVISIONS_COUNT
from hraft.kv.commands import Compact, RaiseRevision, Set, encode_command
from tests.support.grpc_cases import GrpcTestCase
from tests.support.users_doubles import EVERYBODY, USERS, at_once
from tests.support.web_doubles import FakeLeaseClock, FakeLeaseTimes
from tests.worlds.slow_steps import pause_after_each_step

pytestmark = pytest.mark.edge

NO_LEADER = ("14", "etcdserver: no leader")


class LastingTestCase(GrpcTestCase):
    def send_all(self, number: int, messages: list[Any]) -> None:
        for first in range(0, len(messages), 200):
            self.h2.send_data(number, b"".join(framed(encode(message)) for message in messages[first : first + 200]))
            self.talk()

    def watch(self, number: int, key: bytes = b"a", count: int = 1, **members: Any) -> list[m.WatchResponse]:
        self.send_all(number, [m.WatchRequest(m.WatchCreateRequest(key, **members))] * count)
        return self.responses(number)

    def responses(self, number: int) -> list[m.WatchResponse]:
        self.clock.advance(1)
        self.talk()
        return self.messages(number, m.WatchResponse)

    def end_of(self, number: int) -> tuple[str, str]:
        self.talk()
        return self.ends[number]["grpc-status"], self.ends[number]["grpc-message"]

    def lose_leader(self) -> None:
        self.node.is_fresh, self.node.fake_leaderless_seconds = False, limits.WATCH_LEADERLESS_SECONDS


class ProgressTests(LastingTestCase):
    def test_a_quiet_watch_learns_the_revision(self) -> None:
        """If it has asked for that. Its client then resumes there, and not at an event that the history has lost."""
        number = self.open("Watch/Watch")
        for progress_notify in (False, True):
            self.send(number, m.WatchRequest(m.WatchCreateRequest(b"quiet", b"quieu", progress_notify=progress_notify)))
        self.responses(number)
        self.node.change(Set(b"other", b"1"))
        self.clock.pump([1] * 16)
        revision = self.node.state_machine.revision + 1
        self.assertEqual([(1, revision)], [(each.watch_id, each.header.revision) for each in self.responses(number)])

    def test_a_progress_response_does_not_overtake_a_round_that_has_paused(self):
        self.watch(number := self.open("Watch/Watch"))
        pause_after_each_step(self.served.api.http2.hub.delivering, Random(1), lambda: None)
        self.node.change(Set(b"a", b"1"))
        self.send(number, m.WatchRequest(progress_request=m.WatchProgressRequest()))
        self.clock.pump([0.1] * 10)
        self.assertEqual([(-1, 1), (0, 2)], [(each.watch_id, each.header.revision) for each in self.responses(number)])

    def test_a_progress_response_overtakes_no_event_of_any_watch_in_its_stream(self):
        """The watches lag because they start in the past, and because the client reads too little."""
        chance, number = Random(1), self.open("Watch/Watch")
        written, found, watched = [], [], []
        requests_count = 0
        for step in range(150):
            for _ in range(chance.randrange(6)):
                key = chance.choice([b"a", b"b", b"c"])
                self.node.change(Set(key, b"x" * chance.choice([1, 1, 30_000])))
                written.append((key, self.node.state_machine.revision + 1))
            requests = [m.WatchRequest(progress_request=m.WatchProgressRequest())]
            requests_count += 1
            if step % 25 == 0:
                watched.append(chance.choice([b"a", b"b"]))
                requests.insert(0, m.WatchRequest(m.WatchCreateRequest(watched[-1], start_revision=1)))
            self.send_all(number, requests)
            self.clock.advance(chance.choice([0, 0.01]))
            found += self.messages(number, m.WatchResponse)
        received, responses_count = {}, 0
        for response in found:
            if response.watch_id != -1:
                received.setdefault(response.watch_id, []).extend(event.kv.mod_revision for event in response.events)
                continue
            responses_count += 1
            for watch, revisions in received.items():
                self.assertEqual(
                    [at for key, at in written if key == watched[watch] and at <= response.header.revision], revisions
                )
        self.assertTrue(10 < responses_count < requests_count, responses_count)

    def test_a_follower_sends_the_events_that_it_lacked_before_its_progress_response(self):
        self.watch(number := self.open("Watch/Watch"), count=2)
        self.node.is_fresh = False
        self.send(number, m.WatchRequest(progress_request=m.WatchProgressRequest()))
        self.assertEqual([], self.responses(number))
        self.node.change(Set(b"a", b"1"))
        self.node.asked[-1].answer.callback(1)
        self.assertEqual([(0, 2), (1, 2), (-1, 2)], [(each.watch_id, each.header.revision) for each in self.responses(number)])


class OutageTests(LastingTestCase):
    def test_only_streams_that_need_a_leader_end(self) -> None:
        """The others go on, and new watches begin in them."""
        patient, needy = self.open("Watch/Watch"), self.open("Watch/Watch", hasleader="true")
        self.watch(patient)
        self.watch(needy, count=2)
        self.lose_leader()
        self.assertEqual([(True, False)], [(each.created, each.canceled) for each in self.watch(patient)])
        self.assertEqual((NO_LEADER, 2), (self.end_of(needy), self.served.watchers_count))
        self.watch(again := self.open("Watch/Watch", hasleader="true"))
        self.assertEqual(NO_LEADER, self.end_of(again))
        self.node.change(Set(b"a", b"1"))
        self.assertEqual([1, 1], [len(each.events) for each in self.responses(patient)])

    def test_a_read_that_fails(self) -> None:
        """The watch begins with what the node has."""
        self.node.is_fresh = False
        self.assertEqual([], self.watch(number := self.open("Watch/Watch")))
        self.node.asked[-1].answer.errback(ReadFailed("no quorum"))
        self.assertEqual([(True, False)], [(each.created, each.canceled) for each in self.responses(number)])

    def test_a_node_that_has_not_caught_up(self) -> None:
        """It would report old changes as new ones. The client is told to try again."""
        self.lose_leader()
        self.node.has_caught_up = False
        self.watch(number := self.open("Watch/Watch"))
        code, text = self.end_of(number)
        self.assertEqual(("14", False), (code, text == NO_LEADER[1]))

    def test_a_progress_request_holds_nothing_up(self) -> None:
        """It gets no answer without a leader, and the next request does."""
        self.lose_leader()
        self.send(number := self.open("Watch/Watch"), m.WatchRequest(progress_request=m.WatchProgressRequest()))
        self.assertEqual([True], [each.created for each in self.watch(number)])


class CrowdTests(LastingTestCase):
    def test_the_limit(self) -> None:
        """It is not that of connections, refuses only the new watch, and a cancelled one makes room."""
        count, number = limits.WATCHERS_COUNT + 1, self.open("Watch/Watch")
        with patch.object(limits, "GRPC_WATCHERS_COUNT", count):
            *created, refused = self.watch(number, count=count + 1)
            self.assertEqual([False] * count, [each.canceled for each in created])
            self.assertEqual(f"etcdserver: the limit of {count} watches on this node is reached", refused.cancel_reason)
            self.served.api.http2.hub.check(None)
            self.send(number, m.WatchRequest(cancel_request=m.WatchCancelRequest(0)))
            self.assertEqual([True, False], [each.canceled for each in self.watch(number)])

    def test_a_long_key(self) -> None:
        """So many watches must not keep megabytes each."""
        [refused] = self.watch(self.open("Watch/Watch"), b"k" * 5000)
        self.assertIn("at most 4096 bytes", refused.cancel_reason)

    def test_watches_that_are_not_read(self) -> None:
        """The node holds few messages for them. Later each gets all events in order, for a few steps each."""
        count, number = 200, self.open("Watch/Watch")
        self.watch(number, count=count)
        for digit in b"123":
            self.node.change(Set(b"a", bytes([digit]) * 20_000))
            self.clock.advance(1)
        self.clock.pump([limits.WATCH_UNREAD_SECONDS] * 3)
        self.assertLess(self.served.site.memory.used_bytes, 200_000)
        looks, is_full = [], _Watch.is_full.fget  # type: ignore[attr-defined]
        with patch.object(_Watch, "is_full", property(lambda watch: looks.append(1) or is_full(watch))):  # type: ignore[func-returns-value]
            found = self.responses(number)
        revisions: dict[int, list[int]] = {}
        for each in found:
            revisions.setdefault(each.watch_id, []).extend(event.kv.mod_revision for event in each.events if event.kv)
        self.assertEqual({watch: [2, 3, 4] for watch in range(count)}, revisions)
        self.assertLess(len(looks), 15 * count)

    def test_many_are_resumed(self) -> None:
        """Each gets its events, also at the edges of blocks, without examining the whole history."""
        size = WATCH_BLOCK_REVISIONS_COUNT
        count, wanted = 20 * size + 9, [1, size, size + 1, 7 * size + 5, 20 * size, 20 * size + 9]
        for revision in range(1, count + 1):
            self.node.put(Set(b"p/1" if revision in wanted else b"%b%d" % (b"az"[revision % 2 :], revision), b""))
        number = self.open("Watch/Watch")
        with patch.object(watch_hub, "_is_large", wraps=watch_hub._is_large) as seen:
            self.watch(number, b"q/", 20, range_end=b"q0", start_revision=1)
            found = self.watch(number, b"p/", range_end=b"p0", start_revision=1)
        self.assertEqual(wanted, [event.kv.mod_revision - 1 for each in found for event in each.events if event.kv])
        self.assertLess(seen.call_count, count)
        self.clock.advance(1)
        self.assertEqual({}, self.served.api.http2.hub._changed_keys)

    def test_the_next_in_turn_is_cancelled(self) -> None:
        """The watches behind it still catch up."""
        number = self.open("Watch/Watch")
        self.watch(number, count=4)
        self.node.change(Set(b"a", b"x" * 100_000))
        self.clock.advance(1)
        hub: Any = self.served.api.http2.hub
        [(outlet, queue)] = hub._queues.items()
        first = next(iter(queue))
        hub.resume_outlet(outlet)
        hub.remove(first)
        self.assertEqual(1, len(hub._behind))
        self.assertEqual(3, len(self.responses(number)))


class HistoryTests(LastingTestCase):
    def setUp(self) -> None:
        super().setUp()
        for key in (b"quiet", b"busy", b"busy", b"busy", b"other"):
            self.node.put(Set(key, b""))
        self.node.put(Compact(5))
        self.number = self.open("Watch/Watch")

    def is_compacted(self, key: bytes, **members: Any) -> bool:
        return self.watch(self.number, key, **members)[-1].compact_revision > 0

    def test_a_quiet_key(self) -> None:
        """Its watch can be resumed before the history, because nothing was missed."""
        self.assertFalse(self.is_compacted(b"quiet", start_revision=3))
        self.node.change(Set(b"quiet", b"1"))
        self.assertEqual([1], [len(each.events) for each in self.responses(self.number)])

    def test_what_may_have_changed(self) -> None:
        """These watches fail as compacted: one that starts at the key's last change, one of a missing key, and one of a range."""
        self.assertTrue(self.is_compacted(b"quiet", start_revision=2))
        self.assertTrue(self.is_compacted(b"missing", start_revision=3))
        self.assertTrue(self.is_compacted(b"quiet", range_end=b"r", start_revision=3))

    def test_after_a_restore(self) -> None:
        """The client may have seen a later value than that of the backup."""
        self.node.state_machine.continue_as_new_cluster(2 * QUIET_REVISIONS_COUNT)
        self.assertTrue(self.is_compacted(b"quiet", start_revision=9))

    def test_a_quiet_key_proves_nothing_across_a_raised_revision(self) -> None:
        self.node.put_line(1, encode_command(RaiseRevision(20)))
        for _ in range(3):
            self.node.put(Set(b"busy", b""))
        self.node.put(Compact(23))
        for store in (self.node.state_machine, self.node.state_machine.restored(self.node.state_machine.snapshot())):
            self.node.state_machine = store
            self.assertTrue(self.is_compacted(b"quiet", start_revision=21))
            self.assertFalse(self.is_compacted(b"quiet", start_revision=22))

    def test_a_negative_start(self) -> None:
        """It is before every history."""
        self.node.state_machine = type(self.node.state_machine)()
        ended = self.watch(self.number, start_revision=-4)[-1]
        self.assertEqual((True, -1), (ended.canceled, ended.compact_revision))


class RenewalTests(LastingTestCase):
    def setUp(self) -> None:
        super().setUp()
        self.waiting: list[Deferred[Any]] = []
        self.patch(FakeLeaseClock, "keep_alive", lambda _, lease: self.wait())

    def wait(self) -> Deferred[Any]:
        self.waiting.append(Deferred())
        return self.waiting[-1]

    def test_many_at_a_time(self) -> None:
        """Up to a limit. The responses keep their order, and the stream ends after the last one."""
        number, leases = self.open("Lease/LeaseKeepAlive"), list(range(1, RENEWALS_COUNT + 11))
        self.send_all(number, [m.LeaseRequest(lease) for lease in leases])
        self.h2.end_stream(number)
        self.talk()
        self.assertEqual(RENEWALS_COUNT, len(self.waiting))
        while self.waiting:
            self.waiting.pop().callback(FakeLeaseTimes(10, 10))
        self.assertEqual("0", self.end_of(number)[0])
        self.assertEqual(leases, [each.id for each in self.messages(number, m.LeaseResponse)])

    def test_hanging_up(self) -> None:
        """The renewals are cancelled."""
        self.send_all(self.open("Lease/LeaseKeepAlive"), [m.LeaseRequest(1)] * (RENEWALS_COUNT + 1))
        self.client.hang_up()
        self.assertEqual([True] * RENEWALS_COUNT, [each.called for each in self.waiting])

    def test_without_a_leader(self) -> None:
        """Clients are only told to give up if they have asked for that, and not during an election."""
        for has_leader, seconds, is_final in (("true", 1, False), ("", 60, False), ("true", 60, True)):
            self.node.fake_leaderless_seconds = seconds
            self.send(number := self.open("Lease/LeaseKeepAlive", hasleader=has_leader), m.LeaseRequest(1))
            self.waiting.pop().errback(NotLeader(None))
            self.assertEqual(("14", is_final), (self.end_of(number)[0], self.end_of(number) == NO_LEADER))


class LoginTests(LastingTestCase):
    def setUp(self) -> None:
        self.logins = Logins(USERS, at_once, Clock().seconds)
        super().setUp()

    def test_progress_needs_a_login(self) -> None:
        """Strangers learn no revision, and cause no request to the leader."""
        request = m.WatchRequest(progress_request=m.WatchProgressRequest())
        self.send(stranger := self.open("Watch/Watch"), request)
        self.assertEqual(("3", [], []), (self.end_of(stranger)[0], self.responses(stranger), self.node.asked))
        self.send(user := self.open("Watch/Watch", token=EVERYBODY["web"] or ""), request)
        self.assertEqual([-1], [each.watch_id for each in self.responses(user)])

    def test_a_token_that_is_no_longer_valid(self) -> None:
        """The Go client logs in again after exactly this reason."""
        [refused] = self.watch(self.open("Watch/Watch", token=EVERYBODY["wrong"] or ""))
        self.assertEqual("rpc error: code = Unauthenticated desc = etcdserver: invalid auth token", refused.cancel_reason)
