"""Decides whether the cluster has room for a write, both on its disks and within the size quota of the state machine.

The leader accepts a write only while a majority of the voters has room, because a majority must store the write to commit it. If
that majority included a full voter, the write would use up the reserve that the voter needs for deletes. Deletes themselves are
exempt from this check. A voter is assumed to have room unless there is evidence to the contrary, so a new leader accepts writes
before the first reports have arrived.

Members report a full disk to the leader, and send their quota in the connection handshake. They need not report the size of their
state, because it is the same on all members. Only the leader checks for room, before it proposes a command. So nodes with
different quotas still apply the same entries.

The alarm `disk_full` ends when the free space is 25 % more than --disk-reserve-mib. The value 0 turns the reserve off. A leader
with the alarm transfers the leadership, and a follower keeps working as long as it has any free space.

Writes are accepted as soon as the store is below the quota, and the alarm `quota_exceeded` ends three seconds later. /readyz
and /health ignore that alarm.
"""

import sys
from collections import deque
from collections.abc import Sequence

from hraft.cooperative_scheduler import CooperativeScheduler
from hraft.errors import DiskFull, ProposalDropped, QuotaExceeded
from hraft.member_names import name_of
from hraft.node.environment import Environment
from hraft.node.health import ADVICE, DISK_FULL, QUOTA_EXCEEDED, Alarm, Alarms
from hraft.node.interface import Quota
from hraft.node.state_machine import Applier
from hraft.raft.node import RaftNode
from hraft.raft.types import Entry, size_of
from hraft.steps import Steps
from hraft.time_budget import APPLY_TURN_SECONDS

#: An unresponsive voter does not count as having room, so it cannot make up for a full voter. A voter counts as unresponsive
#: after this time, or after an election timeout if that is longer.
SILENT_SECONDS = 2.0
#: The quota alarm stays active for this long after the store has shrunk below its quota. Without the delay, a nearly full store
#: would clear the alarm after each delete and raise it again after the next write.
QUOTA_ALARM_SECONDS = 3.0

_MIB = 1024 * 1024


class Capacity:
    """Enforces the limits on disk space and on the size of the state machine.

    On every node, it raises an alarm while the state machine has reached the node's own quota. On the leader, it also rejects
    commands for which no majority of the voters has room.
    """

    def __init__(self, environment: Environment, node: RaftNode, applier: Applier, alarms: Alarms) -> None:
        timing = environment.timing
        self._node_id = environment.node_id
        self._background_checks = environment.background_checks
        self._silent_ticks = max(timing.election_timeout_ticks, SILENT_SECONDS / timing.tick_seconds)
        self._clock = environment.clock
        self._transport = environment.transport
        self._quota = environment.background_checks.quota
        self._node = node
        self._applier = applier
        self._alarms = alarms
        #: On the leader, the error text while full disks leave no majority of the voters with free space. Otherwise empty.
        self.disks_reason = ""
        #: On the leader, the largest size of the state machine that the quotas of a majority of the voters allow. The quotas of
        #: unresponsive voters are ignored.
        self._majority_quota_bytes = sys.maxsize
        #: The log entries that may not be applied yet, each as (index, most bytes by which it can grow the state machine).
        self._pending: deque[tuple[int, int]] = deque()
        #: The sum of the bytes in `_pending`.
        self._pending_bytes = 0
        #: True while a new leader is still measuring the unapplied entries of earlier terms, which `_pending_bytes` then lacks.
        self._is_counting = False
        self._counting = CooperativeScheduler(environment.clock, APPLY_TURN_SECONDS)
        self._alarm_until_seconds = 0.0
        #: The last log index at startup. If there is a quota, it becomes None once the log has been applied up to that index.
        self._replay_index: int | None = node.state.log.last_index

    def tick(self) -> None:
        """Recompute how much room the voters have, and raise or clear this node's quota alarm."""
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
        """Return whether the log is applied up to `index`, or up to its last entry if a leader has truncated it below `index`."""
        return self._applier.applied_id.index >= min(index, self._node.state.log.last_index)

    def leadership_changed(self) -> None:
        """Reset the estimate of how much the unapplied entries will grow the state machine.

        If this node has become the leader, start measuring the unapplied entries that are already in its log. After a restart,
        these entries may make up most of the state.
        """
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
        """Stop measuring the unapplied entries that this node had in its log when it became the leader."""
        self._counting.stop()
        self._is_counting = False

    def update(self) -> None:
        """On the leader, recompute whether a majority of the voters has free disk space, and which quota a majority allows."""
        self.disks_reason = ""
        if self._node.state.leadership is None or (self._quota is None and not self._alarms.active):
            return
        responding = self._responding_voters()
        self.disks_reason = self._full_disks(responding)
        quotas = sorted(map(self._quota_bytes_of, responding), reverse=True)
        self._majority_quota_bytes = min(quotas[: self._majority_count], default=sys.maxsize)

    def check_quota(self, command: bytes) -> None:
        """Reject a command that may grow the state machine if the quota leaves no room for it.

        Raise QuotaExceeded if the state machine has already reached the quota. Raise ProposalDropped, which is temporary, if the
        writes that are not applied yet may still fill it up to the quota.
        """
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
        """Count the possible growth from a proposed command against the quota, until the entry at `index` is applied."""
        if self._quota is not None:
            growth_bytes = self._quota.most_growth_bytes(command)
            self._pending.append((index, growth_bytes))
            self._pending_bytes += growth_bytes

    def check_disks(self, command: bytes) -> None:
        """Raise DiskFull if this leader, or too many voters, lack disk space. Commands that free space are exempt."""
        # A leader whose own disk is full also rejects writes, until another voter has taken over the leadership.
        own = self._alarms.get(DISK_FULL)
        reason = self.disks_reason or (own and own.detail)
        if reason and not self._background_checks.frees_room(command):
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
        """Return an error text if full disks leave fewer `responding` voters than a majority; otherwise an empty string."""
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
    """Applies backpressure if the in-memory log grows too much while a snapshot is being written or loaded.

    The log cannot be compacted during that time. While `is_too_fast` is true, a leader rejects writes, except those that free
    space. A follower instead delays saving entries to disk, so that its leader stops sending more.
    """

    def __init__(self, environment: Environment, node: RaftNode, applier: Applier) -> None:
        self._limit_bytes = environment.background_checks.log_growth_bytes
        self._state = node.state
        self._applier = applier
        #: The last index covered by the snapshot that is being written or loaded, or None if there is no such snapshot.
        self._snapshot_index: int | None = None
        #: The last log index that `tick` has seen.
        self._counted_index = 0
        #: The size of the entries that were appended since the snapshot in progress began.
        self._grown_bytes = 0
        self.is_too_fast = False

    def tick(self) -> None:
        """Add up the size of the entries appended since the previous tick, and update `is_too_fast`.

        The sum restarts at zero with each snapshot, including the retry of a failed snapshot.
        """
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
