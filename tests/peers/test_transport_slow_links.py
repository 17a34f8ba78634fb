"""A connection that is slow: it stays open, tells what it still carries, and reports the parts that arrive."""

import msgspec
from twisted.internet.defer import succeed

from hraft.peers.connection import PEER_IDLE_TIMEOUT_SECONDS, PEER_LARGE_BYTES, PEER_PING_INTERVAL_SECONDS
from hraft.peers.interface import SNAPSHOT_CHUNK_BYTES, ChunkEnvelope, ForwardedResult, ForwardProposal, SnapshotChunk
from hraft.raft.codec import new_entry
from hraft.raft.types import AppendEntries, Configuration, EntryKind, Envelope, Snapshot
from tests.support.fake_network import Connection, PeersTestCase

SNAPSHOT = Snapshot(9, 3, Configuration(voters={"n1": "n1:1"}))
CHUNK = ChunkEnvelope("n1", "n2", SnapshotChunk(3, SNAPSHOT, 0, 10**6, b"x" * SNAPSHOT_CHUNK_BYTES))
ENTRIES = Envelope("n1", "n2", AppendEntries(1, 0, 0, (new_entry(1, 1, EntryKind.COMMAND, b'"%b"' % (b"x" * 50_000)),), 0))
HEARTBEAT = Envelope("n1", "n2", AppendEntries(1, 1, 1, (), 0))


class SlowLinkTests(PeersTestCase):
    def setUp(self) -> None:
        super().setUp()
        self.one, self.two = self.network.node("n1"), self.network.node("n2", starts=False)
        self.arriving: list[str] = []
        self.two.transport.start(msgspec.structs.replace(self.two.receivers, arriving=self.arriving.append))

    def connect(self) -> Connection:
        """Let n1 dial n2."""
        self.one.transport.set_peers({"n2": "n2:1"})
        self.network.flush()
        return self.network.connections[-1]

    def trickle(self, connection: Connection, seconds: float) -> None:
        """Pass on 1,000 bytes each second from the node that has dialled, and everything in the other direction."""
        wire = connection.client_wire
        wire.is_stuck = True
        for _ in range(round(seconds / 0.1)):
            held = b"".join(wire.stream)
            wire.stream = [held[100:]]
            connection.server.dataReceived(held[:100])
            self.network.advance(0.1)
        wire.is_stuck = False

    def send_chunk(self) -> Connection:
        """Send a chunk on a connection that is open already."""
        self.connect()
        self.one.transport.send_chunk(CHUNK)
        self.network.advance(2 * PEER_PING_INTERVAL_SECONDS)
        self.one.transport.send_chunk(CHUNK)
        return self.network.connections[-1]

    def test_a_connection_stays_open_while_one_message_takes_long(self) -> None:
        """The pings of the sender wait behind that message."""
        connection = self.connect()
        self.one.transport.send(ENTRIES)
        self.trickle(connection, 3 * PEER_IDLE_TIMEOUT_SECONDS)
        self.network.flush()
        self.assertEqual([ENTRIES], self.two.messages)

    def test_only_incomplete_messages_are_reported_as_arriving(self) -> None:
        """The pings of a node that no longer leads must not keep its followers from campaigning."""
        connection = self.connect()
        self.one.transport.send(HEARTBEAT)
        self.network.advance(2.0)
        self.assertEqual([], self.arriving)
        self.one.transport.send(ENTRIES)
        self.trickle(connection, 0.3)
        self.assertEqual(["n1"] * 3, self.arriving)

    def test_a_chunk_is_carried_until_it_has_arrived(self) -> None:
        self.trickle(self.send_chunk(), 2 * PEER_IDLE_TIMEOUT_SECONDS)
        self.assertTrue(self.one.transport.is_chunk_in_flight("n2"))
        self.network.advance(2 * PEER_PING_INTERVAL_SECONDS)
        self.assertEqual([CHUNK, CHUNK], self.two.chunks)
        self.assertFalse(self.one.transport.is_chunk_in_flight("n2"))

    def test_an_earlier_ping_says_nothing_about_a_chunk(self) -> None:
        connection = self.send_chunk()
        connection.server_wire.is_stuck = True
        self.network.advance(2 * PEER_PING_INTERVAL_SECONDS)
        connection.server_wire.is_stuck, connection.client_wire.is_stuck = False, True
        self.one.transport.send_chunk(CHUNK)
        self.network.flush()
        self.assertTrue(self.one.transport.is_chunk_in_flight("n2"))

    def test_a_chunk_is_carried_while_it_waits_for_the_handshake(self) -> None:
        self.connect()
        self.one.transport.send_chunk(CHUNK)
        self.assertTrue(self.one.transport.is_chunk_in_flight("n2"))

    def test_a_chunk_is_lost_with_its_connection(self) -> None:
        self.send_chunk().cut()
        self.network.flush()
        self.assertFalse(self.one.transport.is_chunk_in_flight("n2"))

    def test_a_new_connection_is_used_when_the_old_one_carries_nothing(self) -> None:
        """A follower would refuse a heartbeat that has overtaken entries, and get them again."""
        self.two.transport.set_peers({"n1": "n1:1"})
        self.network.flush()
        [accepted] = self.network.connections
        accepted.server_wire.is_stuck = True
        self.one.transport.send(ENTRIES)
        self.connect()
        self.one.transport.send(HEARTBEAT)
        self.network.flush()
        accepted.server_wire.is_stuck = False
        self.network.advance(2 * PEER_PING_INTERVAL_SECONDS)
        self.assertEqual([ENTRIES, HEARTBEAT], self.two.messages)
        accepted.vanish()
        self.one.transport.send(HEARTBEAT)
        self.network.flush()
        self.assertEqual([ENTRIES, HEARTBEAT, HEARTBEAT], self.two.messages)

    def test_a_large_response_does_not_move_messages_to_its_connection(self) -> None:
        """They would overtake the entries on the connection that this node has dialled."""
        dialled = self.connect()
        self.two.transport.set_peers({"n1": "n1:1"})
        self.network.flush()
        dialled.client_wire.is_stuck = True
        self.one.transport.send(ENTRIES)
        result = ForwardedResult(1, b'"%b"' % (b"x" * PEER_LARGE_BYTES))
        self.one.answer = lambda sender, request: succeed(result)
        asked = self.two.transport.call("n1", ForwardProposal(b"{}", 1))
        self.network.flush()
        self.assertEqual(result, self.successResultOf(asked))
        self.one.transport.send(HEARTBEAT)
        self.network.flush()
        dialled.client_wire.is_stuck = False
        self.network.flush()
        self.assertEqual([ENTRIES, HEARTBEAT], self.two.messages)
