"""The follower: how it handles AppendEntries and InstallSnapshot (Sections 3.5, 5.1)."""

from __future__ import annotations

from hraft.errors import BadMessage
from hraft.raft.explanations import explain_drop, explain_replacement
from hraft.raft.state import RaftState
from hraft.raft.types import (
    AppendEntries,
    AppendEntriesResponse,
    Configuration,
    Entry,
    EntryId,
    EntryKind,
    Install,
    InstallSnapshot,
    InstallSnapshotResponse,
)


def _follow(state: RaftState, leader: str) -> None:
    """Follow the leader of the present term: another candidate of this term has lost (Section 3.4)."""
    if state.leadership is not None:
        raise BadMessage(f"{leader} claims to lead term {state.term}, which this node leads")
    if state.campaign is not None or state.leader_id != leader:
        state.become_follower(state.term, leader)
    state.ticks_since_leader = 0
    state.election_ticks = 0


def on_append_entries(state: RaftState, leader: str, request: AppendEntries) -> None:
    """Append the entries if they continue this log; otherwise refuse, with a hint where to continue (Section 3.5)."""
    _check(state, request)
    _follow(state, leader)
    prev = EntryId(request.prev_log_term, request.prev_log_index)
    # Logs that agree on an entry agree on all earlier ones, so it is enough to compare the last one that both have committed.
    committed = request.entries[: max(0, min(state.commit_index, request.leader_commit) - prev.index)]
    _check_not_contradicted(state, committed[-1].id if committed else prev, request.leader_commit)
    base = state.log.base
    if prev.index >= base.index and not _has_previous_entry(state, prev):
        _refuse(state, leader, request)
        return
    entries = request.entries
    if prev.index < base.index:
        # The snapshot covers the entries up to the base (L11, L12).
        if any(entry.index == base.index and entry.id != base for entry in entries):
            raise BadMessage(f"{base} is another entry in this log")
        entries = tuple(entry for entry in entries if entry.index > base.index)
    _append(state, entries)
    last_sent_index = request.prev_log_index + len(request.entries)
    state.commit_index = max(state.commit_index, min(request.leader_commit, last_sent_index))  # L7
    _accept(state, leader, request, last_sent_index)


def _has_previous_entry(state: RaftState, prev: EntryId) -> bool:
    """Return whether the log has the entry before the new ones. Then both logs are equal up to that entry (Section 3.5)."""
    return state.log.holds(prev)


def on_message_arriving(state: RaftState, sender: str) -> None:
    """Take a part of a message from the leader for the heartbeat that waits behind it, and respond to that."""
    is_heartbeat_late = state.ticks_since_leader > state.settings.heartbeat_interval_ticks
    if sender == state.leader_id and is_heartbeat_late and not state.contradicted_index:
        _follow(state, sender)
        # Every log contains the position before the first entry, and the response confirms no entry and no read.
        heartbeat = AppendEntries(state.term, prev_log_index=0, prev_log_term=0, entries=(), leader_commit=0)
        _accept(state, sender, heartbeat, last_sent_index=0)


def _check(state: RaftState, request: AppendEntries) -> None:
    """Raise BadMessage for a request that no correct leader sends, so that the rest can rely on it (L15, L16)."""
    index, term = request.prev_log_index, request.prev_log_term
    if index < 0 or request.leader_commit < 0:
        raise BadMessage("an index is negative")
    if term > request.term:
        raise BadMessage(f"term {term} is later than the leader's")
    for entry in request.entries:
        if entry.index != index + 1:
            raise BadMessage(f"entry {entry.index} follows {index}")
        if not term <= entry.term <= request.term:
            raise BadMessage(f"entry {entry.index} has term {entry.term}")
        if (entry.kind is EntryKind.CONFIGURATION) != (entry.configuration is not None):
            raise BadMessage(f"entry {entry.index} is not a valid {entry.kind.value}")
        if entry.configuration is not None:
            _check_configuration(state, entry.configuration)
        index, term = entry.index, entry.term


def _check_configuration(state: RaftState, configuration: Configuration) -> None:
    """Raise BadMessage for an invalid configuration, and on a voter with an empty log.

    Voters have caught up before they became voters. So this one has lost its disk, and must not accept anything (D19).
    """
    is_wiped = state.log.last_index == 0 and state.node_id in configuration.voters
    if is_wiped:
        raise BadMessage(f"{state.node_id} is a voter, but its log is empty: remove it, and join it again under a new id")
    try:
        configuration.check()
    except ValueError as reason:
        raise BadMessage(str(reason)) from None


def _check_not_contradicted(state: RaftState, theirs: EntryId, leader_commit: int) -> None:
    """Raise BadMessage, now and for ever, if an entry of the leader shows that it has committed other entries than this node.

    That is impossible unless other members have lost data, so this log may be the only good one (D25). A conflict with entries
    that the leader has not committed proves nothing: it may have been deposed by a term that this node has lost in a crash.
    """
    index = min(theirs.index, state.commit_index)
    if 0 < index <= leader_commit and not state.contradicted_index:
        known_index = max(index, state.log.base.index)
        known_term = state.log.term_at(known_index)
        # Terms never decrease within a log.
        if (theirs.index <= known_index and theirs.term > known_term) or (
            theirs.index >= known_index and theirs.term < known_term
        ):
            state.contradicted_index = index
    if state.contradicted_index:
        raise BadMessage(f"the leader has committed another entry {state.contradicted_index} than this node")


def _check_same_command(state: RaftState, theirs: Entry) -> None:
    """Raise BadMessage if this log has another command with the same index and term.

    Members that have lost data can elect a second leader for a term. The consistency check does not notice that (D25).
    """
    ours = state.log.entry_at(theirs.index)
    # Releases may encode the same configuration differently.
    if ours.kind is not theirs.kind or ours.command != theirs.command:
        state.contradicted_index = theirs.index
        raise BadMessage(f"the leader has another entry {theirs.index} of term {theirs.term} than this node")


def _append(state: RaftState, entries: tuple[Entry, ...]) -> None:
    """Skip entries that the log has, drop a conflicting suffix, and append the rest.

    A delayed, shorter request drops nothing (L9). Committed entries are never replaced (L10).
    """
    log = state.log
    for position, entry in enumerate(entries):
        if entry.index <= log.last_index:
            if log.term_at(entry.index) == entry.term:
                _check_same_command(state, entry)
                continue
            if entry.index <= state.commit_index:
                raise BadMessage(f"entry {entry.index} would replace a committed one")
            explain_drop(state, entry)
            log.truncate_from(entry.index)
            state.persistence.truncated(entry.index)
            state.configurations.truncated(entry.index)
        for new in entries[position:]:
            state.append(new)
        return


def _accept(state: RaftState, leader: str, request: AppendEntries, last_sent_index: int) -> None:
    """Acknowledge what is persisted. A heartbeat is answered at once, with what is persisted by now (L6)."""
    if request.entries:
        state.send_after_persist(leader, _response(state, request, success=True, match_index=last_sent_index))
        return
    match_index = min(last_sent_index, state.persistence.persisted_index)
    response = _response(state, request, success=True, match_index=match_index)
    if state.persistence.persisted_hard_state == state.hard_state:
        state.outbox.send(leader, response)
    else:
        state.send_after_persist(leader, response)


def _refuse(state: RaftState, leader: str, request: AppendEntries) -> None:
    """Refuse with a hint: continue after a log that is too short, or before the conflicting term (L13)."""
    if request.prev_log_index > state.log.last_index:
        conflict_index, conflict_term = state.log.last_index + 1, 0
    else:
        conflict_term = state.log.term_at(request.prev_log_index)
        conflict_index = state.log.first_index_of_term_at(request.prev_log_index)
    response = _response(state, request, success=False, conflict_index=conflict_index, conflict_term=conflict_term)
    state.outbox.send(leader, response)


def _response(
    state: RaftState,
    request: AppendEntries,
    success: bool,
    match_index: int = 0,
    conflict_index: int = 0,
    conflict_term: int = 0,
) -> AppendEntriesResponse:
    return AppendEntriesResponse(
        term=state.term,
        success=success,
        prev_log_index=request.prev_log_index,
        match_index=match_index,
        conflict_index=conflict_index,
        conflict_term=conflict_term,
        last_log_index=state.log.last_index,
        read_round=request.read_round,
        is_behind=state.is_behind,
    )


def refuse_stale(state: RaftState, leader: str, request: AppendEntries | InstallSnapshot) -> None:
    """Report the present term to a leader of an earlier one. Otherwise a node at a later term could never rejoin (E15)."""
    prev_log_index = request.prev_log_index if isinstance(request, AppendEntries) else 0
    response = AppendEntriesResponse(state.term, False, prev_log_index, last_log_index=state.log.last_index)
    state.outbox.send(leader, response)


def on_install_snapshot(state: RaftState, leader: str, request: InstallSnapshot) -> None:
    """Replace the log with a complete snapshot. Entries after it are kept only if the log contains its last entry (S4)."""
    snapshot = request.snapshot
    if snapshot.index <= 0 or not 0 < snapshot.term <= request.term:
        raise BadMessage(f"no entry can be {snapshot.id}")
    _check_configuration(state, snapshot.configuration)
    _follow(state, leader)
    _check_not_contradicted(state, snapshot.id, snapshot.index)
    if state.persistence.is_installing:
        return  # One at a time; the leader will repeat the request (S13).
    if snapshot.index <= state.commit_index:
        state.send_after_persist(leader, InstallSnapshotResponse(state.term, state.commit_index))
        return
    is_continued = state.log.holds(snapshot.id)
    keep_suffix = is_continued and state.persistence.submitted_index >= snapshot.index
    if is_continued:
        state.log.compact(snapshot.index + 1)
        state.configurations.compacted(snapshot)
    else:
        explain_replacement(state, snapshot.index)
        state.log.reset(snapshot.id)
        state.configurations.reset(snapshot)
    state.persistence.installed(Install(snapshot, keep_suffix))
    state.snapshot = state.restore = snapshot
    state.commit_index = state.applied_index = snapshot.index
    state.send_after_persist(leader, InstallSnapshotResponse(state.term, snapshot.index))
