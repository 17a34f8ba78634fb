"""The target for a leader that sends a snapshot: the responses with which a follower chooses the next chunk."""

from twisted.internet.task import Clock

from hraft.errors import BadMessage
from hraft.peers.interface import SNAPSHOT_CHUNK_BYTES, SNAPSHOT_LARGE_CHUNK_BYTES, SnapshotChunkResponse
from hraft.peers.wire import decode_message, encode_message
from hraft.raft.types import Configuration, Snapshot
from tests.release.fuzz.peer_targets import boxes_in
from tests.release.fuzz.target import Target, expect, same
from tests.support.snapshot_senders import sender_of

_SNAPSHOT = Snapshot(9, 1, Configuration())
_TOTAL_BYTES = 8 * SNAPSHOT_LARGE_CHUNK_BYTES


def _responses(data: bytes) -> None:
    """The link has a long round trip and unlimited bandwidth, so the leader always wants to enlarge the chunks."""
    sender, sent = sender_of(_SNAPSHOT, _TOTAL_BYTES, [0.1], clock=Clock())
    sender.start("n2", _SNAPSHOT.term)
    is_refused = False
    for box in boxes_in(data)[0]:
        try:
            response = decode_message(box)
        except BadMessage:
            continue
        if isinstance(response, SnapshotChunkResponse):
            sent_count = len(sent)
            is_own = (response.term, response.index) == (_SNAPSHOT.term, _SNAPSHOT.index)
            is_refused = is_refused or (is_own and bool(response.refused))
            has_moved = response.next_offset != sent[-1].message.offset and response.next_offset <= _TOTAL_BYTES
            sender.receive("n2", response)
            same(int(is_own and has_moved and not is_refused), len(sent) - sent_count, "the number of new chunks")
            if len(sent) > sent_count:
                _check_chunk(sent[-1].message, response)


def _check_chunk(chunk, response):
    size_bytes = len(chunk.data)
    same(response.next_offset, chunk.offset, "the offset of the next chunk")
    expect(chunk.offset + size_bytes <= _TOTAL_BYTES, "a chunk ends after the end of the file")
    expect(size_bytes > 0 or chunk.offset == _TOTAL_BYTES, "an empty chunk stalls the transfer")
    expect(size_bytes <= SNAPSHOT_LARGE_CHUNK_BYTES, f"the follower made the leader read {size_bytes} bytes at once")
    # Every release accepts chunks of SNAPSHOT_CHUNK_BYTES.
    expect(size_bytes <= max(SNAPSHOT_CHUNK_BYTES, response.chunk_bytes), f"the follower would drop {size_bytes} bytes")


def _samples() -> list[bytes]:
    """Return the responses of a whole transfer, for each of several limits of the follower."""
    offsets = [*range(1, _TOTAL_BYTES, SNAPSHOT_LARGE_CHUNK_BYTES), _TOTAL_BYTES - 1, _TOTAL_BYTES]
    return [
        b"".join(
            encode_message(SnapshotChunkResponse(_SNAPSHOT.term, _SNAPSHOT.index, offset, chunk_bytes=limit_bytes))
            for offset in offsets
        )
        for limit_bytes in (0, SNAPSHOT_CHUNK_BYTES + 1, SNAPSHOT_LARGE_CHUNK_BYTES, 2**63 - 1)
    ]


TARGETS = (Target("chunk-responses", "a follower's responses to the chunks of a snapshot", _responses, _samples),)
