"""Changes of the cluster membership, one voter at a time (Section 4.1).

A member is only removed if a majority of the remaining voters responds, and has caught up enough to commit new entries
immediately.

A learner is only promoted to a voter after it has caught up with the log. The leader promotes it automatically, unless the
learner is a replica. Only an operator can promote a replica.
"""

import msgspec

from hraft.errors import ChangeRefused, NotLeader
from hraft.raft import leader, quorum
from hraft.raft.progress import Progress, ProgressState
from hraft.raft.state import Leadership, RaftState
from hraft.raft.types import Configuration, EntryId, EntryKind

#: Before it removes a member, the leader checks that the remaining voters still have a working majority. A voter that lags behind
#: the leader by more than this many entries does not count towards that majority.
CAUGHT_UP_ENTRIES_COUNT = 10_000


def add_learner(state: RaftState, node_id: str, address: str, is_replica: bool = False) -> EntryId | None:
    """Add a learner, or change a member's address. Return the id of the configuration entry, or None if nothing changes."""
    leadership = _leadership(state)
    changed = state.configuration.with_learner(node_id, address, is_replica)
    if changed == state.configuration:
        return None
    return _change(state, leadership, changed)


def remove(state: RaftState, node_id: str) -> EntryId:
    """Remove a member permanently. Raises ChangeRefused if too few of the remaining voters respond and have caught up."""
    changed = check_removal(state, node_id)
    return _change(state, _leadership(state), changed)


def check_removal(state: RaftState, node_id: str) -> Configuration:
    """Check that a member can be removed, and return the configuration without it. Raises NotLeader, ChangeRefused."""
    leadership = _leadership(state)
    _check_change_allowed(state, leadership)
    changed = state.configuration.without(node_id)
    unavailable = {
        voter: reason
        for voter in changed.voters
        if voter != state.node_id and (reason := _reason_unavailable(state, leadership.progress[voter])) is not None
    }
    if not quorum.is_majority(changed.voters.keys() - unavailable.keys(), changed.voters):
        reasons = ", ".join(f"{voter} {reason}" for voter, reason in sorted(unavailable.items()))
        raise ChangeRefused(f"without {node_id!r} the cluster would have no quorum: {reasons}", temporary=True)
    return changed


def promote(state: RaftState, node_id: str) -> EntryId | None:
    """Promote a learner to a voter. Return the id of the configuration entry, or None if the node is a voter already.

    Raises ChangeRefused if the learner has not caught up, because as a voter it would delay every commit.
    """
    leadership = _leadership(state)
    if node_id in state.configuration.voters:
        return None
    _check_change_allowed(state, leadership)
    changed = state.configuration.with_voter(node_id)
    progress = leadership.progress[node_id]
    if not _has_caught_up(state, progress):
        lag_count = state.log.last_index - progress.match_index
        reason = f"; it {progress.reason_not_to_lead}" if progress.reason_not_to_lead else ""
        raise ChangeRefused(f"{node_id!r} has not caught up: it lacks {lag_count} of the entries{reason}", temporary=True)
    return _change(state, leadership, changed)


def raise_feature_level(state: RaftState, level: int) -> EntryId:
    """Append a configuration with a higher feature level, which lets the members write the data that this level adds.

    All members must support the level. Raises NotLeader, ChangeRefused.
    """
    changed = msgspec.structs.replace(state.configuration, feature_level=level)
    return _change(state, _leadership(state), changed)


def promote_caught_up_learner(state: RaftState, leadership: Leadership) -> None:
    """Promote one learner that has caught up with the log, if a configuration change is possible now (Section 4.2.1).

    Read replicas are not promoted.

    First update each learner's catch-up round. A round ends when the learner has all entries that existed at its start. The
    learner has caught up if the round took no longer than an election timeout.
    """
    for progress in leadership.progress.values():
        rounds = progress.catch_up
        if rounds is None or progress.match_index < rounds.round_end_index:
            continue
        rounds.is_done = rounds.ticks <= state.settings.election_timeout_ticks
        rounds.round_end_index, rounds.ticks = state.log.last_index, 0
    if _reason_to_wait(state, leadership) is not None:
        return
    for peer, progress in leadership.progress.items():
        if peer not in state.configuration.replicas and _has_caught_up(state, progress):
            _change(state, leadership, state.configuration.with_voter(peer))
            return


def _reason_unavailable(state: RaftState, progress: Progress) -> str | None:
    """Return why a voter could not acknowledge a new entry promptly, as a phrase for an error message; None if it could."""
    if not progress.is_active:
        return "does not respond"
    if not progress.is_match_known:
        return "has not yet shown this leader which entries it has"
    lag_count = state.log.last_index - progress.match_index
    if progress.state is not ProgressState.REPLICATE or lag_count > CAUGHT_UP_ENTRIES_COUNT:
        return f"lacks {lag_count} entries"
    if progress.ticks_without_progress >= state.settings.election_timeout_ticks:
        return "does not save new entries"
    return None


def _has_caught_up(state: RaftState, progress: Progress) -> bool:
    """Return whether a learner has caught up enough to become a voter (Section 4.2.1).

    Its last catch-up round must have taken no longer than an election timeout, and the current round must not have exceeded that
    time either. The learner must also be responsive, and able to serve clients if it became the leader.
    """
    rounds = progress.catch_up
    is_fast = rounds is not None and rounds.is_done and rounds.ticks <= state.settings.election_timeout_ticks
    return is_fast and progress.reason_not_to_lead is None


def _leadership(state: RaftState) -> Leadership:
    if state.leadership is None:
        raise NotLeader(state.leader_id)
    return state.leadership


def _reason_to_wait(state: RaftState, leadership: Leadership) -> str | None:
    """Return why the configuration cannot be changed now, or None if it can.

    Only one change may be uncommitted at a time, and a leader must commit an entry of its own term before it makes a change. No
    change is made during a leadership transfer.
    """
    if state.commit_index < leadership.noop_index:
        return "this leader has not yet committed an entry of its own term"
    if not state.is_configuration_committed:
        return "another configuration change is not yet committed"
    if leadership.transfer is not None:
        return f"leadership is being transferred to {leadership.transfer.target}"
    return None


def _check_change_allowed(state: RaftState, leadership: Leadership) -> None:
    reason = _reason_to_wait(state, leadership)
    if reason is not None:
        raise ChangeRefused(reason, temporary=True)


def _change(state: RaftState, leadership: Leadership, changed: Configuration) -> EntryId:
    """Append an entry with the configuration `changed`, which takes effect immediately, before it is committed."""
    _check_change_allowed(state, leadership)
    entry_id = leader.append(state, leadership, EntryKind.CONFIGURATION, configuration=changed)
    leader.sync_progress(state, leadership)
    return entry_id
