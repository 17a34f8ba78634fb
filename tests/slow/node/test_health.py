"""The slow tests that belong to tests/node/test_health.py."""

from __future__ import annotations

import pytest
from twisted.internet.defer import succeed

from hraft.node.health import DISK_FULL
from hraft.peers.interface import ClusterView
from tests.node.health_cases import MIB, MemberStatusCase


class MemberStatusTests(MemberStatusCase):
    def listed(self) -> list[tuple[str, ...]]:
        return [alarm.members for alarm in self.leader.alarms.active if alarm.kind == DISK_FULL]

    @pytest.mark.scenario("O16")
    def test_the_leader_lists_full_disks(self) -> None:
        """One node lists the alarms of all; the leader itself is ready."""
        first, second = (member.node_id for member in self.cluster.followers())
        self.free_bytes[first] = MIB
        self.cluster.run(3.0)
        self.assertEqual([(first,)], self.listed())
        self.free_bytes[second] = MIB
        self.cluster.run(3.0)
        self.assertEqual({(first,), (second,)}, set(self.listed()))
        for alarm in self.leader.alarms.active:
            self.assertIn(f"{alarm.members[0]} has 1 MiB of free disk space", alarm.detail)
        self.assertEqual((), self.leader.alarms.own)
        self.assertTrue(all(check.is_ok for check in self.leader.readiness()))

    @pytest.mark.scenario("O16")
    def test_a_listed_alarm_ends_when_space_is_free(self) -> None:
        """Outdated alarms would make the list unreliable."""
        other = self.cluster.followers()[0].node_id
        self.free_bytes[other] = MIB
        self.cluster.run(3.0)
        self.free_bytes[other] = 100 * MIB
        self.cluster.run(12.0)
        self.assertEqual([], self.listed())

    def test_alarms_of_an_unresponsive_member_expire(self) -> None:
        """A dead node has no alarm: that it is silent is shown elsewhere. While it lives it is listed, however long that is."""
        other = self.cluster.followers()[0]
        self.free_bytes[other.node_id] = MIB
        self.cluster.run(45.0)
        self.assertEqual([(other.node_id,)], self.listed())
        other.crash()
        self.cluster.run(35.0)
        self.assertEqual([], self.listed())

    def test_a_follower_receives_the_progress_of_other_members(self) -> None:
        """The dashboard shows it. The report expires soon, and when the leader changes."""
        follower = self.cluster.followers()[0].service
        self.assertEqual({}, dict(follower.member_views()))
        follower.request_member_views()
        self.cluster.run(0.5)
        views = follower.member_views()
        self.assertEqual({"node0", "node1", "node2"}, set(views))
        self.assertEqual({self.leader.status().last.index}, {view.match_index for view in views.values()})
        self.assertEqual(0.0, views[self.leader.node_id].silent_seconds)
        self.assertAlmostEqual(0.5, follower._member_views_age_seconds(), delta=0.1)
        self.cluster.run(4.0)
        self.assertEqual({}, dict(follower.member_views()))

    def test_malformed_status_responses(self) -> None:
        """They are ignored without an error, because a later release may send another format."""
        follower = self.cluster.followers()[0]
        follower.transport.call = lambda to, request: succeed(ClusterView(b'{"members":1}'))  # type: ignore[method-assign]
        follower.service.request_member_views()
        self.assertEqual({}, dict(follower.service.member_views()))
