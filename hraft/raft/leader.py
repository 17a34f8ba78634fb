"""The leader: its first entry, replication, the commit index, and leadership transfer (Sections 3.5, 3.6.2, 3.10, 10.2.1)."""

from __future__ import annotations

from hraft.errors import BadMessage, ChangeRefused, NotLeader
from hraft.raft import quorum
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
    """Start to lead with a no-op, which lets entries of earlier terms be committed without a client's write (L3)."""
    state.role = Role.LEADER
    state.leader_id = state.node_id
    state.campaign = None
    state.ticks_since_leader = 0
    log = state.log
    leadership = state.leadership = Leadership(noop_index=log.last_index + 1)
    leadership.uncommitted_bytes = size_of(log.between(max(state.commit_index, log.base.index) + 1, log.last_index))
    follow_configuration(state, leadership)
    append(state, leadership, EntryKind.NOOP)
    heartbeat(state, leadership)


def append(
    state: RaftState,
    leadership: Leadership,
    kind: EntryKind,
    command: bytes = b"",
    configuration: Configuration | None = None,
) -> EntryId:
    """Append an entry of the present term to the leader's own log."""
    entry = new_entry(state.log.last_index + 1, state.term, kind, command, configuration)
    state.append(entry)
    leadership.uncommitted_bytes += entry.size_bytes
    return EntryId(entry.term, entry.index)


def follow_configuration(state: RaftState, leadership: Leadership) -> None:
    """Track the progress of exactly the other members in force; learners have to catch up (Section 4.2.1)."""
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
    # The new majority may be smaller, and removed voters no longer respond.
    take_confirmed_reads(state, leadership)


# --- replication ---------------------------------------------------------------------------------


def replicate(state: RaftState, leadership: Leadership) -> None:
    """Send each follower the entries that it lacks. All entries that were appended since the last `Ready` share a message."""
    last_index = state.log.last_index
    for peer, progress in leadership.progress.items():
        if progress.next_index <= last_index or progress.state is not ProgressState.REPLICATE:
            _send_entries(state, leadership, peer, progress)


def heartbeat(state: RaftState, leadership: Leadership) -> None:
    """Send every follower a message. This also resumes followers whose messages were lost."""
    for peer, progress in leadership.progress.items():
        progress.is_probe_sent = False
        if progress.state is ProgressState.PROBE:
            _send_entries(state, leadership, peer, progress)
        if progress.state is not ProgressState.PROBE or not progress.is_probe_sent:
            _send_heartbeat(state, leadership, peer, progress)


def announce_commit(state: RaftState, leadership: Leadership) -> None:
    """Send the commit index to followers that are sent no entries which would carry it."""
    for peer, progress in leadership.progress.items():
        is_streaming = progress.state is ProgressState.REPLICATE and progress.is_active
        if is_streaming and progress.sent_commit_index < state.commit_index:
            _send_heartbeat(state, leadership, peer, progress)


def confirm_leadership(state: RaftState, leadership: Leadership) -> None:
    """Start the heartbeat round that waiting reads need, once an entry of this term is committed (Section 6.4, R1)."""
    if leadership.reads.confirming or state.commit_index < leadership.noop_index:
        return
    reads = leadership.reads
    # When rounds follow each other quickly, the responses beyond a majority only delay the next one.
    asked = reads.quickest_peers(state.configuration.voters, state.node_id) if reads.has_round_in_tick else leadership.progress
    reads.has_round_in_tick, reads.unasked = True, []
    reads.start_confirming(state.commit_index)
    for peer, progress in leadership.progress.items():
        # A read on a follower also waits for the commit index.
        if peer in asked or progress.sent_commit_index < state.commit_index:
            _send_heartbeat(state, leadership, peer, progress)
        else:
            reads.unasked.append(peer)
    take_confirmed_reads(state, leadership)


def tick_reads(state: RaftState, leadership: Leadership) -> None:
    """Ask the other followers, too, if a round is not confirmed yet. So a follower that fails delays reads by a tick at most."""
    reads = leadership.reads
    for peer in reads.unasked:
        if reads.confirming and peer in leadership.progress:
            _send_heartbeat(state, leadership, peer, leadership.progress[peer])
    reads.has_round_in_tick, reads.unasked = False, []


def take_confirmed_reads(state: RaftState, leadership: Leadership) -> None:
    """Move the reads that a majority has confirmed to the next `Ready`."""
    if leadership.reads.confirming:
        state.ready_reads.extend(leadership.reads.take_confirmed(state.configuration.voters, state.node_id))


def _send_entries(state: RaftState, leadership: Leadership, peer: str, progress: Progress) -> None:
    """Send entries, or a probe, until the follower has been sent everything or its window is full."""
    log, settings = state.log, state.settings
    if progress.next_index <= log.base.index:
        # Even if the window is full: if its messages were lost, there will be no response to open it.
        _send_snapshot(state, peer, progress)
        return
    # A probe is sent even if there are no entries.
    while (progress.next_index <= log.last_index or progress.state is ProgressState.PROBE) and not progress.is_paused:
        entries = log.slice(progress.next_index, settings.append_entries_count, settings.append_bytes)
        if progress.state is ProgressState.PROBE and size_of(entries) > PROBE_BYTES:
            entries = ()  # On a slow link, the copies of a large probe would queue up faster than they arrive.
        _send_append_entries(state, leadership, peer, progress.next_index - 1, entries)
        progress.sent(progress.next_index - 1 + len(entries), size_of(entries), state.commit_index)


def _send_heartbeat(state: RaftState, leadership: Leadership, peer: str, progress: Progress) -> None:
    """Send an AppendEntries without entries. It names the entry before `next_index`, so that the response reveals a gap.

    During a snapshot transfer it names the snapshot's last entry instead. The response then shows that the snapshot is
    installed, even if the response to the snapshot itself was lost.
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
    """Send a snapshot, because the next entry is compacted away. It is large, so a peer that does not respond gets none."""
    if state.snapshot is None or progress.is_waiting or not progress.is_active:
        return
    progress.snapshot_sent(state.snapshot.index)
    state.outbox.send(peer, InstallSnapshot(state.term, state.snapshot))


def on_append_entries_response(state: RaftState, peer: str, response: AppendEntriesResponse) -> None:
    """Update a follower's progress. Any response of this term also confirms this node's leadership (Section 6.4)."""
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
        progress.ticks_without_progress = 0  # A message is arriving, and all before is persisted: only the link is slow.
    # A voter's log is never empty, and no log ends before what it has acknowledged. Otherwise that disk has lost entries
    # (D19, D20). A delayed response can look the same. It was delayed if its request is older than what the
    # follower has acknowledged since; otherwise the next response corrects it.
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
    """Replicate everything to a learner that has lost its log. This is safe: its responses never counted for a commit."""
    progress = leadership.progress[peer] = Progress(state.log.last_index + 1, state.settings, CatchUp(state.log.last_index))
    # An earlier, delayed response would claim entries that are lost, and might promote the learner.
    progress.first_read_round = leadership.reads.round + 1
    progress.is_probe_sent = True


def on_install_snapshot_response(state: RaftState, peer: str, response: InstallSnapshotResponse) -> None:
    """Continue with the entries after the snapshot, which the follower has persisted."""
    leadership = state.leadership
    if leadership is None or peer not in leadership.progress:
        return
    if response.match_index > state.log.last_index:
        raise BadMessage(f"match index {response.match_index} is past the leader's log")
    progress = leadership.progress[peer]
    progress.ticks_since_contact = 0
    # Its state machine must still load the snapshot. The response to the next heartbeat shows whether it has.
    progress.is_behind = True
    if progress.first_read_round == 0:
        is_news = progress.acknowledged(response.match_index, response.match_index, state.log.base.index)
        if is_news and peer in state.configuration.voters:
            advance_commit(state, leadership)
    # Otherwise the learner has lost its log, and this response may be older than that. The next heartbeat finds out.


def _next_index_after(state: RaftState, response: AppendEntriesResponse) -> int:
    """Return where to try next. Skips all entries of a conflicting term at once (Section 3.5, L13)."""
    if response.conflict_term:
        ours = state.log.last_index_of_term(response.conflict_term, response.prev_log_index)
        if ours is not None:
            return ours + 1
    return response.conflict_index


def advance_commit(state: RaftState, leadership: Leadership) -> None:
    """Commit what a majority of the voters has persisted. The leader's own disk counts like any other (Section 10.2.1, L4).

    Only entries of the present term are committed by counting replicas (Section 3.6.2, L1); earlier ones with them (L2).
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
    """Return whether an entry is of this leader's term. An older one can be replaced although a majority has it (Figure 3.7)."""
    return state.log.term_at(index) == state.term


def after_event(state: RaftState, leadership: Leadership) -> None:
    """Continue what depends on progress or on the commit index: a transfer, or this leader's own removal (Section 4.2.2, M10)."""
    if leadership.transfer is not None:
        _send_timeout_now(state, leadership, leadership.transfer)
    if state.is_configuration_committed and state.node_id not in state.configuration.voters:
        heartbeat(state, leadership)
        state.become_follower(state.term, None)


# --- leadership transfer (Section 3.10) ----------------------------------------------------------
#
# Bring the target up to date, ask it to campaign at once, and give up after an election timeout.


def start_transfer(state: RaftState, target: str | None) -> None:
    """Transfer leadership to `target`, or to the voter with the longest log. Raises NotLeader, ChangeRefused (T3, T6)."""
    leadership = state.leadership
    if leadership is None:
        raise NotLeader(state.leader_id)
    if leadership.transfer is not None:
        raise ChangeRefused(f"leadership is being transferred to {leadership.transfer.target} already", temporary=True)
    if target == state.node_id:
        raise ChangeRefused(f"{target!r} is the leader already")
    target = _best_target(state, leadership) if target is None else target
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
    """Return the voter with the longest log among those that are ready to lead; None if there is none."""
    progress, voters = leadership.progress, state.configuration.voters
    ready = [peer for peer in progress if peer in voters and progress[peer].reason_not_to_lead is None]
    return max(ready, key=lambda peer: progress[peer].match_index, default=None)


def _send_timeout_now(state: RaftState, leadership: Leadership, transfer: Transfer) -> None:
    """Ask the target to campaign once it has persisted the leader's whole log (T1)."""
    if transfer.is_timeout_now_sent or transfer.target not in leadership.progress:
        return
    progress = leadership.progress[transfer.target]
    # A target that has lost its log would not campaign, and writes would wait until they time out (D19).
    if progress.match_index == state.log.last_index and not progress.is_wiped:
        transfer.is_timeout_now_sent = True
        state.outbox.send(transfer.target, TimeoutNow(state.term))


def tick_transfer(state: RaftState, leadership: Leadership) -> None:
    """Repeat the TimeoutNow message periodically; after an election timeout, give up and accept writes again (T1)."""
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
    """Transfer leadership away if this node was elected with a state machine that is behind, and still is.

    It may have been the only node with the whole log. By now the others have received it.
    """
    leadership.has_caught_up = leadership.has_caught_up or not state.is_behind
    is_early = leadership.ticks < state.settings.election_timeout_ticks
    if leadership.has_caught_up or leadership.transfer is not None or is_early:
        return
    target = _best_target(state, leadership)
    if target is not None:
        start_transfer(state, target)
