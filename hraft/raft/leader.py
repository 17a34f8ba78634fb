"""The leader's part of Raft: starting a term, replicating the log, committing entries, and transferring leadership.

See Sections 3.5, 3.6.2, 3.10 and 10.2.1 of Ongaro's dissertation.
"""

from hraft.errors import BadMessage, ChangeRefused, NotLeader
from hraft.raft import avoidance, quorum
from hraft.raft.codec import new_entry
from hraft.raft.progress import CatchUp, Progress, ProgressState
from hraft.raft.state import Leadership, RaftState, Transfer
from hraft.raft.types import (
    PROBE_BYTES,
    AppendEntries,
    AppendEntriesResponse,
    Configuration,
    Entry,
    EntryId,
    EntryKind,
    InstallSnapshot,
    InstallSnapshotResponse,
    Role,
    TimeoutNow,
    size_of,
)


def become_leader(state: RaftState) -> None:
    """Make this node the leader, and append a no-op entry.

    Committing the no-op also commits the entries of earlier terms, so they do not have to wait for a client's write.
    """
    state.role = Role.LEADER
    state.leader_id = state.node_id
    state.campaign = None
    state.ticks_since_leader = 0
    log = state.log
    leadership = state.leadership = Leadership(noop_index=log.last_index + 1)
    leadership.uncommitted_bytes = size_of(log.between(max(state.commit_index, log.base.index) + 1, log.last_index))
    sync_progress(state, leadership)
    append(state, leadership, EntryKind.NOOP)
    heartbeat(state, leadership)


def append(
    state: RaftState,
    leadership: Leadership,
    kind: EntryKind,
    command: bytes = b"",
    configuration: Configuration | None = None,
) -> EntryId:
    """Append an entry of the current term to the leader's own log, and return its id."""
    entry = new_entry(state.log.last_index + 1, state.term, kind, command, configuration)
    state.append(entry)
    leadership.uncommitted_bytes += entry.size_bytes
    return EntryId(entry.term, entry.index)


def sync_progress(state: RaftState, leadership: Leadership) -> None:
    """Update `leadership.progress` so that it tracks exactly the other members of the current configuration.

    For each learner, also track whether it has caught up with the log, which it must do before it is promoted (Section 4.2.1).
    """
    configuration = state.configuration
    for removed in [peer for peer in leadership.progress if not configuration.is_member(peer)]:
        del leadership.progress[removed]
    for peer in configuration.members:
        if peer == state.node_id:
            continue
        if peer not in leadership.progress:
            leadership.progress[peer] = Progress(state.log.last_index + 1, state.settings)
        progress = leadership.progress[peer]
        if peer in configuration.voters:
            progress.catch_up = None
        elif progress.catch_up is None:
            progress.catch_up = CatchUp(round_end_index=state.log.last_index)
    # Check the pending reads now. The new configuration may need fewer acknowledgements for a majority, and a removed voter will
    # send no further response that would trigger this check.
    take_confirmed_reads(state, leadership)


# --- replication ---------------------------------------------------------------------------------


def replicate(state: RaftState, leadership: Leadership) -> None:
    """Send each follower the entries that it lacks.

    This runs once per `RaftNode.ready` call, so the entries that were appended since the previous call are sent as a batch.
    """
    last_index = state.log.last_index
    for peer, progress in leadership.progress.items():
        if progress.next_index <= last_index or progress.state is not ProgressState.REPLICATE:
            _send_entries(state, leadership, peer, progress)


def heartbeat(state: RaftState, leadership: Leadership) -> None:
    """Send every follower an AppendEntries. This also restarts replication to followers whose messages were lost."""
    for peer, progress in leadership.progress.items():
        progress.is_probe_sent = False
        if progress.state is ProgressState.PROBE:
            _send_entries(state, leadership, peer, progress)
        if progress.state is not ProgressState.PROBE or not progress.is_probe_sent:
            _send_heartbeat(state, leadership, peer, progress)


def announce_commit(state: RaftState, leadership: Leadership) -> None:
    """Send the current commit index, in a heartbeat, to each active follower in the REPLICATE state that was not sent it yet.

    New entries carry the commit index, too, so this only affects followers that have been sent no entries since the last commit.
    """
    for peer, progress in leadership.progress.items():
        is_streaming = progress.state is ProgressState.REPLICATE and progress.is_active
        if is_streaming and progress.sent_commit_index < state.commit_index:
            _send_heartbeat(state, leadership, peer, progress)


def confirm_leadership(state: RaftState, leadership: Leadership) -> None:
    """Start a round of heartbeats that confirms this node's leadership for the waiting reads (Section 6.4).

    Do nothing before an entry of the current term is committed.
    """
    if not _has_current_commit_index(state, leadership):
        return
    reads = leadership.reads
    # If a round for reads has already started in this tick, send heartbeats only to the fastest voters that make a majority. When
    # rounds follow each other so quickly, handling the additional responses would only delay the next round.
    asked = reads.fastest_peers(state.configuration.voters, state.node_id) if reads.has_round_in_tick else leadership.progress
    reads.has_round_in_tick, reads.skipped_peers = True, []
    reads.start_confirming(state.commit_index)
    for peer, progress in leadership.progress.items():
        # Also send a heartbeat to a follower that lacks the latest commit index, because reads on that follower wait for it.
        if peer in asked or progress.sent_commit_index < state.commit_index:
            _send_heartbeat(state, leadership, peer, progress)
        else:
            reads.skipped_peers.append(peer)
    take_confirmed_reads(state, leadership)


def confirm_by_request(state: RaftState, peer: str, term: int, last_log_index: int) -> int | None:
    """Return the read index if a follower's request alone confirms this node's leadership for it. Otherwise return None.

    The follower was in `term` after its reads began, and this node still leads that term. If the two nodes are a majority, then
    no later leader was elected before the reads began. docs/internals/raft-deviations.md has the whole argument.

    The request may have been delayed for any time, so it proves nothing about the present. It must not count for other reads, for
    the leader's lease or for check quorum.
    """
    leadership = state.leadership
    if leadership is None or term != state.term or not _has_current_commit_index(state, leadership):
        return None
    if not quorum.is_majority({peer, state.node_id}, state.configuration.voters):
        return None
    progress = leadership.progress.get(peer)
    # A follower that has lost entries may also have lost its vote for a later leader. Its request can arrive before the heartbeat
    # response that sets `is_wiped`.
    if progress is None or progress.is_wiped or last_log_index < max(progress.match_index, 1):
        return None
    # The follower cannot apply the read index before it has received the commit index and the entries. If entries were lost on
    # the way, the follower rejects this heartbeat, and the leader resends them.
    if min(progress.sent_commit_index, last_log_index) < state.commit_index:
        _send_heartbeat(state, leadership, peer, progress)
    return state.commit_index


def _has_current_commit_index(state: RaftState, leadership: Leadership) -> bool:
    """Return whether an entry of this term is committed. Until then, the commit index may be below an earlier leader's."""
    return state.commit_index >= leadership.noop_index


def tick_reads(state: RaftState, leadership: Leadership) -> None:
    """Send further heartbeats for the reads that are still unconfirmed at this tick.

    `confirm_leadership` may send a round to only the fastest followers. The other followers get that round now, so the failure of
    a fast follower delays reads by at most one tick.

    If rounds take longer than a tick, the waiting reads get their own round now, and not after the earlier rounds have ended.
    """
    reads = leadership.reads
    for peer in reads.skipped_peers:
        if reads.confirming and peer in leadership.progress:
            _send_heartbeat(state, leadership, peer, leadership.progress[peer])
    reads.tick()
    if reads.waiting and reads.is_oldest_round_slow:
        confirm_leadership(state, leadership)


def take_confirmed_reads(state: RaftState, leadership: Leadership) -> None:
    """Queue the reads that a majority has confirmed, so that the next `RaftNode.ready` call returns them."""
    if leadership.reads.confirming:
        state.ready_reads.extend(leadership.reads.take_confirmed(state.configuration.voters, state.node_id))


def _send_entries(state: RaftState, leadership: Leadership, peer: str, progress: Progress) -> None:
    """Send entries to a follower until it has been sent all of them, or until too many are unacknowledged.

    In the PROBE state, send only one message, which tests whether the logs match. Send a snapshot instead if the follower's next
    entry has been compacted.
    """
    log, settings = state.log, state.settings
    if progress.next_index <= log.base.index:
        # The follower's next entry has been compacted, so send a snapshot. Do this even if the limit of unacknowledged messages
        # is reached: if those messages were lost, no acknowledgement will ever arrive.
        _send_snapshot(state, peer, progress)
        return
    # In the PROBE state, send a message even if there are no new entries: its response shows whether the logs match.
    while (progress.next_index <= log.last_index or progress.state is ProgressState.PROBE) and not progress.is_paused:
        entries = log.slice(progress.next_index, settings.append_entries_count, settings.append_bytes)
        if progress.state is ProgressState.PROBE and size_of(entries) > PROBE_BYTES:
            # Send the probe without entries. Each heartbeat resends the probe, so on a slow link, copies of a large probe would
            # queue up faster than they are delivered.
            entries = ()
        _send_append_entries(state, leadership, peer, progress.next_index - 1, entries)
        progress.sent(progress.next_index - 1 + len(entries), size_of(entries), state.commit_index)


def _send_heartbeat(state: RaftState, leadership: Leadership, peer: str, progress: Progress) -> None:
    """Send a follower an AppendEntries without entries.

    Its `prev_log_index` is the entry before `next_index`, so the follower rejects the heartbeat if it has missed entries.

    During a snapshot transfer, `prev_log_index` is the snapshot's last entry instead. A successful response then shows that the
    snapshot is installed, even if the InstallSnapshotResponse was lost.

    If the leader's log no longer has the term of that entry, or if the follower has lost data, `prev_log_index` is 0, which
    matches every log.
    """
    is_snapshot = progress.state is ProgressState.SNAPSHOT
    prev_log_index = progress.snapshot_index if is_snapshot else progress.next_index - 1
    if prev_log_index < state.log.base.index or progress.is_wiped:
        prev_log_index = 0
    else:
        progress.sent_commit_index = state.commit_index
    _send_append_entries(state, leadership, peer, prev_log_index, ())


def _send_append_entries(
    state: RaftState, leadership: Leadership, peer: str, prev_log_index: int, entries: tuple[Entry, ...]
) -> None:
    message = AppendEntries(
        term=state.term,
        prev_log_index=prev_log_index,
        prev_log_term=0 if prev_log_index == 0 else state.log.term_at(prev_log_index),
        entries=entries,
        leader_commit=state.commit_index,
        read_round=leadership.reads.round,
    )
    state.outbox.send(peer, message)


def _send_snapshot(state: RaftState, peer: str, progress: Progress) -> None:
    """Send a snapshot to a follower whose next entry has been compacted.

    Snapshots are large, so none is sent to an unresponsive follower.
    """
    if state.snapshot is None or progress.is_waiting or not progress.is_active:
        return
    progress.snapshot_sent(state.snapshot.index)
    state.outbox.send(peer, InstallSnapshot(state.term, state.snapshot))


def on_append_entries_response(state: RaftState, peer: str, response: AppendEntriesResponse) -> None:
    """Update a follower's progress from its response.

    A voter's response of the current term, even a rejection, also helps to confirm this node's leadership for pending reads
    (Section 6.4), unless the voter has lost data.
    """
    leadership = state.leadership
    if leadership is None or peer not in leadership.progress:
        return
    progress = leadership.progress[peer]
    last_index = state.log.last_index
    if response.match_index > last_index or response.prev_log_index > last_index or response.read_round > leadership.reads.round:
        raise BadMessage(f"{response} refers to an entry or round that the leader never sent")
    progress.ticks_since_contact = 0
    if response.read_round < progress.first_read_round:
        return
    progress.is_behind = response.is_behind
    if response.prev_log_index == 0 and response.last_log_index == progress.match_index:
        # A follower responds for index 0 while it is still receiving a large message (see `follower.on_message_arriving`). This
        # follower has persisted all earlier entries, so only the link is slow. Do not count the follower as stuck.
        progress.ticks_without_progress = 0
    # Detect a follower whose disk has lost entries, for example because it was erased or restored from an old backup. The signs
    # are a log that ends before an entry that the follower acknowledged, or a voter with an empty log.
    #
    # A delayed response can also report such a short log. So a response that reports a non-empty log is not taken as a sign of
    # loss if its request is older than the follower's latest acknowledgement (`is_timely` is false). If a voter's delayed
    # response passes that test, the voter's next response clears `is_wiped` again.
    is_voter = peer in state.configuration.voters
    has_lost = response.last_log_index < max(progress.match_index, int(is_voter))
    if has_lost or progress.is_wiped:
        is_timely = response.last_log_index == 0 or response.prev_log_index >= progress.match_index
        if has_lost and is_timely and not is_voter:
            _restart_learner(state, leadership, peer)
            return
        progress.is_wiped = has_lost and (progress.is_wiped or is_timely)
        if progress.is_wiped:
            return
    leadership.reads.acknowledge(peer, response.read_round)
    take_confirmed_reads(state, leadership)
    if response.success:
        if progress.acknowledged(response.match_index, response.prev_log_index, state.log.base.index) and is_voter:
            advance_commit(state, leadership)
    elif progress.refused(response.prev_log_index, _next_index_after(state, response)):
        _send_entries(state, leadership, peer, progress)


def _restart_learner(state: RaftState, leadership: Leadership, peer: str) -> None:
    """Reset the progress of a learner that has lost its log, so that the whole log is replicated to it again.

    This is safe, because a learner's acknowledgements never count towards a commit.
    """
    progress = leadership.progress[peer] = Progress(state.log.last_index + 1, state.settings, CatchUp(state.log.last_index))
    # Ignore responses to all messages sent so far. A delayed response could acknowledge entries that the learner has lost, and
    # the learner might then be promoted without them.
    progress.first_read_round = leadership.reads.round + 1
    progress.is_probe_sent = True


def on_install_snapshot_response(state: RaftState, peer: str, response: InstallSnapshotResponse) -> None:
    """Record that the follower has persisted a snapshot, so that replication continues with the entries after it."""
    leadership = state.leadership
    if leadership is None or peer not in leadership.progress:
        return
    if response.match_index > state.log.last_index:
        raise BadMessage(f"match index {response.match_index} is past the leader's log")
    progress = leadership.progress[peer]
    progress.ticks_since_contact = 0
    # The follower's state machine may still have to load the snapshot. The follower's next heartbeat response updates this flag.
    progress.is_behind = True
    # A nonzero `first_read_round` means that the peer has lost its log as a learner. This response may date from before that
    # loss, so it is not counted. The response to the next heartbeat shows which entries the peer has.
    if progress.first_read_round == 0:
        is_news = progress.acknowledged(response.match_index, response.match_index, state.log.base.index)
        if is_news and peer in state.configuration.voters:
            advance_commit(state, leadership)


def _next_index_after(state: RaftState, response: AppendEntriesResponse) -> int:
    """Return the index from which to resend entries after a follower has rejected an AppendEntries.

    The follower's conflict hint lets the leader skip all entries of a conflicting term in one step (Section 3.5).
    """
    if response.conflict_term:
        ours = state.log.last_index_of_term(response.conflict_term, response.prev_log_index)
        if ours is not None:
            return ours + 1
    return response.conflict_index


def advance_commit(state: RaftState, leadership: Leadership) -> None:
    """Advance the commit index to the last entry that a majority of the voters has persisted.

    The leader counts towards the majority like any other voter: only after it has persisted the entry (Section 10.2.1).

    Only an entry of the current term is committed by counting replicas (Section 3.6.2). Committing it also commits all earlier
    entries.
    """
    match_indexes = [
        state.persistence.persisted_index if voter == state.node_id else leadership.progress[voter].match_index
        for voter in state.configuration.voters
    ]
    index = quorum.committed_index(match_indexes)
    if index <= state.commit_index or not _is_of_own_term(state, index):
        return
    leadership.uncommitted_bytes -= size_of(state.log.between(state.commit_index + 1, index))
    state.commit_index = index


def _is_of_own_term(state: RaftState, index: int) -> bool:
    """Return whether the entry at `index` is from the leader's current term.

    An entry from an earlier term can still be overwritten even if a majority has stored it (Figure 3.7).
    """
    return state.log.term_at(index) == state.term


def after_event(state: RaftState, leadership: Leadership) -> None:
    """Continue a leadership transfer, or the leader's own removal, after a message or a completed disk write.

    During a transfer, send TimeoutNow once the target has the whole log. If the leader's own removal from the cluster is now
    committed, step down (Section 4.2.2).
    """
    if leadership.transfer is not None:
        _send_timeout_now(state, leadership, leadership.transfer)
    if state.is_configuration_committed and state.node_id not in state.configuration.voters:
        heartbeat(state, leadership)
        state.become_follower(state.term, None)


# --- leadership transfer (Section 3.10) ----------------------------------------------------------
#
# Bring the target up to date, ask it to campaign at once, and give up after an election timeout.


def start_transfer(state: RaftState, target: str | None) -> None:
    """Start a leadership transfer to `target`. None chooses the voter with the longest log among those that could lead.

    Raises NotLeader if this node is not the leader. Raises ChangeRefused if a transfer is in progress, if no voter can be chosen,
    or if the target is this node, is not a voter, avoids leadership, or could not serve clients yet.
    """
    leadership = state.leadership
    if leadership is None:
        raise NotLeader(state.leader_id)
    if leadership.transfer is not None:
        raise ChangeRefused(f"leadership is being transferred to {leadership.transfer.target} already", temporary=True)
    if target == state.node_id:
        raise ChangeRefused(f"{target!r} is the leader already")
    if target is None:
        target = _best_target(state, leadership)
    else:
        avoidance.check_named_target(state, leadership, target)
    if target is None:
        raise ChangeRefused("no other voter responds and is ready to lead", temporary=True)
    if target not in state.configuration.voters:
        raise ChangeRefused(f"{target!r} is not a voter of this cluster")
    if leadership.progress[target].is_behind:
        raise ChangeRefused(f"{target!r} is still loading a snapshot or applying a backlog, or its disk is full", temporary=True)
    leadership.transfer = Transfer(target)
    leadership.has_transferred = True
    _send_timeout_now(state, leadership, leadership.transfer)


def _best_target(state: RaftState, leadership: Leadership) -> str | None:
    """Return the voter with the longest log among the followers that respond and could serve clients; None if there is none."""
    progress, voters = leadership.progress, state.configuration.voters
    ready = [peer for peer in progress if peer in voters and progress[peer].reason_not_to_lead is None]
    return max(avoidance.preferred_targets(state, leadership) or ready, key=lambda peer: progress[peer].match_index, default=None)


def _send_timeout_now(state: RaftState, leadership: Leadership, transfer: Transfer) -> None:
    """Send TimeoutNow, which makes the transfer's target start an election, if the target has persisted the whole log."""
    if transfer.is_timeout_now_sent or transfer.target not in leadership.progress:
        return
    progress = leadership.progress[transfer.target]
    # Send nothing to a target that has lost its log (`is_wiped`). It would not start an election, and writes would wait until
    # they time out.
    if progress.match_index == state.log.last_index and not progress.is_wiped:
        transfer.is_timeout_now_sent = True
        state.outbox.send(transfer.target, TimeoutNow(state.term))


def tick_transfer(state: RaftState, leadership: Leadership) -> None:
    """Advance a leadership transfer by one tick, and resend TimeoutNow once per heartbeat interval.

    After an election timeout, abort the transfer, so that the leader accepts writes again.
    """
    transfer = leadership.transfer
    if transfer is None:
        return
    transfer.ticks += 1
    if transfer.ticks >= state.settings.election_timeout_ticks or transfer.target not in leadership.progress:
        leadership.transfer = None
        return
    if transfer.ticks % state.settings.heartbeat_interval_ticks == 0:
        transfer.is_timeout_now_sent = False
    _send_timeout_now(state, leadership, transfer)


def transfer_if_behind(state: RaftState, leadership: Leadership) -> None:
    """Transfer leadership to another voter if this leader has been unable to serve clients ever since its election.

    A node whose state machine is behind can be elected because it is the only node with the whole log. After an election timeout,
    the other voters should have received that log, so one of them can take over.
    """
    leadership.has_caught_up = leadership.has_caught_up or not state.is_behind
    is_early = leadership.ticks < state.settings.election_timeout_ticks
    if leadership.has_caught_up or leadership.transfer is not None or is_early:
        return
    if _best_target(state, leadership) is not None:
        start_transfer(state, None)


def transfer_if_avoiding(state: RaftState, leadership: Leadership) -> None:
    """Transfer leadership if this leader runs with --avoid-leadership, and the rules of `hraft.raft.avoidance` find a target."""
    if not state.avoidance.avoiders:
        return
    target = avoidance.tick_leader(state, leadership, lambda: append(state, leadership, EntryKind.NOOP).index)
    if target is not None:
        start_transfer(state, target)
