"""The slow tests that belong to tests/peers/test_connection.py."""

from __future__ import annotations

import pytest

from hraft import limits
from hraft.peers.connection import Purpose
from hraft.peers.listener import PEER_HELLO_TIMEOUT_SECONDS, PEER_LOGGED_REJECTIONS_COUNT, PEER_LOGGED_REJECTIONS_SECONDS
from hraft.peers.wire import serialized
from tests.peers.connection_cases import StrangerCase
from tests.support.fake_network import connect_raw_peer, hello_bytes


class StrangerTests(StrangerCase):
    @pytest.mark.scenario("O10", "O6")
    def test_connections_are_limited(self) -> None:
        """A peer can connect despite any number of unidentified connections, because it sends its hello at once."""
        said = self.network.node("n2")
        said.transport.set_peers({"n1": "n1:1"})
        self.network.flush()
        accepted = self.node.transport._accepted
        peer = accepted.connection_from("n2", Purpose.MESSAGES)
        assert peer is not None
        for _ in range(3 * limits.PEER_CONNECTIONS_COUNT):
            connect_raw_peer(self.network, self.node)
        self.network.flush()
        self.assertEqual((limits.PEER_CONNECTIONS_COUNT, True), (len(accepted.connections), peer.is_open))
        self.assertTrue(self.stranger.is_lost)
        self.assertEqual(1, len([line for line in self.lines if "which is the limit" in line]), self.lines)
        self.assertEqual(1, len([line for line in self.lines if "closed to make room for a new connection" in line]), self.lines)
        late, _ = connect_raw_peer(self.network, self.node)
        late.write(hello_bytes(node_id="n3"))
        self.network.flush()
        self.assertEqual("n1", late.boxes[0][b"node_id"].decode())
        self.network.advance(PEER_HELLO_TIMEOUT_SECONDS + 0.1, 0.5)
        self.assertGreater(3, len(accepted.connections), "the limit gives places back")

    @pytest.mark.scenario("O10")
    def test_repeated_hellos_do_not_fill_the_port(self) -> None:
        """At the limit, a peer keeps only its newest and its most active connection.

        If each connection belongs to a different peer, new connections are refused.
        """
        accepted = self.node.transport._accepted
        peer, _ = connect_raw_peer(self.network, self.node)
        peer.write(hello_bytes(node_id="n2"))
        for _ in range(2 * limits.PEER_CONNECTIONS_COUNT):
            stranger, _ = connect_raw_peer(self.network, self.node)
            stranger.write(hello_bytes(node_id="n2"))
            self.network.advance(0.01, 0.01)
            peer.write(serialized({b"_command": b"Ping", b"_ask": b"1"}))
            self.network.flush()
        self.assertEqual((limits.PEER_CONNECTIONS_COUNT, False), (len(accepted.connections), peer.is_lost))
        for number in range(2 * limits.PEER_CONNECTIONS_COUNT):
            stranger, _ = connect_raw_peer(self.network, self.node)
            stranger.write(hello_bytes(node_id=f"x{number}"))
            self.network.flush()
            if len(accepted.connections) == limits.PEER_CONNECTIONS_COUNT == len(accepted._by_peer):
                break
        self.assertIsNone(self.node.transport.factory.buildProtocol(None))

    def test_complaints_are_limited(self) -> None:
        """Made-up names must not fill our memory by way of what was logged about them, nor our disk by way of the log."""
        for number in range(3 * PEER_LOGGED_REJECTIONS_COUNT):
            stranger, _ = connect_raw_peer(self.network, self.node)
            stranger.write(hello_bytes(node_id=f"x{number}", cluster_id="c2"))
            self.network.flush()
        self.assertLessEqual(len(self.node.transport._accepted._logged_rejections), PEER_LOGGED_REJECTIONS_COUNT)
        self.assertLessEqual(len(self.lines), PEER_LOGGED_REJECTIONS_COUNT)
        before = len(self.lines)
        self.network.advance(PEER_LOGGED_REJECTIONS_SECONDS + 1, 1)
        stranger, _ = connect_raw_peer(self.network, self.node)
        stranger.write(hello_bytes(node_id="other", cluster_id="c2"))
        self.network.flush()
        self.assertEqual(before + 1, len(self.lines), "another minute, another word")
