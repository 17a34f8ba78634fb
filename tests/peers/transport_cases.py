"""What test_transport.py shares with its slow tests in tests/slow/edges/peers."""

from __future__ import annotations

from typing import Any

from tests.support.fake_network import Node, PeersTestCase, RawPeer, connect_raw_peer, hello_bytes


class HostilePeerCase(PeersTestCase):
    def setUp(self) -> None:
        super().setUp()
        self.node: Node = self.network.node("n1")
        self.lines = self.logged()
        self.stranger, self.connection = self.greeted()

    def greeted(self) -> tuple[RawPeer, Any]:
        stranger, connection = connect_raw_peer(self.network, self.node)
        stranger.write(hello_bytes())
        self.network.flush()
        return stranger, connection

    def write(self, data: bytes) -> None:
        self.stranger.write(data)
        self.network.flush()
