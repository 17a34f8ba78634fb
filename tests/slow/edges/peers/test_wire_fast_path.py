"""The slow tests that belong to tests/peers/test_wire_fast_path.py."""

from __future__ import annotations

from itertools import accumulate, pairwise
from typing import Any

from hypothesis import given, settings
from hypothesis import strategies as st

from hraft.peers.wire import encode_any_message, encode_message, serialized
from hraft.raft.types import AppendEntries, AppendEntriesResponse, TimeoutNow
from tests.peers.wire_cases import entry, received, received_by_general_parser

#: Numbers of each length, including some that are too large for a message.
numbers = st.integers(0, 19).flatmap(lambda digits_count: st.integers(0, 10**digits_count))
entries = st.lists(st.builds(entry, st.integers(1, 999), size_bytes=st.integers(2, 300)), max_size=3).map(tuple)
messages = st.one_of(
    st.builds(AppendEntries, numbers, numbers, numbers, entries, numbers, numbers),
    st.builds(AppendEntriesResponse, numbers, st.just(True), numbers, numbers, last_log_index=numbers, read_round=numbers),
    st.builds(AppendEntriesResponse, numbers, st.booleans(), *[numbers] * 6, st.booleans()),
    st.builds(TimeoutNow, numbers),
)
boxes = messages.map(encode_message)


@st.composite
def damaged_boxes(draw: st.DrawFn) -> bytes:
    data = draw(boxes)
    start = draw(st.integers(0, len(data)))
    end = start + draw(st.integers(0, 2))
    return data[:start] + draw(st.sampled_from([b"", b"\0", b"\1", b"0", b"\n"]) | st.binary(max_size=2)) + data[end:]


@st.composite
def packets(draw: st.DrawFn) -> list[bytes]:
    """Return a stream of valid boxes, damaged boxes and arbitrary bytes, which is divided between and within the boxes."""
    ping = st.just(serialized({b"_ask": b"1", b"_command": b"Ping"}))
    parts = draw(st.lists(st.one_of(boxes, damaged_boxes(), ping, st.binary(max_size=20)), min_size=1, max_size=5))
    stream = b"".join(parts)
    borders = st.sampled_from(list(accumulate(map(len, parts))))
    cuts = draw(st.sets(borders | st.integers(0, len(stream)), max_size=6))
    return [stream[start:end] for start, end in pairwise(sorted({0, *cuts, len(stream)}))]


@given(messages)
@settings(max_examples=100)
def test_both_paths_write_the_same_bytes(message: Any) -> None:
    assert encode_any_message(message) == encode_message(message)


@given(packets())
@settings(max_examples=300)
def test_both_paths_give_the_same_messages_or_the_same_error(sent: list[bytes]) -> None:
    assert received_by_general_parser(sent) == received(sent)


def test_both_paths_agree_if_any_one_byte_is_changed_removed_or_added() -> None:
    for message in (AppendEntries(7, 40, 6, (entry(41),), 39, 500), AppendEntriesResponse(7, True, 40, 41, 0, 0, 41, 500)):
        data = encode_message(message)
        for position, byte in enumerate(data):
            for replacement in (b"", b"\0", b"1", b"1%c" % byte, b"%c" % (byte ^ 1), b"%c" % (byte ^ 2)):
                packet = data[:position] + replacement + data[position + 1 :] + data
                assert received_by_general_parser([packet]) == received([packet])
