"""The slow tests that belong to tests/peers/test_transport.py."""

from __future__ import annotations

import random

import pytest
from twisted.internet.defer import succeed

from hraft.peers.connection import PEER_QUEUE_BYTES
from hraft.peers.interface import (
    ForwardedResult,
    ReadIndex,
)
from hraft.peers.wire import encode_message, serialized
from hraft.raft.types import AppendEntriesResponse, TimeoutNow
from tests.peers.transport_cases import HostilePeerCase
from tests.support.fake_network import connect_raw_peer, hello_bytes


class HostilePeerTests(HostilePeerCase):
    @pytest.mark.scenario("O10")
    def test_random_bytes_cause_no_unhandled_error(self) -> None:
        """Valid messages with random bytes changed cause no logged error."""
        chance = random.Random(7)
        good = [encode_message(TimeoutNow(3)), encode_message(AppendEntriesResponse(1, True, 2)), hello_bytes()]
        good.append(serialized({b"_command": b"ForwardReadIndex", b"_ask": b"5"}))
        for _ in range(300):
            stranger, connection = connect_raw_peer(self.network, self.node) if chance.random() < 0.3 else self.greeted()
            data = bytearray(b"".join(chance.choices(good, k=3)))
            for _ in range(chance.randint(1, 4)):
                data[chance.randrange(len(data))] = chance.randrange(256)
            stranger.write(bytes(data))
            self.network.flush()
            connection.cut()
            self.network.flush()
        self.assertEqual([], self.flushLoggedErrors())
        for _, _, deferred in self.node.requests:
            deferred.callback(ReadIndex(1))

    @pytest.mark.scenario("O5")
    def test_answers_to_a_peer_that_does_not_read_are_bounded(self) -> None:
        """It may ask as fast as it likes."""
        self.node.answer = lambda sender, request: succeed(ForwardedResult(1, b'"' + b"x" * 1_000_000 + b'"'))
        self.connection.server_wire.is_stuck = True
        ask = serialized({b"_command": b"ForwardProposal", b"_ask": b"2", b"command": b"1"})
        for _ in range(100):
            self.write(ask)
        held_bytes = self.connection.server_wire.held_bytes + self.connection.server.queued_bytes
        self.assertLessEqual(held_bytes, PEER_QUEUE_BYTES + 200_000)
        self.connection.server_wire.is_stuck = False
