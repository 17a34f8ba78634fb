"""Sending and installing snapshots in a simulated cluster, under load and with faults."""

from unittest import TestCase, mock

import pytest

from hraft.node import state_machine
from hraft.node.interface import SnapshotPolicy
from hraft.peers.interface import ChunkEnvelope, SnapshotChunk
from hraft.simulation.cluster import Cluster
from hraft.simulation.machine.network import Faults
from tests.node.scenario_cases import put
from tests.worlds.nodes.faults import start

pytestmark = pytest.mark.integration

EAGER = SnapshotPolicy(entries_count=10, kept_entries_count=0, chunk_bytes=400)


class SnapshotTests(TestCase):
    def setUp(self) -> None:
        """Let leaders compact entries that a follower needs, so that few writes cause a snapshot transfer."""
        kept = mock.patch.object(state_machine, "NEEDED_ENTRIES_COUNT", 0)
        kept.start()
        self.addCleanup(kept.stop)

    def cluster(self, seed: int = 1, **options: object) -> Cluster:
        cluster = Cluster(seed, 3, snapshot_policy=EAGER, **options)  # type: ignore[arg-type]
        self.addCleanup(cluster.close)
        return cluster

    def behind(self, cluster: Cluster) -> str:
        """Isolate a follower until it needs a snapshot."""
        alone = cluster.followers()[0]
        cluster.partition([alone])
        for number in range(35):
            cluster.propose(put(f"key{number:02}", "v" * 20))
        return alone

    @pytest.mark.scenario("S7", "S16")
    def test_writes_during_a_snapshot_transfer_arrive(self) -> None:
        """A follower that installs a snapshot during writes receives all entries before and after it."""
        for seed in range(6):
            cluster = self.cluster(seed)
            alone = self.behind(cluster)
            cluster._world.network.faults = Faults(0.1, 0.2, (0.0, 0.03))
            cluster._world.network.heal()
            for number in range(40):
                cluster.submit(put("busy", str(number)))
                cluster.advance(0.05)
            cluster.settle()
            self.assertGreater(cluster._world.marks.counts["a snapshot was installed"], 0)
            self.assertIsNotNone(cluster.state_machine(alone).get(b"key34"))

    @pytest.mark.scenario("S9", "S8")
    def test_snapshot_transfer_is_repeated_after_a_crash(self) -> None:
        """A transfer that is interrupted after any chunk by a crash of either side is repeated."""
        for who in ("sender", "receiver"):
            for chunks_count in range(1, 14, 2):
                cluster = self.cluster(chunks_count)
                alone = self.behind(cluster)
                cluster._world.network.heal()
                victim = cluster.leader() if who == "sender" else alone
                self.crash_after_chunks(cluster, victim, chunks_count)
                cluster.until(lambda: not cluster._node(victim).is_up, "the crash")  # noqa: B023
                cluster.advance(1.0)
                cluster.heal()
                cluster.settle()
                self.assertIsNotNone(cluster.state_machine(alone).get(b"key34"))

    def crash_after_chunks(self, cluster: Cluster, victim: str, chunks_count: int) -> None:
        left = chunks_count

        def passes(envelope: object) -> bool:
            nonlocal left
            if isinstance(envelope, ChunkEnvelope) and isinstance(envelope.message, SnapshotChunk):
                left -= 1
                if left == 0:
                    cluster._world.clock.schedule(0.002, None, cluster._node(victim).crash, (1.0,))
            return True

        cluster._world.network.lets_pass = passes

    @pytest.mark.scenario("S8", "S13")
    def test_new_leader_repeats_the_snapshot_transfer(self) -> None:
        """After a leader change during a transfer, the follower installs the snapshot of the new leader."""
        cluster = self.cluster()
        alone = self.behind(cluster)
        old = cluster.leader()
        cluster._world.network.heal()
        cluster.until(lambda: not cluster._node(alone).service._runtime.snapshot_receiver.is_idle, "chunks arrive")
        cluster.partition([old])
        cluster.until(lambda: cluster._world.leader() not in (None, cluster._node(old)), "another leads")
        for number in range(15):
            cluster.propose(put(f"key{number:02}", "w"), node=cluster.leader())
        self.assertEqual(b"w", cluster.read(alone).get(b"key14").value)

    @pytest.mark.scenario("S4")
    @mock.patch("hraft.raft.leader.PROBE_BYTES", 10_000)
    def test_snapshot_keeps_the_entries_that_follow_it(self) -> None:
        """The answer to a probe is lost, so the leader sends a snapshot to a follower that has all its entries, and more."""
        cluster = self.cluster()
        cluster.settle()
        network, leader, (probed, other) = cluster._world.network, cluster.leader(), cluster.followers()
        follower = cluster._node(probed)
        network.cut(leader, probed)
        network.clog((other, leader))
        for number in range(15):
            if number == 12:
                cluster.advance(0.05)
                network.cut(leader, other)
            cluster.submit(put(f"key{number:02}", "v"))
        cluster.advance(0.05)
        last_index, first_index = cluster._node(leader).state.log.last_index, follower.state.log.last_index

        network.restore_links([(leader, probed)])
        cluster.until(lambda: follower.state.log.last_index == last_index, "the probe arrives")
        network.cut(probed, leader)
        cluster.advance(0.05)
        # A heartbeat would commit the entries, and make the snapshot unnecessary.
        network.lets_pass = lambda envelope: envelope.to != probed or isinstance(envelope, ChunkEnvelope)
        network.unclog((other, leader))
        cluster.until(lambda: cluster._node(leader).state.log.base.index > first_index, "the leader compacts its log")
        network.restore_links([(probed, leader)])
        cluster.until(lambda: follower.state.snapshot_index > first_index, "the snapshot arrives")

        self.assertEqual((last_index - 3, last_index), (follower.state.log.base.index, follower.state.log.last_index))
        self.assertEqual(1, cluster._world.marks.counts["an installed snapshot kept the rest of the log"])
        cluster.advance(0.1)
        cluster.crash(probed)
        cluster.restart(probed)
        self.assertEqual((last_index - 3, last_index), (follower.state.snapshot_index, follower.state.log.last_index))
        network.lets_pass = lambda envelope: True

    @pytest.mark.scenario("S1", "S2", "D13")
    def test_power_cuts_during_snapshots_lose_nothing(self) -> None:
        """Nodes that often take snapshots and compact their logs survive repeated power cuts."""
        for seed in range(6):
            cluster = self.cluster(seed, segment_bytes=500, padding_bytes=0)
            dice = cluster._world.stream("test")
            for number in range(60):
                cluster.submit(put(f"key{number % 7}", "v" * 30))
                cluster.advance(0.02)
                if number % 6 == 5:
                    victim = cluster._world.nodes[dice.choice(cluster.node_ids)]
                    victim.crash(1.0)
                    cluster._world.clock.schedule(0.1, None, start, (cluster._world, dice, victim))
                    cluster.advance(1.5)
            self.assertGreater(cluster._world.marks.counts["a segment was removed"], 0)
