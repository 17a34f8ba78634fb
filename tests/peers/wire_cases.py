"""What the tests of the wire format share with each other, and with the fuzz targets."""

from collections.abc import Iterable
from typing import Any
from unittest import mock

from twisted.internet.defer import Deferred
from twisted.internet.task import Clock
from twisted.internet.testing import StringTransport

from hraft.peers import connection, wire
from hraft.peers.connection import PeerConnection, Purpose
from hraft.peers.interface import PeerIdentity, Receivers
from hraft.peers.wire import PEER_FRAME_BYTES, BoxParser
from hraft.raft import types
from hraft.raft.codec import new_entry
from hraft.raft.types import Configuration, Entry, EntryKind, Snapshot

LIMIT_BYTES = 4096


SNAPSHOT = Snapshot(9, 3, Configuration(voters={"n1": "n1:1"}, learners={"n2": "n2:1"}, removed=("n0",)))


def entry(index: int, term: int = 7, size_bytes: int = 20) -> Entry:
    return new_entry(index, term, EntryKind.COMMAND, b'"' + b"x" * (size_bytes - 2) + b'"')


def any_append(terms: tuple[int, int, int, int], sizes: list[int]) -> types.AppendEntries:
    term, prev_index, commit, read_round = terms
    entries = tuple(entry(prev_index + 1 + number, term, size) for number, size in enumerate(sizes))
    return types.AppendEntries(term, prev_index, term, entries, commit, read_round)


def box_of(message: Any) -> dict[bytes, bytes]:
    (box,) = BoxParser(PEER_FRAME_BYTES).feed(wire.encode_message(message))
    return box


def received(packets: Iterable[bytes], is_after_hello: bool = True) -> list[tuple[str, Any]]:
    """Return all that a connection passes on when it receives these packets, and its reason for closing, if it closes."""
    events: list[tuple[str, Any]] = []

    class Connection(PeerConnection):
        def abort(self, reason: str) -> None:
            events.append(("closed", reason))
            super().abort(reason)

        def ampBoxReceived(self, box: Any) -> None:
            events.append(("request", box))

    receivers = Receivers(
        messages=lambda envelopes: events.extend(("message", each.message) for each in envelopes),
        chunk=lambda envelope: events.append(("chunk", envelope.message)),
        request=lambda sender, request: Deferred(),
        arriving=lambda sender: events.append(("arriving", sender)),
    )
    receiver = Connection(Clock(), PeerIdentity("c1", "n1", "n1:80"), receivers)
    receiver.makeConnection(StringTransport())
    if is_after_hello:
        receiver.complete_handshake(PeerIdentity("c1", "n2", "n2:80"), Purpose.MESSAGES)
    for packet in packets:
        receiver.dataReceived(packet)
    return events


def received_by_general_parser(packets: Iterable[bytes]) -> list[tuple[str, Any]]:
    """Return the result of `received` for a connection without the fast path."""
    with mock.patch.object(connection, "match_common_message", lambda data, start: None):
        return received(packets)
