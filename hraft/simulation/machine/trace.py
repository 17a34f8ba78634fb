"""The event trace of a simulation run.

The trace keeps a hash of all events, which shows whether two runs are identical. It also keeps the last events, which are printed
after a failure.
"""

from collections import deque
from hashlib import blake2b
from typing import Any

from hraft.peers.interface import ChunkEnvelope, SnapshotChunk
from hraft.raft.types import AppendEntries, Envelope
from hraft.simulation.machine.process import VirtualClock

SHOWN_EVENTS_COUNT = 60


class Violation(Exception):
    """hraft violated a rule that the simulation checks.

    `rule` names the rule. Its text is the same in every run, so that failures can be compared. `detail` describes this particular
    violation.
    """

    def __init__(self, rule: str, detail: str) -> None:
        super().__init__(f"{rule}: {detail}")
        self.rule = rule
        self.detail = detail


class Trace:
    """Records the events of one simulation run. The readable listing is built only for the events that are shown."""

    def __init__(self, clock: VirtualClock) -> None:
        self._clock = clock
        self._hash = blake2b(digest_size=16)
        self._last: deque[tuple[float, str, tuple[Any, ...]]] = deque(maxlen=SHOWN_EVENTS_COUNT)

    def record(self, message: str, *details: Any) -> None:
        """Record an event. `message` is a format string with one %s for each of the `details`.

        The formatted text is hashed, so it must be the same in every run with the same seed.
        """
        now = self._clock.now
        self._hash.update((repr(now) + message % details).encode())
        self._last.append((now, message, details))

    def message_delivered(self, envelope: Envelope | ChunkEnvelope) -> None:
        """Record the delivery of a message between nodes. Messages are frequent, so only a few fields are hashed, for speed."""
        now, message = self._clock.now, envelope.message
        self._hash.update(f"{now}{envelope.sender}{envelope.to}{type(message).__name__}{message.term}".encode())
        self._last.append((now, "%s", (envelope,)))

    def digest(self) -> str:
        """Return the hash of all events so far. Two runs with the same seed have the same hash, even in different processes."""
        return self._hash.hexdigest()

    def last_events(self) -> str:
        """Return the last events, one line each, oldest first."""
        return "\n".join(f"{time:12.6f}  {message % tuple(map(_text, details))}" for time, message, details in self._last)


def _text(detail: Any) -> Any:
    if not isinstance(detail, Envelope | ChunkEnvelope):
        return detail
    return f"{detail.sender} -> {detail.to}  {_message_text(detail.message)}"


def _message_text(message: Any) -> str:
    if isinstance(message, AppendEntries):
        entries = f"{len(message.entries)} entries up to {message.entries[-1].id}" if message.entries else "no entries"
        return f"AppendEntries(term={message.term}, {entries} after {message.prev_log_index}, commit={message.leader_commit})"
    if isinstance(message, SnapshotChunk):
        part = f"{message.offset}+{len(message.data)} of {message.total_bytes}"
        return f"SnapshotChunk(term={message.term}, {message.snapshot.id}, bytes {part})"
    return repr(message)
