"""Snapshots taken, sent, lost on the way, and installed, between real nodes."""

from collections.abc import Callable
from random import Random
from unittest.mock import patch

import pytest
from twisted.logger import LogEvent, globalLogPublisher
from twisted.trial.unittest import SynchronousTestCase

from hraft.errors import LogCorrupted, ProposalDropped, StorageFailed, StorageFull
from hraft.node import snapshot_transfer, state_machine
from hraft.node.snapshot_transfer import SNAPSHOT_TRANSFER_TIMEOUT_SECONDS
from hraft.node.state_machine import SNAPSHOT_RETRY_SECONDS
from hraft.peers.interface import ChunkEnvelope, MemberChange, SnapshotChunk, SnapshotChunkResponse
from hraft.raft.types import Envelope, InstallSnapshotResponse, Role
from hraft.simulation.machine.disk import SimulatedDisk
from hraft.simulation.machine.network import Faults
from hraft.storage.snapshots import SnapshotFile
from hraft.storage.storage import Storage
from tests.support.node_clusters import CLUSTER_ID, EAGER, ELECTION_TIMEOUT_SECONDS, Cluster, Member, Outcome, losing, set_command

pytestmark = pytest.mark.integration

#: So that a store of a few kilobytes makes many chunks.
SMALL_CHUNK_BYTES = 100


class Snapshots(SynchronousTestCase):
    """Three nodes that take snapshots eagerly; one follower, `late`, is to be left behind."""

    def setUp(self) -> None:
        chunks = patch.object(snapshot_transfer, "SNAPSHOT_CHUNK_BYTES", SMALL_CHUNK_BYTES)
        chunks.start()
        self.addCleanup(chunks.stop)
        self.cluster = Cluster(snapshot_policy=EAGER).bootstrap(3)
        self.leader = self.cluster.the_leader()
        self.late, self.other = self.cluster.followers()

    def leave_behind(self, entries_count: int = 60) -> None:
        """`late` is killed, and what it misses is compacted away."""
        self.late.crash()
        for number in range(entries_count // 20):
            self.cluster.write_many(20, prefix=f"p{number}-")
            self.cluster.run(0.1)
        self.assertGreater(self.first_index(self.leader), self.leader.service.status().followers["node1"].match_index)

    def first_index(self, member: Member) -> int:
        return member.service.status().first_index

    def listen(self, words: str) -> list[LogEvent]:
        """The lines of the operators' log that say this, from now on."""
        said: list[LogEvent] = []

        def hear(line: LogEvent) -> None:
            if words in line.get("log_format", ""):
                said.append(line)

        globalLogPublisher.addObserver(hear)
        self.addCleanup(globalLogPublisher.removeObserver, hear)
        return said

    def all_agree(self) -> None:
        self.cluster.settle()
        self.assertEqual((3, 1), (len(self.cluster.running()), len(self.cluster.states())))


class TakingTests(Snapshots):
    """The log does not grow for ever."""

    @pytest.mark.scenario("S2")
    def test_taken_and_compacted(self) -> None:
        """Entries go when the snapshot is durable, and some stay behind it for who is a little slow."""
        self.cluster.write_many(45)
        self.cluster.run(0.1)
        status = self.leader.service.status()
        self.assertGreaterEqual(status.snapshot_index, 40)
        self.assertEqual(status.snapshot_index - EAGER.kept_entries_count + 1, status.first_index)
        self.assertIn(self.leader.storage.recover().base.index, range(1, status.first_index + 1))

    @pytest.mark.scenario("S2")
    def test_nothing_goes_before_the_snapshot_is_durable(self) -> None:
        """A power cut in between must find the entries."""
        first_index = self.first_index(self.leader)
        self.leader.background.hang()
        self.cluster.write_many(45)
        self.cluster.run(1.0)
        self.assertEqual(first_index, self.first_index(self.leader))
        self.leader.background.resume()
        self.cluster.run(0.1)
        self.assertGreater(self.first_index(self.leader), first_index)

    def test_a_follower_does_not_wait_until_the_next_snapshot_is_written(self) -> None:
        """Writing one of a million keys beside a load takes longer than a transfer may be without progress."""
        received = self.listen("received a snapshot")
        self.leave_behind()
        self.leader.background.hang()
        self.cluster.write_many(45)
        self.late.start()
        self.cluster.run(2.0)
        self.assertEqual(1, len(received))
        self.leader.background.resume()
        self.all_agree()

    @pytest.mark.scenario("R8")
    def test_restart_from_a_snapshot(self) -> None:
        """The state machine is whole before anything is answered from it."""
        self.cluster.write_many(45)
        self.cluster.run(0.1)
        self.late.crash()
        self.late.start()
        snapshot_index = self.late.service.status().snapshot_index
        self.assertGreaterEqual(snapshot_index, 20)
        self.assertEqual((snapshot_index, "0"), (self.late.service.status().applied_index, self.late.get("k0")))
        self.all_agree()

    @pytest.mark.scenario("D4")
    def test_no_room_for_a_snapshot(self) -> None:
        """The node goes on with its log and tries again later."""
        first_index = self.first_index(self.leader)
        write, tried = self.leader.storage.write_snapshot, []

        def full(*arguments: object) -> None:
            tried.append(arguments)
            raise StorageFull("no space left")

        self.leader.storage.write_snapshot = full
        self.cluster.write_many(45)
        self.cluster.run(SNAPSHOT_RETRY_SECONDS / 2)
        self.assertEqual((1, first_index, []), (len(tried), self.first_index(self.leader), self.leader.halted))
        self.leader.storage.write_snapshot = write
        self.cluster.run(SNAPSHOT_RETRY_SECONDS)
        self.assertGreater(self.first_index(self.leader), first_index)

    @pytest.mark.scenario("D1")
    def test_a_snapshot_that_cannot_be_synced_stops_the_node(self) -> None:
        """After a failed fsync, the content of the disk is unknown."""

        def failed(*arguments: object) -> None:
            raise StorageFailed("fsync: EIO")

        self.leader.storage.write_snapshot = failed
        self.cluster.write_many(45)
        self.cluster.run(0.1)
        self.assertEqual(1, len(self.leader.halted))


class SendingTests(Snapshots):
    """A lagging follower receives a snapshot in chunks."""

    def test_the_file_of_a_sent_snapshot_is_closed(self) -> None:
        """Also if the follower dies during the transfer. An open file needs its disk space until the process ends."""
        opened: list[SnapshotFile] = []
        closed: list[SnapshotFile] = []
        open_snapshot, close = self.leader.storage.open_snapshot, SnapshotFile.close
        self.leader.storage.open_snapshot = lambda: (opened.append(open_snapshot()), opened[-1])[1]
        self.patch(SnapshotFile, "close", lambda reader: (closed.append(reader), close(reader)))
        self.leave_behind()
        self.late.start()
        self.cluster.run_until(lambda: len(opened) == 1, "a transfer has begun")
        self.late.crash()
        self.cluster.run(2 * SNAPSHOT_TRANSFER_TIMEOUT_SECONDS)
        self.late.start()
        self.all_agree()
        self.cluster.run(1.0)
        self.assertGreaterEqual(len(opened), 2)
        self.assertEqual(opened, closed)

    @pytest.mark.scenario("S10")
    def test_a_follower_catches_up_in_bounded_chunks(self) -> None:
        """In many chunks, none of them larger than it may be, at most one on its way."""
        self.leave_behind()
        sizes: list[int] = []
        self.watch(lambda message: sizes.append(len(message.data)) if isinstance(message, SnapshotChunk) else None)
        self.late.start()
        self.all_agree()
        self.assertGreater(len(sizes), 10)
        self.assertEqual(SMALL_CHUNK_BYTES, max(sizes))

    def watch(self, look: Callable[[object], None]) -> None:
        def passing(envelope: Envelope | ChunkEnvelope) -> bool:
            look(envelope.message)
            return True

        self.cluster.network.lets_pass = passing

    @pytest.mark.scenario("S16")
    def test_afterwards_the_log_suffices(self) -> None:
        """One snapshot, then entries: not a snapshot for every few entries."""
        self.leave_behind()
        begun: list[int] = []

        def look(message: object) -> None:
            if isinstance(message, SnapshotChunk) and message.offset == 0:
                begun.append(message.snapshot.index)

        self.watch(look)
        self.late.start()
        self.all_agree()
        self.cluster.write_many(10)
        self.all_agree()
        self.assertEqual(1, len(begun))

    @pytest.mark.scenario("S8")
    def test_a_snapshot_arrives_intact_over_a_bad_network(self) -> None:
        """Chunks and answers are lost, copied and reordered; the file that arrives is the file that was sent."""
        self.leave_behind()
        self.cluster.network.faults = Faults(loss_chance=0.15, duplicate_chance=0.3, delay_seconds=(0.001, 0.05))
        self.late.start()
        self.cluster.run(20.0)
        self.cluster.network.faults = Faults()
        self.all_agree()

    def test_the_last_acknowledgement_is_lost(self) -> None:
        """The follower has installed the snapshot, and its node's answer never comes: the leader asks until it does."""
        self.leave_behind()
        self.cluster.network.lets_pass = losing(InstallSnapshotResponse, 0.8, Random(3))
        self.late.start()
        self.all_agree()

    @pytest.mark.scenario("S5")
    def test_sent_means_installed(self) -> None:
        """The transfer is reported when the follower has caught up, not when the file has arrived."""
        self.leave_behind()
        said = self.listen("sent a snapshot")
        self.late.start()
        late = self.late.service._runtime
        assert late is not None
        self.cluster.run_until(lambda: not late.snapshot_receiver.is_idle, "it has begun")
        self.late.writer.hang()
        self.cluster.run(5.0)
        self.assertEqual((True, []), (late.snapshot_receiver.is_idle, said))
        self.late.writer.resume()
        self.all_agree()
        self.cluster.run(1.0)
        self.assertEqual(1, len(said))

    @pytest.mark.scenario("S8", "S9")
    def test_the_leader_changes_in_the_middle(self) -> None:
        """The new one begins again, and the old one's late chunks do no harm."""
        self.leave_behind()
        self.late.start()
        late = self.late.service._runtime
        assert late is not None
        self.cluster.run_until(lambda: not late.snapshot_receiver.is_idle, "it has begun")
        self.cluster.network.isolate(self.leader.node_id, self.cluster.members)
        self.cluster.elect(other_than=self.leader)
        self.cluster.write_many(30, prefix="new")
        self.cluster.network.heal()
        self.all_agree()

    @pytest.mark.scenario("S9")
    def test_either_side_dies_at_any_chunk(self) -> None:
        """The partial transfer is discarded, and a later attempt succeeds."""
        self.leave_behind()
        for number in range(1, 12):
            victim = self.leader if number % 4 == 0 else self.late
            chunks: list[object] = []
            self.watch(lambda message, chunks=chunks: chunks.append(message) if isinstance(message, SnapshotChunk) else None)
            if not self.late.transport.is_listening:
                self.late.start()
            self.cluster.run_until(lambda chunks=chunks, number=number: len(chunks) >= number, f"chunk {number}")
            victim.crash()
            self.cluster.run(0.05)
            if victim is self.leader:
                victim.start()
                self.cluster.elect()
                self.late.crash()
                self.leader = self.cluster.the_leader()
        if not self.late.transport.is_listening:
            self.late.start()
        self.all_agree()

    @pytest.mark.scenario("S7")
    def test_writes_go_on_meanwhile(self) -> None:
        """What is committed while a snapshot is received, installed and read in is there afterwards, once."""
        self.leave_behind()
        self.late.start()
        late = self.late.service._runtime
        assert late is not None
        seen_restoring = False
        for number in range(100):
            outcome = Outcome(self.leader.service.propose(set_command(f"m{number}", "v")))
            self.cluster.run(0.01)
            self.assertIsNone(outcome.error)
            seen_restoring = seen_restoring or late.applier.is_restoring or not late.snapshot_receiver.is_idle
        self.assertTrue(seen_restoring)
        self.all_agree()

    @pytest.mark.scenario("S17")
    def test_one_snapshot_is_enough_while_clients_write(self) -> None:
        """The leader takes several snapshots during the transfer, and keeps the log that the follower needs after it."""
        self.leave_behind()
        received = self.listen("received a snapshot")
        self.late.start()
        for number in range(300):
            Outcome(self.leader.service.propose(set_command(f"k{number % 50}", "v")))
            self.cluster.run(0.01)
        leader, late = self.leader.service.status(), self.late.service.status()
        self.assertLess(leader.last.index - late.last.index, 5)
        self.assertEqual(1, len(received))
        self.cluster.run(0.2)
        self.cluster.write_many(25, prefix="later")
        self.cluster.run(0.1)
        status = self.leader.service.status()
        self.assertEqual(
            status.snapshot_index - EAGER.kept_entries_count + 1, status.first_index, "nothing more is kept afterwards"
        )

    @pytest.mark.scenario("S11")
    def test_a_follower_that_does_not_answer_is_given_up(self) -> None:
        """It holds up neither the leader's own snapshots nor anything else, and may try again."""
        self.leave_behind()
        self.cluster.network.lets_pass = lambda envelope: not isinstance(envelope.message, SnapshotChunkResponse)
        self.late.start()
        leader = self.leader.service._runtime
        assert leader is not None
        self.cluster.run_until(lambda: len(leader.snapshot_sender) == 1, "sending has begun")
        before = self.leader.service.status().snapshot_index
        self.cluster.write_many(45)
        self.cluster.run(1.0)
        self.assertGreater(self.leader.service.status().snapshot_index, before)
        with patch.object(leader.node, "snapshot_failed", wraps=leader.node.snapshot_failed) as failed:
            self.cluster.run(SNAPSHOT_TRANSFER_TIMEOUT_SECONDS + 1.0)
        failed.assert_called_with(self.late.node_id)
        self.cluster.network.lets_pass = lambda envelope: True
        self.all_agree()

    def test_a_snapshot_that_cannot_be_read_is_not_sent_in_a_tight_circle(self) -> None:
        """The leader says so and tries again now and then; it does not spin."""
        self.leave_behind()
        opened: list[object] = []

        def broken() -> None:
            opened.append(None)
            raise LogCorrupted("a flipped bit")

        opener, self.leader.storage.open_snapshot = self.leader.storage.open_snapshot, broken
        self.late.start()
        self.cluster.run(5.0)
        self.assertTrue(1 <= len(opened) <= 11, len(opened))
        self.leader.storage.open_snapshot = opener
        self.all_agree()

    def test_a_damaged_snapshot_is_refused_and_sent_again(self) -> None:
        """A file that does not verify is refused and sent again; it never becomes visible."""
        self.leave_behind()
        damaged: list[int] = []
        send_chunk = self.leader.transport.send_chunk

        def damaging(envelope: ChunkEnvelope) -> None:
            message = envelope.message
            if isinstance(message, SnapshotChunk) and message.offset == 500 and not damaged:
                damaged.append(message.offset)
                data = bytes([message.data[0] ^ 1]) + message.data[1:]
                message = SnapshotChunk(message.term, message.snapshot, message.offset, message.total_bytes, data)
            send_chunk(ChunkEnvelope(envelope.sender, envelope.to, message))

        self.leader.transport.send_chunk = damaging  # type: ignore[method-assign]
        replaced = self.listen("replacing a damaged snapshot")
        self.late.start()
        self.all_agree()
        self.assertEqual(([500], []), (damaged, self.late.halted))
        self.assertEqual([], replaced)

    @pytest.mark.scenario("S13")
    def test_two_snapshots_in_short_order(self) -> None:
        """A second snapshot waits while the first is installed, so that a save installs exactly the snapshot that it names."""
        self.leave_behind()
        self.late.start()
        late = self.late.service._runtime
        assert late is not None
        self.cluster.run_until(lambda: not late.snapshot_receiver.is_idle, "it has begun")
        self.late.writer.hang()
        self.cluster.run_until(lambda: late.snapshot_receiver.is_idle, "it has arrived")
        self.cluster.write_many(45, prefix="later")
        self.cluster.run(2 * ELECTION_TIMEOUT_SECONDS)
        self.late.writer.resume()
        self.all_agree()
        self.assertEqual([], self.late.halted)

    @pytest.mark.scenario("S13")
    def test_a_second_snapshot_while_the_first_is_loaded(self) -> None:
        """The log that it needs has become too long to keep. The save of the second one takes longer than the load."""
        self.patch(state_machine, "NEEDED_ENTRIES_COUNT", 1)
        self.leave_behind()
        self.late.start()
        late = self.late.service._runtime
        assert late is not None
        self.cluster.run_until(lambda: not late.snapshot_receiver.is_idle, "the first transfer has begun")
        self.late.background.hang()
        self.cluster.run_until(lambda: late.applier.is_behind and late.snapshot_receiver.is_idle, "it has arrived")
        self.cluster.run(0.01)
        first = late.applier._restore
        self.cluster.network.isolate(self.late.node_id, self.cluster.members)
        self.cluster.write_many(45, prefix="later")
        self.cluster.run(0.3)
        self.cluster.network.heal()
        self.cluster.run_until(lambda: not late.snapshot_receiver.is_idle, "the second transfer has begun")
        self.late.writer.hang()
        self.cluster.run_until(lambda: late.applier._restore is not first, "it has arrived")
        self.late.background.resume()
        self.cluster.run(0.05)
        self.late.writer.resume()
        self.all_agree()
        self.assertEqual([], self.late.halted)

    def test_no_room_for_a_received_snapshot(self) -> None:
        """The leader is notified, and tries again until there is room."""
        self.leave_behind()
        self.late.start()
        receive = self.late.storage.receive_snapshot

        def full(snapshot: object) -> None:
            raise StorageFull("no space left")

        self.late.storage.receive_snapshot = full
        node = self.leader.service._runtime.node  # type: ignore[union-attr]
        with patch.object(node, "snapshot_failed", wraps=node.snapshot_failed) as failed:
            self.cluster.run(3.0)
        failed.assert_called_with(self.late.node_id)
        self.assertEqual((None, []), (self.late.get("p0-0"), self.late.halted))
        self.late.storage.receive_snapshot = receive
        self.all_agree()


class DamagedFileTests(Snapshots):
    """The leader's own snapshot file is damaged while it runs, and its memory still has the intact state."""

    def setUp(self) -> None:
        self.disks = {f"node{number}": SimulatedDisk() for number in range(3)}
        member = Cluster.member

        def member_with_disk(cluster: Cluster, node_id: str) -> Member:
            return member(cluster, node_id, storage=Storage(self.disks[node_id], "node", CLUSTER_ID, 1, padding_bytes=0))

        with patch.object(Cluster, "member", member_with_disk):
            super().setUp()
        self.leave_behind()
        self.reports = self.listen("replacing a damaged snapshot")

    def damage_and_heal(self) -> None:
        disk = self.disks[self.leader.node_id]
        path = max(path for path in disk.contents() if "/snapshots/" in path)
        data = bytearray(disk.contents()[path])
        data[len(data) // 2] ^= 1
        disk.put(path, bytes(data))
        self.late.start()
        self.all_agree()
        [report] = self.reports
        self.assertEqual(self.leader.node_id, report["node"])
        self.assertIn(path, report["reason"])
        self.leader.crash()
        self.leader.start()
        self.all_agree()

    def test_a_snapshot_of_a_later_entry_replaces_it(self) -> None:
        self.cluster.write_many(1, prefix="after")
        self.assertGreater(self.leader.service.status().commit_index, self.leader.service.status().snapshot_index)
        self.damage_and_heal()

    def test_a_quiet_leader_writes_the_same_snapshot_again(self) -> None:
        while self.leader.service.status().commit_index > self.leader.service.status().snapshot_index:
            self.cluster.write_many(1, prefix="after")
            self.cluster.run(0.1)
        self.damage_and_heal()

    def test_a_follower_with_a_full_disk_does_not_make_the_leader_read_its_file(self) -> None:
        disk = self.disks[self.late.node_id]
        rejections = self.listen("aborted sending a snapshot")
        self.late.start()
        disk.capacity_bytes = sum(map(len, disk.contents().values())) + 3 * SMALL_CHUNK_BYTES
        with patch.object(SnapshotFile, "verify") as verify:
            self.cluster.run_until(lambda: len(rejections) >= 3, "the follower rejects the snapshot")
        verify.assert_not_called()
        disk.capacity_bytes = None
        self.all_agree()
        self.assertEqual([], self.reports)


class LeadershipTests(Snapshots):
    """A large snapshot takes long to load. Meanwhile the node has the whole log, and could not serve a single client."""

    def setUp(self) -> None:
        super().setUp()
        self.leave_behind()
        self.late.start()
        late = self.late.service._runtime
        assert late is not None
        self.cluster.run_until(lambda: not late.snapshot_receiver.is_idle, "it has begun")
        self.late.background.hang()
        self.cluster.run_until(lambda: late.applier.is_behind and late.snapshot_receiver.is_idle, "it is being loaded")
        self.cluster.run(1.0)

    def assert_served_by(self, member: Member) -> None:
        """That node leads, and does so long before the other one has loaded the snapshot."""
        self.cluster.run_until(lambda: member.role is Role.LEADER, "another leads", 4 * ELECTION_TIMEOUT_SECONDS)
        self.assertIsNone(self.cluster.write("a", "1").error)
        self.late.background.resume()
        self.cluster.settle()

    @pytest.mark.scenario("T7")
    def test_a_leader_that_stops_hands_over_to_the_other(self) -> None:
        """As in a rolling restart."""
        stopped = Outcome(self.leader.service.stopService())
        self.cluster.run_until(lambda: stopped.is_over, "stopped")
        self.assert_served_by(self.other)

    @pytest.mark.scenario("T7")
    def test_the_other_is_elected(self) -> None:
        """It does not matter which node times out first."""
        for member in (self.late, self.other):
            running = member.service._runtime
            assert running is not None
            running.node.state.randomized_election_timeout_ticks = 21 if member is self.late else 39
        self.leader.crash()
        self.assert_served_by(self.other)

    @pytest.mark.scenario("T7")
    def test_transfer_to_it_is_refused(self) -> None:
        """With the reason, and the leader stays."""
        asked = self.cluster.wait_for(self.leader.service.change_member(MemberChange.TRANSFER, self.late.node_id))
        self.assertIn("still loading a snapshot", str(asked.error))
        self.assert_served_by(self.leader)

    @pytest.mark.scenario("T7")
    def test_as_a_leader_it_refuses_writes(self) -> None:
        """It leads because all other voters were down. It refuses writes that it cannot apply."""
        late = self.late.service._runtime
        assert late is not None
        with self.assertRaisesRegex(ProposalDropped, "still loading a snapshot"):
            late._check_capacity(b"{}")


class OvertakenTests(Snapshots):
    """Our own snapshot and a received one at the same time."""

    @pytest.mark.scenario("S15")
    def test_an_overtaken_local_snapshot_is_discarded(self) -> None:
        """A snapshot of our own that is still being written counts for nothing when a received one went past it."""
        self.late.background.hang()
        self.cluster.write_many(25)
        self.cluster.run(0.1)
        own_index = self.late.service.status().applied_index
        late = self.late.service._runtime
        assert late is not None
        jobs = list(self.late.background._jobs)
        self.assertEqual(1, len(jobs))
        self.late.background._jobs.clear()
        self.cluster.network.isolate(self.late.node_id, self.cluster.members)
        self.cluster.write_many(45, prefix="later")
        self.cluster.run(0.1)
        self.cluster.network.heal()
        self.late.background.resume()
        self.all_agree()
        received_index = self.late.service.status().snapshot_index
        self.assertGreater(received_index, own_index)
        said = self.listen("took a snapshot")
        self.late.background._jobs.extend(jobs)
        self.late.background._go_on()
        self.cluster.run(0.1)
        self.assertEqual((received_index, []), (self.late.service.status().snapshot_index, self.late.halted))
        self.assertEqual([], said)
        self.cluster.write_many(45, prefix="more")
        self.cluster.run(0.5)
        self.assertGreater(self.late.service.status().snapshot_index, received_index)
