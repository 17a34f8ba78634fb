"""The leader's view of one follower: how far its log agrees, and how entries are sent to it.

    PROBE      one message at a time, until the leader has found where the logs agree
    REPLICATE  streaming: next_index runs ahead of match_index, within a window
    SNAPSHOT   the next entry is compacted away; a snapshot is being sent, and nothing else

    PROBE --success--> REPLICATE --refusal--> PROBE --next entry compacted--> SNAPSHOT --arrived--> REPLICATE
                                                                              SNAPSHOT --failed or timed out--> PROBE

Invariant: 0 <= match_index < next_index. match_index never decreases (L8); a learner that has lost its log gets a new Progress.
"""

from __future__ import annotations

from collections import deque
from enum import Enum

import msgspec

from hraft.raft.types import Settings, require


class ProgressState(Enum):
    """How entries are sent to a follower."""

    PROBE = "probe"
    REPLICATE = "replicate"
    SNAPSHOT = "snapshot"


class CatchUp(msgspec.Struct):
    """A learner's catch-up rounds (Section 4.2.1). A round replicates what the log contained when the round began."""

    round_end_index: int
    ticks: int = 0
    is_done: bool = False


class Progress:
    """The replication state of one follower."""

    __slots__ = (
        "_inflight",
        "_inflight_bytes",
        "_settings",
        "catch_up",
        "first_read_round",
        "is_behind",
        "is_match_known",
        "is_probe_sent",
        "is_wiped",
        "match_index",
        "next_index",
        "sent_commit_index",
        "snapshot_index",
        "snapshot_ticks",
        "state",
        "ticks_since_contact",
        "ticks_without_progress",
    )

    def __init__(self, next_index: int, settings: Settings, catch_up: CatchUp | None = None) -> None:
        self._settings = settings
        self.match_index = 0
        #: Whether the follower has shown how much of this log it has. Until then, `match_index` is only a lower bound.
        self.is_match_known = False
        self.next_index = next_index
        self.state = ProgressState.PROBE
        self.is_probe_sent = False
        self.snapshot_index = 0
        #: Time since the snapshot transfer last made progress.
        self.snapshot_ticks = 0
        self.ticks_since_contact = 0
        #: How long it has acknowledged no entry that it has received. It may answer heartbeats even if its disk is full.
        self.ticks_without_progress = 0
        self.sent_commit_index = 0
        #: Responses to earlier read rounds are ignored, because the learner has lost its log since.
        self.first_read_round = 0
        #: Only learners catch up.
        self.catch_up = catch_up
        #: Its log ends before what it had acknowledged. It is sent nothing, and its responses do not count (D19, D20).
        self.is_wiped = False
        #: Whether its state machine must still load a snapshot or apply a backlog, as it last reported.
        self.is_behind = False
        #: Last index and size of each unacknowledged message.
        self._inflight: deque[tuple[int, int]] = deque()
        self._inflight_bytes = 0

    @property
    def is_waiting(self) -> bool:
        """Whether neither entries nor a snapshot may be sent before the next response or heartbeat."""
        return self.is_wiped or self.is_probe_sent or self.state is ProgressState.SNAPSHOT

    @property
    def is_paused(self) -> bool:
        """Whether no entries may be sent now (L17)."""
        settings = self._settings
        is_full = len(self._inflight) >= settings.inflight_messages_count or self._inflight_bytes >= settings.inflight_bytes
        return self.is_waiting or is_full

    @property
    def is_active(self) -> bool:
        """Whether it has responded within an election timeout, and its log is whole."""
        return self.ticks_since_contact < self._settings.election_timeout_ticks and not self.is_wiped

    def needed_index(self, first_index: int, last_index: int) -> int | None:
        """Return the first entry that this follower needs from a log with these entries in order to catch up.

        None if it has been sent everything, does not respond, or persists nothing that it is sent.
        """
        if self.state is ProgressState.SNAPSHOT:
            return self.snapshot_index + 1
        is_stuck = not self.is_active or self.ticks_without_progress >= self._settings.election_timeout_ticks
        if is_stuck or self.next_index > last_index:
            return None
        if self.state is ProgressState.PROBE or self.match_index + 1 < first_index:
            return self.next_index  # Entries that were compacted on their way will still arrive.
        return self.match_index + 1

    @property
    def reason_not_to_lead(self) -> str | None:
        """Why this follower could not serve clients as a leader now, as part of an error message; None if it could."""
        if not self.is_active:
            return "does not respond"
        return "is still loading a snapshot or applying a backlog, or its disk is full" if self.is_behind else None

    def tick(self) -> None:
        """Count one tick. A snapshot transfer that neither progresses nor fails within an election timeout was lost."""
        self.ticks_since_contact += 1
        self.ticks_without_progress = self.ticks_without_progress + 1 if self._inflight else 0
        self.snapshot_ticks += 1
        if self.catch_up is not None:
            self.catch_up.ticks += 1
        if self.snapshot_ticks >= self._settings.election_timeout_ticks:
            self.snapshot_failed()

    def sent(self, last_index: int, size_bytes: int, commit_index: int) -> None:
        """Record a message with entries up to `last_index`; without entries that is `next_index - 1`."""
        self.sent_commit_index = commit_index
        if self.state is ProgressState.PROBE:
            self.is_probe_sent = True
        elif last_index >= self.next_index:
            self.next_index = last_index + 1
            self._inflight.append((last_index, size_bytes))
            self._inflight_bytes += size_bytes

    def acknowledged(self, match_index: int, prev_log_index: int, base_index: int) -> bool:
        """Record that the follower has persisted everything up to `match_index`; return whether that is new.

        `prev_log_index` is that of the request: only a response to the current probe ends probing. The leader's log begins
        after `base_index`: a follower that has reached it no longer needs a snapshot (S16).
        """
        self.is_match_known = True
        is_news = match_index > self.match_index
        if is_news:
            self.match_index = match_index
        self.ticks_without_progress = 0 if is_news else self.ticks_without_progress
        if self.state is ProgressState.PROBE and (is_news or prev_log_index == self.next_index - 1):
            self._become(ProgressState.REPLICATE, max(prev_log_index, self.match_index) + 1)
        elif self.state is ProgressState.SNAPSHOT and self.match_index >= min(self.snapshot_index, base_index):
            self._become(ProgressState.REPLICATE, self.match_index + 1)
        self.next_index = max(self.next_index, self.match_index + 1)
        while self._inflight and self._inflight[0][0] <= self.match_index:
            self._inflight_bytes -= self._inflight.popleft()[1]
        return is_news

    def refused(self, prev_log_index: int, next_index: int) -> bool:
        """Continue from `next_index`, because the follower lacks `prev_log_index`. Return False for a stale refusal (L14)."""
        if self.state is ProgressState.SNAPSHOT or prev_log_index <= self.match_index:
            return False
        if self.state is ProgressState.PROBE and prev_log_index != self.next_index - 1:
            return False
        self._become(ProgressState.PROBE, max(self.match_index + 1, min(next_index, prev_log_index)))
        return True

    def snapshot_sent(self, snapshot_index: int) -> None:
        self.is_match_known = True  # It has less than the snapshot.
        self._become(ProgressState.SNAPSHOT, self.next_index)
        self.snapshot_index = snapshot_index
        self.snapshot_ticks = 0

    def snapshot_progressed(self, snapshot_index: int) -> None:
        """Record that a transfer progresses. Its snapshot may be newer than the one that was requested."""
        if self.state is ProgressState.SNAPSHOT:
            self.snapshot_index = snapshot_index
            self.snapshot_ticks = 0

    def snapshot_failed(self) -> None:
        """Probe again from `match_index`, with the next heartbeat."""
        if self.state is ProgressState.SNAPSHOT:
            self._become(ProgressState.PROBE, self.match_index + 1)
            self.is_probe_sent = True

    def _become(self, state: ProgressState, next_index: int) -> None:
        self.state = state
        self.next_index = next_index
        self.is_probe_sent = False
        self._inflight.clear()
        self._inflight_bytes = 0
        require(0 <= self.match_index < self.next_index, "match index < next index does not hold")
