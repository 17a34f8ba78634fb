"""Alarms that a node raises by itself, and whether it is ready: a disk that fills, a quorum that is lost, and both back again."""

from __future__ import annotations

from typing import Any
from unittest import TestCase

import pytest
from twisted.internet.defer import Deferred, fail
from twisted.internet.task import Clock
from twisted.logger import globalLogPublisher

from hraft.errors import DiskFull, PeerUnreachable
from hraft.kv.commands import (
    Delete,
    DeleteRange,
    GrantLease,
    Once,
    OpenSession,
    Put,
    RevokeLease,
    Set,
    Transaction,
    encode_command,
    frees_room,
)
from hraft.node.events import EventLog
from hraft.node.health import DISK_FULL, Alarm, Alarms, Check
from hraft.peers.interface import ShareView
from hraft.storage.files import DiskUse
from tests.node.health_cases import MIB, MemberStatusCase, precautions
from tests.support.node_clusters import Cluster, Outcome, delete_command, set_command


class AlarmTests(TestCase):
    def setUp(self) -> None:
        self.clock = Clock()
        self.lines: list[str] = []
        self.fields: dict[str, object] = {}
        self.alarms = Alarms(self.clock, EventLog("node0"))
        globalLogPublisher.addObserver(self.log)
        self.addCleanup(globalLogPublisher.removeObserver, self.log)

    def log(self, event: object) -> None:
        assert isinstance(event, dict)
        if "alarm" in event:
            self.lines.append(event["log_level"].name)
            self.fields = event

    def test_one_alarm_for_one_condition(self) -> None:
        """A condition that is detected repeatedly is logged once, and its alarm keeps its start time until it is cleared."""
        self.alarms.activate(Alarm(DISK_FULL, ("node0",), "3 MiB left"))
        self.clock.advance(5)
        self.alarms.activate(Alarm(DISK_FULL, ("node0",), "2 MiB left"))
        [alarm] = self.alarms.active
        self.assertEqual(("2 MiB left", 5.0), (alarm.detail, self.alarms.age_seconds(alarm)))
        self.assertEqual(["critical"], self.lines)
        told = [self.fields[name] for name in ("node", "alarm", "members", "detail")]
        self.assertEqual(["node0", DISK_FULL, ["node0"], "3 MiB left"], told, "for whoever searches the log")
        self.alarms.clear(DISK_FULL)
        self.alarms.clear(DISK_FULL)
        self.assertEqual(((), ["critical", "info"]), (self.alarms.active, self.lines))


class RoomTests(TestCase):
    def setUp(self) -> None:
        self.free_bytes = 100 * MIB
        self.cluster = Cluster(seed=3).bootstrap(1)
        self.restart()

    def restart(self) -> None:
        member = self.cluster.members["node0"]
        member.crash()
        member.start(precautions=precautions(lambda: DiskUse(self.free_bytes)))
        self.cluster.elect()
        self.service = member.service
        self.cluster.run(1.5)

    def tearDown(self) -> None:
        self.cluster.stop()

    def has(self, free_mib: int) -> None:
        self.free_bytes = free_mib * MIB
        self.cluster.run(1.5)

    def write(self, command: bytes | None = None) -> Outcome:
        return self.cluster.wait_for(self.service.propose(command or set_command("a", "1")))

    @pytest.mark.scenario("O16")
    def test_writes_are_refused_before_the_disk_is_full(self) -> None:
        """What is left is for what the cluster has agreed on, and for what makes room."""
        self.assertIsNone(self.write().error)
        self.has(63)
        error = self.write().error
        assert isinstance(error, DiskFull)
        self.assertIn("node0 has 63 MiB of free disk space, less than the reserve of 64 MiB", str(error))
        self.assertIsNone(self.write(delete_command("a")).error)

    @pytest.mark.scenario("O16")
    def test_disk_alarm_clears_with_a_margin_above_the_reserve(self) -> None:
        """The alarm clears at a quarter above the reserve, so that it does not flap when the free space is at the limit."""
        self.has(63)
        self.assertEqual([DISK_FULL], [alarm.kind for alarm in self.service.alarms.active])
        self.has(70)
        self.assertIsInstance(self.write().error, DiskFull)
        self.has(80)
        self.assertIsNone(self.write().error)
        self.assertEqual((), self.service.alarms.active)
        self.has(65)
        self.assertIsNone(self.write().error, "above the reserve nothing is refused unless it was below")

    def test_a_node_that_is_short_of_room_is_not_ready(self) -> None:
        """Clients should use another node. The failed check names the reason."""
        self.has(1)
        failed = [check for check in self.service.readiness() if not check.is_ok]
        self.assertEqual(["disk"], [check.name for check in failed])
        self.assertIn("1 MiB of free disk space", failed[0].words)
        self.assertTrue(all(check.is_ok for check in self.service.liveness()), "it need not be killed for that")

    def test_only_deletes_and_lease_ends_count_as_freeing_space(self) -> None:
        """Deletes and the ends of leases free space; a command that may put a key does not."""
        put, gone = Put(b"a", b"1"), DeleteRange(b"a", b"b")
        for command in (Delete(b"a"), RevokeLease(4), Transaction((), (gone,), ())):
            self.assertTrue(frees_room(encode_command(command)), command)
            self.assertTrue(frees_room(encode_command(Once(1, 1, command))), command)
        self.assertTrue(frees_room(encode_command(OpenSession())), "the clients open one before they delete")
        for command in (Set(b"a", b"1"), GrantLease(5), Transaction((), (gone,), (put,)), Once(1, 1, Set(b"a", b"1"))):
            self.assertFalse(frees_room(encode_command(command)), command)
        self.assertFalse(frees_room(b"{}"))

    def test_a_directory_that_cannot_be_asked(self) -> None:
        """If the free space cannot be determined, the node raises no alarm, keeps running, and checks again later."""

        def gone() -> DiskUse:
            raise FileNotFoundError("gone")

        member = self.cluster.members["node0"]
        member.crash()
        member.start(precautions=precautions(gone))
        self.cluster.elect()
        self.service = member.service
        self.cluster.run(3.0)
        self.assertIsNone(self.write().error)
        self.assertEqual(([], ()), (member.halted, self.service.alarms.active))


class ReadyTests(TestCase):
    def setUp(self) -> None:
        self.cluster = Cluster(seed=4).bootstrap(3)
        self.cluster.settle()

    def tearDown(self) -> None:
        self.cluster.stop()

    def failed(self, node_id: str) -> list[str]:
        return [check.name for check in self.cluster.members[node_id].service.readiness() if not check.is_ok]

    def test_all_are_ready(self) -> None:
        """Leader and followers, when nothing is wrong; and each check says what it saw."""
        self.cluster.run(1.0)
        for member in self.cluster.members.values():
            checks = {check.name: check for check in member.service.readiness()}
            self.assertEqual([], [check for check in checks.values() if not check.is_ok])
            self.assertEqual(self.cluster.the_leader().node_id, checks["leader"].words)
            self.assertEqual(("voter", "writable"), (checks["member"].words, checks["disk"].words))

    @pytest.mark.scenario("O17")
    def test_no_node_is_ready_without_a_quorum(self) -> None:
        """Nothing can be written, and no read is certain; but the process lives, and must not be killed for it."""
        self.cluster.run(1.0)
        leader = self.cluster.the_leader()
        for follower in self.cluster.followers():
            follower.crash()
        self.cluster.run(2.0)
        failed = self.failed(leader.node_id)
        self.assertLessEqual({"leader", "quorum"}, set(failed))
        self.assertTrue(all(check.is_ok for check in leader.service.liveness()))
        for member in self.cluster.members.values():
            if member is not leader:
                member.start()
        self.cluster.settle()
        self.cluster.run(1.0)
        self.assertEqual([[], [], []], [self.failed(node_id) for node_id in self.cluster.members])

    def test_a_node_that_is_no_member(self) -> None:
        """It serves no requests, although it runs."""
        stranger = self.cluster.member("node9")
        stranger.start()
        self.cluster.run(1.0)
        self.assertLessEqual({"member", "leader", "applied"}, set(self.failed("node9")))

    def test_a_stopping_node_is_not_ready(self) -> None:
        """Load balancers should look elsewhere while the last answers leave; a node that met a failure should be replaced."""
        member = self.cluster.followers()[0]
        stopping: Deferred[None] = member.service.stopService()
        self.assertIn(Check("running", False, "this node is stopping"), member.service.readiness())
        self.cluster.wait_for(stopping)
        other = self.cluster.followers()[0]
        other.service._halt("the disk failed")
        self.assertEqual(["disk"], [check.name for check in other.service.liveness() if not check.is_ok])
        other.crash()


class MemberStatusTests(MemberStatusCase):
    """The status reports that members exchange outside of Raft."""

    def test_a_leader_of_an_earlier_release(self) -> None:
        """Such a leader does not support `ShareView`. The follower keeps its previous views, and asks again later."""
        follower = self.cluster.followers()[0]
        call = follower.transport.call

        def called(to: str, request: Any) -> Deferred[Any]:
            if isinstance(request, ShareView):
                return fail(PeerUnreachable("the peer runs a version of hraft that does not support this request"))
            return call(to, request)

        follower.transport.call = called  # type: ignore[method-assign]
        follower.service.request_member_views()
        self.cluster.run(0.5)
        self.assertEqual({}, dict(follower.service.member_views()))
        follower.transport.call = call  # type: ignore[method-assign]
        follower.service.request_member_views()
        self.cluster.run(0.5)
        self.assertEqual(3, len(follower.service.member_views()))
