"""The trace of a simulated world: a hash over all events, which shows whether two runs are equal, and the last events as text."""

from __future__ import annotations

from collections import deque
from hashlib import blake2b
from typing import Any

from hraft.peers.interface import ChunkEnvelope, SnapshotChunk
from hraft.raft.types import AppendEntries, Envelope
from hraft.simulation.machine.process import VirtualClock

SHOWN_EVENTS_COUNT = 60


class Violation(Exception):
    """hraft broke a rule. `rule` names the rule, with the same text in every world; `detail` describes how it was broken."""

    def __init__(self, rule: str, detail: str) -> None:
        super().__init__(f"{rule}: {detail}")
        self.rule = rule
        self.detail = detail


class Trace:
    """Records the events of one world. Text is only formatted for the events that are shown."""

    def __init__(self, clock: VirtualClock) -> None:
        self._clock = clock
        self._hash = blake2b(digest_size=16)
        self._last: deque[tuple[float, str, tuple[Any, ...]]] = deque(maxlen=SHOWN_EVENTS_COUNT)

    def record(self, message: str, *details: Any) -> None:
        """Record an event. `message` has a %s for each detail; the text must be the same in every run of the seed."""
        now = self._clock.now
        self._hash.update((repr(now) + message % details).encode())
        self._last.append((now, message, details))

    def message_delivered(self, envelope: Envelope | ChunkEnvelope) -> None:
        """Record a message between nodes. There are many, so only a few of its fields are hashed."""
        now, message = self._clock.now, envelope.message
        self._hash.update(f"{now}{envelope.sender}{envelope.to}{type(message).__name__}{message.term}".encode())
        self._last.append((now, "%s", (envelope,)))

    def digest(self) -> str:
        """Return the hash of all events so far: equal for two runs of one seed, in any process."""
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
