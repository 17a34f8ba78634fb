"""Whether the cluster has room for a write: the leader accepts one only while a majority of the voters has.

A write is committed by a majority. If one voter of it is full, that voter loses the reserve that it needs for deletes. A voter
has room unless there is evidence to the contrary, so a new leader accepts writes before the first reports have arrived.

Members report full disks, and send their quota in the handshake. The size of the state is the same on all, so the leader needs no
report of that. Only the leader decides, before it proposes: nodes with different quotas still apply the same entries.
"""

from __future__ import annotations

import sys
from collections import deque
from collections.abc import Sequence

from hraft.errors import DiskFull, ProposalDropped, QuotaExceeded
from hraft.long_work import LongWork, Steps
from hraft.member_names import name_of
from hraft.node.environment import Environment
from hraft.node.health import ADVICE, DISK_FULL, QUOTA_EXCEEDED, Alarm, Alarms
from hraft.node.interface import Quota
from hraft.node.state_machine import Applier
from hraft.raft.node import RaftNode
from hraft.raft.types import Entry, size_of
from hraft.turn_share import APPLY_TURN_SECONDS

#: A voter that has not responded for this time, and for an election timeout, cannot replace a full one.
SILENT_SECONDS = 2.0
#: The alarm of the quota lasts this much longer, so that a store at its quota does not raise a new one after each delete.
QUOTA_ALARM_SECONDS = 3.0

_MIB = 1024 * 1024


class Capacity:
    """Raises the alarm of this node's quota. On the leader, rejects commands that need more room than a majority has."""

    def __init__(self, environment: Environment, node: RaftNode, applier: Applier, alarms: Alarms) -> None:
        timing = environment.timing
        self._node_id = environment.node_id
        self._precautions = environment.precautions
        self._silent_ticks = max(timing.election_timeout_ticks, SILENT_SECONDS / timing.tick_seconds)
        self._clock = environment.clock
        self._transport = environment.transport
        self._quota = environment.precautions.quota
        self._node = node
        self._applier = applier
        self._alarms = alarms
        #: Why no majority has room on its disks, or an empty string.
        self.disks_reason = ""
        #: The size of the state up to which a majority has room.
        self._majority_quota_bytes = sys.maxsize
        #: The index and the greatest possible growth of each entry that may not be applied yet, and the sum of these.
        self._pending: deque[tuple[int, int]] = deque()
        self._pending_bytes = 0
        #: Whether the entries from before this term are still missing from that sum.
        self._is_counting = False
        self._counting = LongWork(environment.clock, APPLY_TURN_SECONDS)
        self._alarm_until_seconds = 0.0
        #: The end of the log at the start, until it is applied.
        self._replay_index: int | None = node.state.log.last_index

    def tick(self) -> None:
        """Follow the size of the state, and the room of the voters."""
        self.update()
        if self._quota is None:
            return
        size_bytes, now = self._quota.size_bytes(self._applier.state_machine), self._clock.seconds()
        if self._replay_index is not None and self._has_applied(self._replay_index):
            self._replay_index = None
            self._quota.when_replayed(size_bytes)
        if size_bytes >= self._quota.limit_bytes:
            self._alarm_until_seconds = now + QUOTA_ALARM_SECONDS
            name, quota_mib = name_of(self._node_id), self._quota.limit_bytes / _MIB
            detail = f"the store has {size_bytes / _MIB:.1f} MiB, and the quota of {name} is {quota_mib:g} MiB"
            self._alarms.activate(Alarm(QUOTA_EXCEEDED, (name,), detail))
        elif now >= self._alarm_until_seconds:
            self._alarms.clear(QUOTA_EXCEEDED)

    def _has_applied(self, index: int) -> bool:
        """Return whether the log is applied up to this index, or to its end if a leader has made it shorter."""
        return self._applier.applied_id.index >= min(index, self._node.state.log.last_index)

    def leadership_changed(self) -> None:
        """Count the entries that a new leader has not applied yet. After a restart, these may be most of the state."""
        self.update()
        self.stop()
        self._pending.clear()
        self._pending_bytes = 0
        state = self._node.state
        if state.leadership is not None and self._quota is not None:
            first_index = max(self._applier.applied_id.index + 1, state.log.first_index)
            entries = state.log.between(first_index, state.log.last_index)
            self._is_counting = True
            self._counting.begin(self._count(self._quota, entries, state.log.last_index))

    def _count(self, quota: Quota, entries: Sequence[Entry], last_index: int) -> Steps[None]:
        growth_bytes = 0
        for entry in entries:
            growth_bytes += quota.most_growth_bytes(entry.line)
            yield
        self._pending.appendleft((last_index, growth_bytes))
        self._pending_bytes += growth_bytes
        self._is_counting = False

    def stop(self) -> None:
        """Stop counting entries."""
        self._counting.stop()
        self._is_counting = False

    def update(self) -> None:
        """Find out how much room the voters have."""
        self.disks_reason = ""
        if self._node.state.leadership is None or (self._quota is None and not self._alarms.active):
            return
        responding = self._responding_voters()
        self.disks_reason = self._full_disks(responding)
        quotas = sorted(map(self._quota_bytes_of, responding), reverse=True)
        self._majority_quota_bytes = min(quotas[: self._majority_count], default=sys.maxsize)

    def check_quota(self, command: bytes) -> None:
        """Raise QuotaExceeded if a command may make a full state grow, or ProposalDropped if pending writes may fill it."""
        quota, pending = self._quota, self._pending
        if quota is None:
            return
        while pending and pending[0][0] <= self._applier.applied_id.index:
            self._pending_bytes -= pending.popleft()[1]
        state_machine, quota_bytes = self._applier.state_machine, self._majority_quota_bytes
        size_bytes = quota.size_bytes(state_machine)
        has_room = size_bytes + self._pending_bytes < quota_bytes and not self._is_counting
        if has_room or not quota.may_grow(state_machine, command):
            return
        if size_bytes < quota_bytes:
            raise ProposalDropped("the writes in progress may fill the store up to its quota; try again later")
        raise QuotaExceeded(
            f"the store is full: it has {size_bytes / _MIB:.1f} MiB, and its quota is {quota_bytes / _MIB:g} MiB; new keys and "
            f"longer values are rejected; {ADVICE[QUOTA_EXCEEDED]}"
        )

    def proposed(self, index: int, command: bytes) -> None:
        """Count a command until it is applied."""
        if self._quota is not None:
            growth_bytes = self._quota.most_growth_bytes(command)
            self._pending.append((index, growth_bytes))
            self._pending_bytes += growth_bytes

    def check_disks(self, command: bytes) -> None:
        """Raise DiskFull unless there is room for a command."""
        own = self._alarms.get(DISK_FULL)  # Until another voter leads.
        reason = self.disks_reason or (own and own.detail)
        if reason and not self._precautions.frees_room(command):
            raise DiskFull(f"{reason}; writes are rejected until there is more, but deletes are accepted")

    @property
    def _majority_count(self) -> int:
        return len(self._node.configuration.voters) // 2 + 1

    def _responding_voters(self) -> list[str]:
        leadership = self._node.state.leadership
        assert leadership is not None
        lost = {
            peer for peer, each in leadership.progress.items() if each.is_wiped or each.ticks_since_contact > self._silent_ticks
        }
        return [voter for voter in self._node.configuration.voters if voter not in lost]

    def _quota_bytes_of(self, voter: str) -> int:
        if voter == self._node_id:
            return sys.maxsize if self._quota is None else self._quota.limit_bytes
        identity = self._transport.identity_of(voter)
        return sys.maxsize if identity is None or identity.quota_bytes is None else identity.quota_bytes

    def _full_disks(self, responding: list[str]) -> str:
        """Return why too few of these voters have room, or an empty string."""
        reasons = [
            alarm.detail
            for voter in responding
            for alarm in (self._alarms.own if voter == self._node_id else self._alarms.reported_by(voter))
            if alarm.kind == DISK_FULL
        ]
        if not reasons or len(responding) - len(reasons) >= self._majority_count:
            return ""
        silent = [f"{name_of(voter)} does not respond" for voter in self._node.configuration.voters if voter not in responding]
        return "; ".join([*silent, *reasons])


class LogGrowth:
    """Measures how much the log grows in memory while a snapshot is written or loaded, which is when nothing can shorten it.

    While `is_too_fast`, a leader drops writes, and a follower delays its saves, so that its leader sends no more entries.
    """

    def __init__(self, environment: Environment, node: RaftNode, applier: Applier) -> None:
        self._limit_bytes = environment.precautions.log_growth_bytes
        self._state = node.state
        self._applier = applier
        #: The last entry of the snapshot in progress, or None; the last entry that is counted; the size of those counted.
        self._snapshot_index: int | None = None
        self._counted_index = 0
        self._grown_bytes = 0
        self.is_too_fast = False

    def tick(self) -> None:
        """Count the new entries. Each snapshot begins a new count, also the repetition of one that has failed."""
        if self._limit_bytes is None:
            return
        applier, log = self._applier, self._state.log
        taken_index = applier.applied_id.index - applier.entries_since_snapshot_count
        snapshot_index = taken_index if applier.is_loading or taken_index > self._state.snapshot_index else None
        if snapshot_index is None or snapshot_index != self._snapshot_index:
            self._snapshot_index, self._grown_bytes = snapshot_index, 0
        else:
            self._grown_bytes += size_of(log.between(max(self._counted_index + 1, log.first_index), log.last_index))
        self._counted_index = log.last_index
        self.is_too_fast = self._grown_bytes >= self._limit_bytes
