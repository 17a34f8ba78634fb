"""What test_connection.py shares with its slow tests in tests/slow/edges/peers."""

from __future__ import annotations

from tests.support.fake_network import PeersTestCase, connect_raw_peer


class StrangerCase(PeersTestCase):
    def setUp(self) -> None:
        super().setUp()
        self.node = self.network.node("n1")
        self.lines = self.logged()
        self.stranger, self.connection = connect_raw_peer(self.network, self.node)

    def write(self, data: bytes) -> None:
        self.stranger.write(data)
        self.network.flush()
