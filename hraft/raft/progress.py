"""The leader's record of one follower: how much of the log the follower has, and how entries are sent to it.

For each follower, the leader is in one of three states:

    PROBE      It sends one message at a time, until it has found the point where the two logs match.
    REPLICATE  It streams entries without waiting for each response, up to a limit of unacknowledged messages and bytes.
               So next_index runs ahead of match_index.
    SNAPSHOT   It sends a snapshot and no entries, because the follower's next entry has been compacted.

    PROBE --success--> REPLICATE --rejection--> PROBE --next entry compacted--> SNAPSHOT --installed--> REPLICATE
                                                                                SNAPSHOT --failed or timed out--> PROBE

Invariants: 0 <= match_index < next_index, and match_index never decreases, even if responses are late or reordered. If a learner
loses its log, the leader replaces its Progress with a new one.
"""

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
    """Tracks whether a learner has caught up with the leader's log (Section 4.2.1).

    The learner catches up in rounds. A round ends when the learner has all entries that the leader's log contained at the start
    of the round. The learner has caught up if a round takes no longer than an election timeout.
    """

    round_end_index: int
    #: The duration of the current round so far.
    ticks: int = 0
    #: Whether the last completed round took no longer than an election timeout.
    is_done: bool = False


class Progress:
    """The leader's record of one follower: which entries the follower has, and which to send next."""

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
        #: Whether the follower's responses have shown how much of the leader's log it has. Until then, `match_index` is only a
        #: lower bound.
        self.is_match_known = False
        self.next_index = next_index
        self.state = ProgressState.PROBE
        self.is_probe_sent = False
        self.snapshot_index = 0
        #: The number of ticks since the snapshot transfer last made progress.
        self.snapshot_ticks = 0
        self.ticks_since_contact = 0
        #: The number of ticks for which entries have been in flight without the follower acknowledging a new one. This is
        #: separate from `ticks_since_contact`, because a follower with a full disk may still answer heartbeats. The count
        #: restarts if only the link is slow (see `leader.on_append_entries_response`).
        self.ticks_without_progress = 0
        self.sent_commit_index = 0
        #: Responses to heartbeat rounds before this one count only as contact. It is 0 unless the follower has lost its log as a
        #: learner, which makes its older responses invalid.
        self.first_read_round = 0
        #: Tracks whether a learner has caught up enough to be promoted. None for a voter.
        self.catch_up = catch_up
        #: Whether the follower is a voter that has lost data: its log is empty, or ends before an entry that it acknowledged. The
        #: leader sends such a follower no entries and no snapshot, and does not count its responses.
        self.is_wiped = False
        #: Whether the follower last reported that it could not serve clients as a leader: it must still load a snapshot or apply
        #: a backlog of entries, or it is a voter whose disk is full.
        self.is_behind = False
        #: For each unacknowledged message with entries in the REPLICATE state: the index of its last entry, and the size of its
        #: entries in bytes.
        self._inflight: deque[tuple[int, int]] = deque()
        self._inflight_bytes = 0

    @property
    def is_waiting(self) -> bool:
        """Whether the leader must wait for the next response or heartbeat before it sends entries or a snapshot."""
        return self.is_wiped or self.is_probe_sent or self.state is ProgressState.SNAPSHOT

    @property
    def is_paused(self) -> bool:
        """Whether the leader must not send entries now, because `is_waiting` is true or too much is unacknowledged."""
        settings = self._settings
        is_full = len(self._inflight) >= settings.inflight_messages_count or self._inflight_bytes >= settings.inflight_bytes
        return self.is_waiting or is_full

    @property
    def is_active(self) -> bool:
        """Whether the follower has responded within the last election timeout, and is not a voter that has lost data."""
        return self.ticks_since_contact < self._settings.election_timeout_ticks and not self.is_wiped

    def needed_index(self, first_index: int, last_index: int) -> int | None:
        """Return the index of the first entry that the leader must keep so that this follower can catch up.

        `first_index` and `last_index` are the bounds of the leader's log. During a snapshot transfer, return the index after the
        snapshot. At other times, return None if the follower has been sent all entries, is not active, or does not persist the
        entries that it is sent.
        """
        if self.state is ProgressState.SNAPSHOT:
            return self.snapshot_index + 1
        is_stuck = not self.is_active or self.ticks_without_progress >= self._settings.election_timeout_ticks
        if is_stuck or self.next_index > last_index:
            return None
        if self.state is ProgressState.PROBE or self.match_index + 1 < first_index:
            # The entries before `next_index` are not needed. Those that are in flight will arrive even if the leader has
            # compacted them since.
            return self.next_index
        return self.match_index + 1

    @property
    def reason_not_to_lead(self) -> str | None:
        """Why this follower could not serve clients as a leader now, as part of an error message; None if it could."""
        if not self.is_active:
            return "does not respond"
        return "is still loading a snapshot or applying a backlog, or its disk is full" if self.is_behind else None

    def tick(self) -> None:
        """Advance the timers by one tick. A snapshot transfer without progress for an election timeout counts as failed."""
        self.ticks_since_contact += 1
        self.ticks_without_progress = self.ticks_without_progress + 1 if self._inflight else 0
        self.snapshot_ticks += 1
        if self.catch_up is not None:
            self.catch_up.ticks += 1
        if self.snapshot_ticks >= self._settings.election_timeout_ticks:
            self.snapshot_failed()

    def sent(self, last_index: int, size_bytes: int, commit_index: int) -> None:
        """Record that the leader has sent an AppendEntries whose last entry is `last_index`.

        For a message without entries, `last_index` is `next_index - 1`.
        """
        self.sent_commit_index = commit_index
        if self.state is ProgressState.PROBE:
            self.is_probe_sent = True
        elif last_index >= self.next_index:
            self.next_index = last_index + 1
            self._inflight.append((last_index, size_bytes))
            self._inflight_bytes += size_bytes

    def acknowledged(self, match_index: int, prev_log_index: int, base_index: int) -> bool:
        """Record that the follower has persisted all entries up to `match_index`. Return whether its match index increased.

        `prev_log_index` comes from the request that the follower answered. Unless the match index increased, only a response to
        the current probe ends the PROBE state.

        `base_index` is the last entry that the leader has compacted. A follower that has reached it needs no snapshot, because
        the leader's log contains all later entries.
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
        """Record that the follower rejected a request, because it has no matching entry at `prev_log_index`.

        Go back to `next_index`, probe from there, and return True. If the rejection is stale, change nothing and return False.
        """
        if self.state is ProgressState.SNAPSHOT or prev_log_index <= self.match_index:
            return False
        if self.state is ProgressState.PROBE and prev_log_index != self.next_index - 1:
            return False
        self._become(ProgressState.PROBE, max(self.match_index + 1, min(next_index, prev_log_index)))
        return True

    def snapshot_sent(self, snapshot_index: int) -> None:
        self.is_match_known = True  # The follower is known to lack entries that the snapshot covers.
        self._become(ProgressState.SNAPSHOT, self.next_index)
        self.snapshot_index = snapshot_index
        self.snapshot_ticks = 0

    def snapshot_progressed(self, snapshot_index: int) -> None:
        """Record that the snapshot transfer has made progress.

        The snapshot that is being sent may be newer than the one that the leader requested, so store its index, too.
        """
        if self.state is ProgressState.SNAPSHOT:
            self.snapshot_index = snapshot_index
            self.snapshot_ticks = 0

    def snapshot_failed(self) -> None:
        """Record that the snapshot transfer has failed. With the next heartbeat, the leader retries from `match_index`."""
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
