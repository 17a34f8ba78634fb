"""Stalled, slow, full, failing and wiped disks, and power cuts: acknowledged writes survive."""

from collections.abc import Sequence
from random import Random
from typing import Any

import pytest

from hraft.raft.types import Role
from hraft.simulation.cluster import Cluster
from hraft.simulation.machine.node import SimulatedNode
from tests.node.scenario_cases import TIMEOUT_SECONDS, ScenarioCase, put
from tests.worlds.nodes import faults

pytestmark = pytest.mark.integration


class StubChance(Random):
    """Chooses the wanted value if it is among the choices, and the first one otherwise."""

    def __init__(self, wanted: str) -> None:
        self._wanted = wanted
        super().__init__(0)

    def choice(self, seq: Sequence[Any]) -> Any:
        return self._wanted if self._wanted in seq else seq[0]


class Case(ScenarioCase):
    def value(self, cluster: Cluster, key: str) -> str:
        record = cluster.read().get(key.encode())
        return "" if record is None else record.value.decode()


class StalledDiskTests(Case):
    @pytest.mark.scenario("D15")
    def test_leader_with_a_stalled_disk_is_replaced(self) -> None:
        """A leader with a stalled disk steps down, and another one is elected within three election timeouts (HC#503)."""
        for seed in range(4):
            cluster = self.cluster(seed)
            stalled = cluster.stall_disk()
            cluster.submit(put("a", "1"), stalled)
            passed = cluster.until(lambda: cluster._node(stalled).role is not Role.LEADER, "it steps down")  # noqa: B023
            passed += cluster.until(lambda: cluster._world.leader() not in (None, cluster._node(stalled)), "another leads")  # noqa: B023
            self.assertLessEqual(passed, 2 * 3 * TIMEOUT_SECONDS)
            cluster.propose(put("a", "2"), node=cluster.leader())
            cluster.heal()
            self.assertEqual("2", self.value(cluster, "a"))

    @pytest.mark.scenario("D15", "D17")
    def test_writes_do_not_wait_for_a_stalled_follower(self) -> None:
        """Writes do not wait for a stalled follower."""
        cluster = self.cluster()
        cluster.stall_disk(cluster.followers()[0])
        term, begin = cluster._node().state.term, cluster.now
        for number in range(20):
            cluster.propose(put("a", str(number)), retry=False)
        self.assertLessEqual(cluster.now - begin, 20 * 0.1)
        cluster.advance(10.0)
        self.assertEqual(term, cluster._node().state.term)

    @pytest.mark.scenario("D16")
    def test_leader_stays_with_a_slow_disk(self) -> None:
        """If each fsync takes most of an election timeout, writes are slow, but the leader stays."""
        cluster = self.cluster()
        leader = cluster._node()
        term = leader.state.term
        leader.disk_seconds = (0.1, 0.4)
        for number in range(30):
            cluster.propose(put("a", str(number)), retry=False)
        self.assertEqual((term, leader.node_id), (leader.state.term, cluster.leader()))


class FullDiskTests(Case):
    @pytest.mark.scenario("D3")
    def test_follower_with_a_full_disk_catches_up_later(self) -> None:
        """A node with a full disk stops acknowledging entries. With free space it catches up, restarted or not."""
        for restarted in (False, True):
            cluster = self.cluster()
            full = cluster.fill_disk(cluster.followers()[0])
            for number in range(20):
                cluster.propose(put("a" * 100, str(number)))
            state = cluster._node(full).state
            self.assertLess(state.persistence.persisted_index, state.commit_index)
            if restarted:
                cluster.crash(full)
            cluster.heal()
            cluster.settle()
            self.assertIsNotNone(cluster.state_machine(full).get(b"a" * 100))

    @pytest.mark.scenario("D3")
    def test_leader_with_a_full_disk_rejects_writes(self) -> None:
        """A leader with a full disk rejects proposals until its own save succeeds."""
        cluster = self.cluster(padding_bytes=0)
        full = cluster.fill_disk()
        cluster.submit(put("a", "1"), full)
        cluster.until(lambda: cluster._node(full).is_disk_full, "it finds no room")
        cluster.heal()
        cluster.settle()
        cluster.propose(put("a", "2"), full, retry=False)

    @pytest.mark.scenario("D4")
    def test_node_continues_without_space_for_a_snapshot(self) -> None:
        """If there is no space for a snapshot, the node continues with its log, and takes a snapshot later."""
        cluster = self.cluster(padding_bytes=0)
        follower = cluster._node(cluster.followers()[0])
        for number in range(40):
            cluster.propose(put(f"key{number}", "v" * 200))
        follower.disk.capacity_bytes = sum(map(len, follower.disk.contents().values())) + 5000
        for number in range(10):
            cluster.propose(put("a", str(number)))
        cluster.advance(1.0)
        self.assertEqual(0, follower.state.snapshot_index)
        cluster.heal()
        cluster.propose(put("a", "b"))
        cluster.until(lambda: follower.state.snapshot_index > 0, "a snapshot is taken")


class FailingDiskTests(Case):
    @pytest.mark.scenario("D1", "D2")
    def test_node_stops_after_a_failed_fsync(self) -> None:
        """After a failed fsync the node stops at once. It restarts without losing an acknowledged write."""
        for seed in range(8):
            cluster = self.cluster(seed)
            faults.failing_disk(cluster._world, Random(seed))
            failing = next(node for node in cluster._world.nodes.values() if node.disk.fault is not None)
            lives_count = failing.starts_count
            done = []
            for number in range(60):
                asked = cluster.submit(put(f"k{number}", "v"), cluster.node_ids[number % 3])
                cluster.until(lambda: asked.is_done, "an answer")  # noqa: B023
                if asked.error is None:
                    done.append(f"k{number}")
                cluster.until(lambda: all(node.is_up for node in cluster._world.nodes.values()), "it starts again")  # noqa: B023
                cluster.settle()
            store = cluster.read()
            self.assertEqual([], [key for key in done if store.get(key.encode()) is None])
            has_yet_to_fail = failing.disk.fault is not None
            self.assertEqual(has_yet_to_fail, failing.starts_count == lives_count, "it stopped if and only if its disk failed")

    def test_armed_disk_fault_survives_a_crash(self) -> None:
        """An armed disk fault survives a crash, and ends the next start, which syncs the log."""
        cluster = self.cluster()
        failing = self.arm(cluster)
        cluster.crash(failing.node_id)
        cluster.restart(failing.node_id)
        self.assertFalse(failing.is_up)
        lives_count = failing.starts_count
        cluster.restart(failing.node_id)
        for number in range(60):
            cluster.propose(put(f"k{number}", "v"))
        cluster.settle()
        self.assertEqual((None, lives_count + 1), (failing.disk.fault, failing.starts_count))

    def test_node_stops_if_its_disk_failed_before_heal(self) -> None:
        """If the disk has failed before `heal`, the node still stops when it learns the error."""
        cluster = self.cluster()
        failing = self.arm(cluster)
        lives_count = failing.starts_count
        cluster.submit(put("a", "1"))
        cluster.until(lambda: failing.disk.has_failed, "the disk fails")
        cluster.heal()
        cluster.advance(10.0)
        self.assertEqual((lives_count + 1, False), (failing.starts_count, failing.disk.has_failed))

    def arm(self, cluster: Cluster) -> SimulatedNode:
        """Make the next fsync of a node fail."""
        faults.failing_disk(cluster._world, StubChance("fdatasync"))
        return next(node for node in cluster._world.nodes.values() if node.disk.fault is not None)


class LostDiskTests(Case):
    @pytest.mark.scenario("D19")
    def test_voter_with_a_wiped_disk_is_rejected(self) -> None:
        """A voter with a wiped disk is rejected, never votes and does not count for a quorum."""
        cluster = self.cluster()
        cluster.propose(put("a", "1"))
        wiped, healthy = cluster.followers()
        cluster.crash(wiped)
        cluster._node(wiped).wipe()
        cluster.restart(wiped)
        joiner = cluster._world.join(cluster._node(wiped))
        cluster.until(lambda: joiner.is_over, "an answer")
        self.assertIsNotNone(joiner.rejection)
        cluster.propose(put("a", "2"))
        cluster.crash(cluster.leader())
        cluster.advance(20.0)
        self.assertNotEqual(Role.LEADER, cluster._node(healthy).role)
        cluster.restart()
        self.assertEqual("2", self.value(cluster, "a"))

    @pytest.mark.scenario("D14", "N13", "L21")
    def test_writes_survive_a_power_cut_of_all_nodes(self) -> None:
        """After a power cut on all nodes, all acknowledged writes are there."""
        for seed in range(8):
            cluster = self.cluster(seed, nodes_count=5)
            for number in range(10):
                cluster.propose(put(f"k{number}", str(seed)))
            pending = [cluster.submit(put("late", str(number)), cluster.node_ids[number]) for number in range(5)]
            cluster.advance(0.003)
            for node_id in cluster.node_ids:
                cluster.crash(node_id)
            for node_id in Random(seed).sample(cluster.node_ids, 5):
                cluster.restart(node_id)
                cluster.advance(0.3)
            store = cluster.read()
            self.assertEqual([seed] * 10, [int(store.get(f"k{number}".encode()).value) for number in range(10)])
            del pending
