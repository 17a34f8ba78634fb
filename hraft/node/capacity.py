"""Whether the cluster has room for a write: the leader accepts one only while a majority of the voters has.

A write is committed by a majority. If one voter of it is full, that voter loses the reserve that it needs for deletes. A voter
has room unless there is evidence to the contrary, so a new leader accepts writes before the first reports have arrived.
"""

from __future__ import annotations

from hraft.errors import DiskFull
from hraft.member_names import name_of
from hraft.node.environment import Environment
from hraft.node.health import DISK_FULL, Alarms
from hraft.raft.node import RaftNode

#: A voter that has not responded for this time, and for an election timeout, cannot replace a full one.
SILENT_SECONDS = 2.0


class Capacity:
    """(leader) Rejects commands that need more room than a majority has. Call `update` with each tick and after an election."""

    def __init__(self, environment: Environment, node: RaftNode, alarms: Alarms) -> None:
        timing = environment.timing
        self._node_id = environment.node_id
        self._precautions = environment.precautions
        self._silent_ticks = max(timing.election_timeout_ticks, SILENT_SECONDS / timing.tick_seconds)
        self._node = node
        self._alarms = alarms
        #: Why no majority has room on its disks, or an empty string.
        self.disks_reason = ""

    def update(self) -> None:
        """Find out how much room the voters have."""
        self.disks_reason = ""
        if self._node.state.leadership is not None and self._alarms.active:
            self.disks_reason = self._full_disks(self._responding_voters())

    def check(self, command: bytes) -> None:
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
