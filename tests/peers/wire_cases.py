"""What test_wire.py shares with its slow tests in tests/slow/edges/peers."""

from __future__ import annotations

from typing import Any

from hraft.peers import wire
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
