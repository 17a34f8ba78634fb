"""The slow tests that belong to tests/peers/test_wire.py."""

from __future__ import annotations

import random
from typing import Any
from unittest import TestCase

from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.protocols import amp

from hraft.errors import BadMessage
from hraft.peers import wire
from hraft.peers.interface import SnapshotChunk, SnapshotChunkResponse
from hraft.peers.wire import BoxParser, serialized
from hraft.raft import types
from tests.peers.wire_cases import LIMIT_BYTES, SNAPSHOT, any_append, box_of

boxes = st.dictionaries(st.binary(min_size=1, max_size=255), st.binary(max_size=300), max_size=5)


class BoxParserTests(TestCase):
    @given(st.lists(boxes, max_size=4), st.randoms(use_true_random=False))
    @settings(max_examples=100)
    def test_boxes_arrive_whole_however_the_stream_is_cut(self, sent: list[dict[bytes, bytes]], chance: random.Random) -> None:
        """TCP keeps no borders: boxes arrive whole however the stream is cut."""
        stream = b"".join(map(serialized, sent))
        parser, received, at = BoxParser(1 << 20), [], 0
        while at < len(stream):
            end = at + chance.randint(1, 400)
            received += parser.feed(stream[at:end])
            at = end
        self.assertEqual(sent, received)

    @given(boxes)
    @settings(max_examples=50)
    def test_twisted_reads_and_writes_the_same(self, box: dict[bytes, bytes]) -> None:
        """Any AMP implementation can talk to us: the format is AMP's, not ours."""
        self.assertEqual([box], [dict(read) for read in amp.parseString(serialized(box))] if box else [box])
        self.assertEqual([box], list(BoxParser(1 << 20).feed(amp.AmpBox(box).serialize())))

    @given(st.binary(max_size=200))
    @settings(max_examples=200)
    def test_garbage_is_boxes_or_one_error(self, data: bytes) -> None:
        """Nothing that a stream may hold raises anything else."""
        try:
            list(BoxParser(LIMIT_BYTES).feed(data))
        except BadMessage:
            pass


counts = st.integers(0, 2**63 - 1)


flags = st.booleans()


small = st.integers(1, 2**40)


any_message: st.SearchStrategy[Any] = st.one_of(
    st.builds(types.PreVote, counts, counts, counts),
    st.builds(types.PreVoteResponse, counts, flags),
    st.builds(types.RequestVote, counts, counts, counts, flags),
    st.builds(types.RequestVoteResponse, counts, flags),
    st.builds(any_append, st.tuples(small, small, small, small), st.lists(st.integers(2, 90_000), max_size=4)),
    st.builds(types.AppendEntriesResponse, counts, flags, counts, counts, counts, counts, counts, counts),
    st.builds(types.InstallSnapshotResponse, counts, counts),
    st.builds(types.TimeoutNow, counts),
    st.builds(SnapshotChunk, counts, st.just(SNAPSHOT), counts, counts, st.binary(max_size=200)),
    st.builds(SnapshotChunkResponse, counts, counts, counts, st.text(st.characters(exclude_categories=["Cs"]))),
)


class RoundTripTests(TestCase):
    @given(any_message)
    @settings(max_examples=200)
    def test_every_message_arrives_as_it_was(self, message: Any) -> None:
        """What a node means is what its peer reads."""
        self.assertEqual(message, wire.decode_message(box_of(message)))

    @given(any_message)
    @settings(max_examples=100)
    def test_amp_reads_the_same_box(self, message: Any) -> None:
        """The format is that of AMP, so its own parser finds the same keys and values."""
        (box,) = amp.parseString(wire.encode_message(message))
        self.assertEqual(dict(box), box_of(message))


class RefusalTests(TestCase):
    @given(st.binary(max_size=50), st.sampled_from(["term", "prev_log_index", "entries", "success", "_command", "refused"]))
    @settings(max_examples=200)
    def test_any_bytes_in_any_argument(self, value: bytes, name: str) -> None:
        """There is one error for all that may be wrong."""
        samples: list[Any] = [
            any_append((7, 3, 2, 1), [20]),
            types.AppendEntriesResponse(1, True, 2),
            SnapshotChunkResponse(7, 1, 2),
        ]
        for message in samples:
            try:
                wire.decode_message(box_of(message) | {name.encode(): value})
            except BadMessage:
                pass
