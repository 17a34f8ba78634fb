"""Random lives of a node: after any of them, the storage holds what the model does."""

from __future__ import annotations

from unittest import TestCase

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from hraft.raft.types import HardState
from hraft.simulation.machine.disk import SimulatedDisk
from hraft.storage.log import encode_batch
from tests.storage.storage_samples import (
    durable,
    entry,
    essence,
)


class AnyBytesTests(TestCase):
    @pytest.mark.scenario("D5", "D10")
    @settings(max_examples=300)
    @given(
        junk=st.one_of(
            st.binary(max_size=200),
            st.text(alphabet='{}[]":,0123456789\n\\ubatchindexterm', max_size=200).map(str.encode),
        )
    )
    def test_any_bytes_after_the_log_are_padding_or_a_torn_tail(self, junk: bytes) -> None:
        """Any bytes behind a sound log are padding or a torn tail: the log before them stays."""
        sound = encode_batch(1, HardState(1, "n1"), None, tuple(entry(index, 1) for index in (1, 2, 3)))
        disk = SimulatedDisk()
        disk.put("node/log/00000000000000000001-00000000000000000001.jsonl", sound + junk)
        found = durable(disk).recover()
        self.assertEqual((HardState(1, "n1"), 3), essence(found)[::3])
        self.assertEqual(bool(junk.strip(b"\n")), bool(found.notes))
