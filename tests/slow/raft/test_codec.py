"""The slow tests that belong to tests/raft/test_codec.py."""

from __future__ import annotations

from unittest import TestCase

from hypothesis import given, settings
from hypothesis import strategies as st

from hraft.errors import BadMessage
from hraft.raft import codec
from hraft.raft.types import Configuration, Entry, Snapshot
from tests.raft.codec_cases import configurations, entries, positions


class SpellingTests(TestCase):
    @given(entries)
    @settings(max_examples=200)
    def test_a_line_is_made_again_byte_for_byte(self, entry: Entry) -> None:
        """A follower appends the bytes it would have written itself, so logs can be compared as files."""
        line = entry.line
        self.assertEqual(line, codec.decode_entry(line).line)

    @given(st.lists(entries, max_size=5))
    @settings(max_examples=50)
    def test_many_read_back_in_order(self, many: list[Entry]) -> None:
        """A batch is its lines, one after the other, and nothing between them."""
        self.assertEqual(tuple(many), codec.decode_entries(codec.encode_entries(many)))

    @given(st.binary(max_size=60) | st.text(max_size=60).map(lambda text: text.encode("utf-8", "replace")))
    @settings(max_examples=200)
    def test_only_the_canonical_form_is_decoded(self, data: bytes) -> None:
        """Bytes from outside are an entry or a BadMessage: never another exception, never a second spelling."""
        try:
            entry = codec.decode_entry(data)
        except BadMessage:
            return
        self.assertEqual(data, entry.line)

    @given(entries, st.integers(0, 200), st.integers(0, 255))
    @settings(max_examples=300)
    def test_a_changed_byte_never_passes_for_another_spelling(self, entry: Entry, at: int, byte: int) -> None:
        """As above, near to what is right."""
        line = bytearray(entry.line)
        line[at % len(line)] = byte
        try:
            changed = codec.decode_entry(bytes(line))
        except BadMessage:
            return
        self.assertEqual(bytes(line), changed.line)


class ConfigurationTests(TestCase):
    @given(configurations())
    @settings(max_examples=100)
    def test_reads_back_with_its_members_in_order(self, configuration: Configuration) -> None:
        """The order is the order of joining, and the same on every node."""
        again = codec.decode_snapshot(codec.encode_snapshot(Snapshot(3, 2, configuration))).configuration
        self.assertEqual(configuration, again)
        self.assertEqual(list(configuration.members), list(again.members))

    @given(positions, positions, configurations())
    @settings(max_examples=50)
    def test_a_snapshot_describes_itself(self, index: int, term: int, configuration: Configuration) -> None:
        """The same description stands in a snapshot's file and in every chunk."""
        snapshot = Snapshot(index, term, configuration)
        self.assertEqual(snapshot, codec.decode_snapshot(codec.encode_snapshot(snapshot)))
