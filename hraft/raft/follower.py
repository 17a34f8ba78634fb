"""The follower: how it handles AppendEntries and InstallSnapshot (Sections 3.5, 5.1)."""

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
    """Accept `leader` as the leader of the current term, and restart the election timer.

    If this node is a candidate in the same term, it has lost the election and becomes a follower (Section 3.4).
    """
    if state.leadership is not None:
        raise BadMessage(f"{leader} claims to lead term {state.term}, which this node leads")
    if state.campaign is not None or state.leader_id != leader:
        state.become_follower(state.term, leader)
    state.ticks_since_leader = 0
    state.election_ticks = 0
    state.is_timeout_ordered = False


def on_append_entries(state: RaftState, leader: str, request: AppendEntries) -> None:
    """Append the leader's entries if this log contains the entry that precedes them (Section 3.5).

    Otherwise reject the request, with a hint that shows the leader from which index to resend.
    """
    _check_request(state, request)
    _follow(state, leader)
    prev = EntryId(request.prev_log_term, request.prev_log_index)
    # Check that the leader's committed entries do not conflict with this node's. It is enough to compare the last entry that both
    # nodes have committed, because logs that agree on one entry agree on all earlier entries.
    committed = request.entries[: max(0, min(state.commit_index, request.leader_commit) - prev.index)]
    _check_not_contradicted(state, committed[-1].id if committed else prev, request.leader_commit)
    base = state.log.base
    if prev.index >= base.index and not _has_previous_entry(state, prev):
        _refuse(state, leader, request)
        return
    entries = request.entries
    if prev.index < base.index:
        # The request starts in the compacted part of the log. Skip the entries up to `base`: the snapshot already contains them.
        if any(entry.index == base.index and entry.id != base for entry in entries):
            raise BadMessage(f"the request conflicts with the last compacted entry of this log, {base}")
        entries = tuple(entry for entry in entries if entry.index > base.index)
    _append(state, entries)
    last_sent_index = request.prev_log_index + len(request.entries)
    # The commit index never decreases, and it never advances past the last entry of this request.
    state.commit_index = max(state.commit_index, min(request.leader_commit, last_sent_index))
    _accept(state, leader, request, last_sent_index)


def _has_previous_entry(state: RaftState, prev: EntryId) -> bool:
    """Return whether the log contains `prev`, the entry that precedes the leader's new entries.

    If it does, this log and the leader's log are identical up to that entry (Section 3.5).
    """
    return state.log.holds(prev)


def on_message_arriving(state: RaftState, sender: str) -> None:
    """Treat a partly received message from the leader as a heartbeat, if the real heartbeat is overdue, and respond to it.

    On a slow link, the real heartbeat is queued behind the large message that is still arriving.
    """
    is_heartbeat_late = state.ticks_since_leader > state.settings.heartbeat_interval_ticks
    if sender == state.leader_id and is_heartbeat_late and not state.contradicted_index:
        _follow(state, sender)
        # Respond to a made-up heartbeat at index 0, which matches every log. That response acknowledges no entry and confirms no
        # read.
        heartbeat = AppendEntries(state.term, prev_log_index=0, prev_log_term=0, entries=(), leader_commit=0)
        _accept(state, sender, heartbeat, last_sent_index=0)


def _check_request(state: RaftState, request: AppendEntries) -> None:
    """Raise BadMessage for a malformed request, such as one with a gap between its entries.

    No correct leader sends such a request. The code that runs after this check relies on a well-formed request.
    """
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
    """Raise BadMessage if the configuration is invalid, or if it lists this node as a voter although the node's log is empty.

    A node becomes a voter only after it has caught up with the log. So a voter with an empty log has lost its disk, and must not
    accept entries or snapshots.
    """
    is_wiped = state.log.last_index == 0 and state.node_id in configuration.voters
    if is_wiped:
        raise BadMessage(f"{state.node_id} is a voter, but its log is empty: remove it, and join it again under a new id")
    try:
        configuration.check()
    except ValueError as reason:
        raise BadMessage(str(reason)) from None


def _check_not_contradicted(state: RaftState, theirs: EntryId, leader_commit: int) -> None:
    """Raise BadMessage if the leader's entry `theirs` shows that the leader and this node have committed different entries.

    The conflict is stored in `state.contradicted_index`, and every later call raises, too. Such a conflict is only possible if
    other members have lost data, so this node's log may be the only correct copy.

    A conflict with entries that the leader has not committed proves nothing. That leader may have been deposed in a later term,
    and this node may have lost its record of that term in a crash.
    """
    index = min(theirs.index, state.commit_index)
    if 0 < index <= leader_commit and not state.contradicted_index:
        known_index = max(index, state.log.base.index)
        known_term = state.log.term_at(known_index)
        # Terms never decrease within a log. So the logs conflict if the leader has a higher term at the same or an earlier index,
        # or a lower term at the same or a later index.
        if (theirs.index <= known_index and theirs.term > known_term) or (
            theirs.index >= known_index and theirs.term < known_term
        ):
            state.contradicted_index = index
    if state.contradicted_index:
        raise BadMessage(f"the leader has committed another entry {state.contradicted_index} than this node")


def _check_same_command(state: RaftState, theirs: Entry) -> None:
    """Raise BadMessage if the leader's entry `theirs` has another kind or command than the local entry of that index and term.

    This can happen if members that have lost data elect a second leader for the same term. Raft's consistency check does not
    detect it, because it compares only indexes and terms.
    """
    ours = state.log.entry_at(theirs.index)
    # Compare the kind and the command, not the encoded lines: two hraft releases may encode the same configuration differently.
    if ours.kind is not theirs.kind or ours.command != theirs.command:
        state.contradicted_index = theirs.index
        raise BadMessage(f"the leader has another entry {theirs.index} of term {theirs.term} than this node")


def _append(state: RaftState, entries: tuple[Entry, ...]) -> None:
    """Append the leader's entries. Skip those that the log already has, and truncate the log at the first conflicting entry.

    Only a conflict truncates the log, so a delayed request with fewer entries removes nothing. Raises BadMessage instead of
    replacing a committed entry.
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
    """Send the leader a successful response, which acknowledges only persisted entries.

    If the request has entries, the response is sent after they are persisted. The response to a heartbeat does not wait for
    entries, and acknowledges those that are persisted so far. It only waits if the term or vote is not yet persisted.
    """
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
    """Reject an AppendEntries, with a hint that shows the leader from which index to resend.

    If this log is too short, the hint is the index after its last entry. Otherwise the hint is the conflicting term, and the
    first index of that term in this log.
    """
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
    """Reject a request from a leader of an earlier term, with a response that carries this node's term.

    The response makes that leader step down. Without it, a node whose term is ahead of the leader's could never rejoin the
    cluster.
    """
    prev_log_index = request.prev_log_index if isinstance(request, AppendEntries) else 0
    response = AppendEntriesResponse(state.term, False, prev_log_index, last_log_index=state.log.last_index)
    state.outbox.send(leader, response)


def on_install_snapshot(state: RaftState, leader: str, request: InstallSnapshot) -> None:
    """Install a snapshot that has been completely received from the leader, unless this node has committed all that it covers.

    If the log contains the snapshot's last entry, the entries after it are kept. Otherwise the whole log is dropped.
    """
    snapshot = request.snapshot
    if snapshot.index <= 0 or not 0 < snapshot.term <= request.term:
        raise BadMessage(f"the snapshot ends at an invalid index or term: {snapshot.id}")
    _check_configuration(state, snapshot.configuration)
    _follow(state, leader)
    _check_not_contradicted(state, snapshot.id, snapshot.index)
    if state.persistence.is_installing:
        return  # Only one snapshot is installed at a time. The leader will retry.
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
