"""Checks of Raft's invariants, named as in Figure 3.2 of the dissertation. Tests and the simulator run them after each event."""

from __future__ import annotations

from typing import TYPE_CHECKING

import msgspec

from hraft.raft.types import EntryId, HardState, InvariantBroken, Role, require

if TYPE_CHECKING:
    from hraft.raft.state import RaftState


class StateSummary(msgspec.Struct, frozen=True):
    """The part of a node's state that `check_step` compares before and after an event."""

    hard_state: HardState
    role: Role
    leader_id: str | None
    commit_index: int
    applied_index: int
    last: EntryId
    match_indexes: dict[str, int]


def summarize_state(state: RaftState) -> StateSummary:
    """Return a copy of the node state that `check_step` compares. Call this before and after an event."""
    leadership = state.leadership
    return StateSummary(
        hard_state=state.hard_state,
        role=state.role,
        leader_id=state.leader_id,
        commit_index=state.commit_index,
        applied_index=state.applied_index,
        last=state.log.last,
        # Only voters are included, because a learner's match index decreases if the learner loses its log.
        match_indexes={
            peer: progress.match_index
            for peer, progress in (leadership.progress if leadership else {}).items()
            if peer in state.configuration.voters
        },
    )


def check_state(state: RaftState) -> None:
    """Raise InvariantBroken if the node's state is inconsistent."""
    log = state.log
    if not state.applied_index <= state.commit_index <= log.last_index:
        indexes = f"applied {state.applied_index} <= commit {state.commit_index} <= last {log.last_index}"
        raise InvariantBroken(f"{indexes} does not hold")
    require(state.persistence.persisted_index <= log.last_index, "the persisted index is past the end of the log")
    require(log.base.index <= state.snapshot_index or log.base.index == 0, "the log begins after the snapshot ends")
    require((state.leadership is not None) == (state.role is Role.LEADER), "only a leader has leader state")
    campaigning = state.role in (Role.PRE_CANDIDATE, Role.CANDIDATE)
    require((state.campaign is not None) == campaigning, "only a candidate has campaign state")
    if state.role is Role.CANDIDATE:
        require(state.hard_state.voted_for == state.node_id, "a candidate has not voted for itself")
    if state.leadership is not None:
        require(state.leader_id == state.node_id, "a leader follows another leader")
        for peer, progress in state.leadership.progress.items():
            match_index, next_index = progress.match_index, progress.next_index
            if not 0 <= match_index < next_index <= log.last_index + 1:
                raise InvariantBroken(f"0 <= match {match_index} < next {next_index} <= last + 1 does not hold for {peer}")
    state.configurations.current.check()
    require(state.configurations.current_index <= log.last_index, "the configuration in force is not in the log")


def check_step(before: StateSummary, after: StateSummary) -> None:
    """Raise InvariantBroken if Raft does not allow a single event to change a node's state from `before` to `after`."""
    require(after.hard_state.term >= before.hard_state.term, "the term fell")
    require(after.commit_index >= before.commit_index, "the commit index fell")
    require(after.applied_index >= before.applied_index, "the applied index fell")
    if after.hard_state.term != before.hard_state.term:
        return
    if before.hard_state.voted_for is not None:
        require(after.hard_state.voted_for == before.hard_state.voted_for, "two votes in one term (Section 3.4)")
    if before.role is Role.LEADER and after.role is Role.LEADER:
        require(after.last >= before.last, "a leader dropped entries of its own log (Leader Append-Only)")
        for peer, match_index in before.match_indexes.items():
            if peer in after.match_indexes:
                require(after.match_indexes[peer] >= match_index, f"the match index of {peer} decreased")
    if before.role is Role.LEADER and after.role is not Role.LEADER:
        require(after.role is Role.FOLLOWER, "a leader became a candidate without stepping down")
