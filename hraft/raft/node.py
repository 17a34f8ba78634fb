"""`RaftNode`, the interface of the Raft core: events in, `Ready` out. See the package's documentation for how to use it.

Deterministic: the same calls and the same results of `choose` give the same output.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from hraft.errors import BadMessage, NotLeader, ProposalDropped, ReadFailed
from hraft.feature_level import FEATURE_LEVEL
from hraft.raft import election, follower, leader, membership, quorum
from hraft.raft.codec import new_entry
from hraft.raft.explanations import explain_vote
from hraft.raft.state import Leadership, RaftState
from hraft.raft.types import (
    INITIAL_HARD_STATE,
    ORIGIN,
    AppendEntries,
    AppendEntriesResponse,
    Configuration,
    Entry,
    EntryId,
    EntryKind,
    Envelope,
    FollowerStatus,
    HardState,
    InstallSnapshot,
    InstallSnapshotResponse,
    Message,
    NodeStatus,
    PreVote,
    PreVoteResponse,
    Ready,
    RequestVote,
    RequestVoteResponse,
    Role,
    Save,
    Settings,
    Snapshot,
    TimeoutNow,
    require,
    size_of,
)

#: A message whose term is further ahead than this is invalid: it would take thirty years with one election per second.
TERMS_AHEAD_COUNT = 1_000_000_000


#: The most entries to apply in one `Ready`: after a restart a whole log is committed at once.
_COMMITTED_ENTRIES_COUNT = 4096

#: What handles a message of the present term.
_HANDLERS: dict[type, Callable[[RaftState, str, Any], None]] = {
    AppendEntries: follower.on_append_entries,
    AppendEntriesResponse: leader.on_append_entries_response,
    RequestVote: election.on_request_vote,
    RequestVoteResponse: election.on_request_vote_response,
    InstallSnapshot: follower.on_install_snapshot,
    InstallSnapshotResponse: leader.on_install_snapshot_response,
    TimeoutNow: election.on_timeout_now,
}


def bootstrap_save(node_id: str, address: str, feature_level: int = FEATURE_LEVEL) -> Save:
    """Return what the first node of a new cluster must persist before it starts: entry 1, a configuration with one voter."""
    configuration = Configuration(voters={node_id: address}, feature_level=feature_level)
    first = new_entry(1, 1, EntryKind.CONFIGURATION, configuration=configuration)
    return Save(number=0, hard_state=HardState(term=1), entries=(first,))


class RaftNode:
    """One member of a cluster."""

    def __init__(
        self,
        node_id: str,
        settings: Settings,
        choose: Callable[[int, int], int],
        hard_state: HardState = INITIAL_HARD_STATE,
        snapshot: Snapshot | None = None,
        base: EntryId = ORIGIN,
        entries: Sequence[Entry] = (),
        committed: EntryId = ORIGIN,
    ) -> None:
        """Start from the recovered state. `choose(low, high)` returns any integer in [low, high]: the only source of randomness.

        `committed` is an entry that was committed before a restart. If the log contains it, the node can apply its log up to
        there without a leader.
        """
        self.state = RaftState(node_id, settings, choose, hard_state, snapshot, base, entries)
        if self.state.log.holds(committed):
            self.state.commit_index = max(self.state.commit_index, committed.index)

    # --- events ----------------------------------------------------------------------------------

    def tick(self) -> None:
        """Count one tick of time."""
        state = self.state
        state.persistence.ticks_in_flight += 1
        if state.leadership is not None:
            _tick_leader(state, state.leadership)
        else:
            election.tick(state)

    def step(self, envelope: Envelope) -> str | None:
        """Handle one message from a peer. Return why it was dropped, or None; no message can make this raise."""
        state, sender = self.state, envelope.sender
        state.decision = ""
        if envelope.to != state.node_id or sender == state.node_id:
            return f"a message from {sender} to {envelope.to} arrived at {state.node_id}"
        try:
            self._step(sender, envelope.message)
        except BadMessage as reason:
            return str(reason)
        return None

    def _step(self, sender: str, message: Message) -> None:
        """Apply the rules for terms (Section 3.3), then handle the message."""
        state, term = self.state, self.state.term
        # A single message must not use up the terms: no leader could ever be elected again.
        if not 0 < message.term <= term + TERMS_AHEAD_COUNT:
            raise BadMessage(f"term {message.term} is implausible after term {term}")
        if state.contradicted_index and not isinstance(message, AppendEntries):
            raise BadMessage("this node takes no part in elections, because a leader has contradicted its log")
        if isinstance(message, PreVote):
            election.on_pre_vote(state, sender, message)
            return
        if isinstance(message, PreVoteResponse):
            election.on_pre_vote_response(state, sender, message)
            return
        if isinstance(message, RequestVote) and not message.leadership_transfer and state.has_leader_contact:
            explain_vote(state, sender, message)
            return  # Leader stickiness: not even the term is adopted (Section 4.2.3, E17).
        if message.term != term and not self._accept_other_term(sender, message):
            return
        _HANDLERS[type(message)](state, sender, message)
        if state.leadership is not None:
            leader.after_event(state, state.leadership)

    def _accept_other_term(self, sender: str, message: Message) -> bool:
        """Adopt a later term, and refuse an earlier term (Section 3.3). Return whether the message is to be handled."""
        if message.term < self.state.term:
            self._refuse_stale(sender, message)
            return False
        is_from_leader = isinstance(message, (AppendEntries, InstallSnapshot))
        self.state.become_follower(message.term, sender if is_from_leader else None)
        return True

    def _refuse_stale(self, sender: str, message: Message) -> None:
        """Answer requests of an earlier term with the present one; ignore responses (E4, L23)."""
        if isinstance(message, (AppendEntries, InstallSnapshot)):
            follower.refuse_stale(self.state, sender, message)
        elif isinstance(message, RequestVote):
            explain_vote(self.state, sender, message)
            self.state.outbox.send(sender, RequestVoteResponse(self.state.term, False))

    def saved(self, number: int) -> None:
        """Record that a save is on disk. Ignores any number but that of the save in flight."""
        state = self.state
        save = state.persistence.saved(number)
        if save is None:
            return
        state.outbox.saved(number)
        election.count_own_vote(state, save.hard_state)
        if state.leadership is not None:
            leader.advance_commit(state, state.leadership)
            leader.after_event(state, state.leadership)

    def compacted(self, snapshot: Snapshot, first_index: int) -> None:
        """Drop entries below `first_index`, because a snapshot of this node's own is on disk (S2).

        Ignored if a newer snapshot is known (S15).
        """
        state = self.state
        if snapshot.index <= state.snapshot_index:
            return
        require(snapshot.index <= state.applied_index, f"a snapshot at {snapshot.index} covers entries that are not applied")
        state.snapshot = snapshot
        state.configurations.compacted(snapshot)
        state.log.compact(min(first_index, snapshot.index + 1, state.persistence.persisted_index + 1))

    def set_behind(self, is_behind: bool) -> None:
        """Set whether the state machine must still load a received snapshot or apply many committed entries, or the disk is full.

        Such a node could not serve clients. So it leaves leadership and promotion to other nodes, if possible. Its votes and
        acknowledgements do not change.
        """
        self.state.is_behind = is_behind

    def message_arriving(self, sender: str) -> None:
        """Record that a part of a message has arrived. That is contact: on a slow link, heartbeats or responses wait behind it.

        It confirms no read and no lease, because it does not show when it was sent.
        """
        state = self.state
        if state.leadership is None:
            follower.on_message_arriving(state, sender)
        elif sender in state.leadership.progress:
            state.leadership.progress[sender].ticks_since_contact = 0

    def leader_disconnected(self) -> None:
        """(follower) Record that there is no connection to the leader, so that the election begins sooner."""
        if self.state.role is Role.FOLLOWER:
            election.leader_disconnected(self.state)

    def check_read_index(self, read_index: int, commit_index: int) -> None:
        """(follower) Compare the leader's read index with the commit index that this node had when it asked for that.

        A lower read index shows that the leader lacks committed entries: see `contradicted_index`.
        """
        state = self.state
        if read_index < commit_index and not state.contradicted_index:
            state.contradicted_index = read_index + 1
            state.become_follower(state.term, state.leader_id if state.leadership is None else None)

    def snapshot_progressed(self, peer: str, snapshot_index: int) -> None:
        """(leader) Record that a snapshot is being sent to `peer`. Repeat this within each election timeout.

        The log is kept from that snapshot on, see `first_index_needed`.
        """
        if self.state.leadership is not None and peer in self.state.leadership.progress:
            self.state.leadership.progress[peer].snapshot_progressed(snapshot_index)

    def snapshot_failed(self, peer: str) -> None:
        """(leader) Record that a snapshot could not be sent to `peer`."""
        if self.state.leadership is not None and peer in self.state.leadership.progress:
            self.state.leadership.progress[peer].snapshot_failed()

    # --- requests to the leader ------------------------------------------------------------------

    def propose(self, command: bytes) -> EntryId:
        """Append a command (one JSON text on one line). Raises NotLeader, ProposalDropped: then nothing was done."""
        state, leadership = self.state, self.state.leadership
        if leadership is None:
            raise NotLeader(state.leader_id)
        if leadership.transfer is not None:
            raise ProposalDropped(f"leadership is being transferred to {leadership.transfer.target}")
        if state.node_id not in state.configuration.voters:
            raise ProposalDropped("this leader is being removed from the cluster")
        settings = state.settings
        uncommitted_count = state.log.last_index - state.commit_index
        if uncommitted_count >= settings.uncommitted_entries_count or leadership.uncommitted_bytes >= settings.uncommitted_bytes:
            raise ProposalDropped(
                f"{uncommitted_count} entries ({leadership.uncommitted_bytes} bytes) are already waiting to be committed; "
                "the cluster cannot keep up"
            )
        return leader.append(state, leadership, EntryKind.COMMAND, command)

    def read_index(self, read_id: int) -> None:
        """Request a linearizable read (Section 6.4). The result is in `Ready.reads`. Raises NotLeader, ReadFailed."""
        state, leadership = self.state, self.state.leadership
        if leadership is None:
            raise NotLeader(state.leader_id)
        if leadership.reads.count >= state.settings.waiting_reads_count:
            raise ReadFailed(f"{leadership.reads.count} reads are already waiting to be confirmed")
        leadership.reads.add(read_id)

    def add_learner(self, node_id: str, address: str, is_replica: bool = False) -> EntryId | None:
        """Add a learner, or change a member's address; return None if nothing changes. Raises NotLeader, ChangeRefused."""
        return membership.add_learner(self.state, node_id, address, is_replica)

    def promote(self, node_id: str) -> EntryId | None:
        """Make a learner that has caught up a voter; return None if it is one. Raises NotLeader, ChangeRefused."""
        return membership.promote(self.state, node_id)

    def remove(self, node_id: str) -> EntryId:
        """Remove a member permanently. Raises NotLeader, ChangeRefused."""
        return membership.remove(self.state, node_id)

    def check_removal(self, node_id: str) -> None:
        """Raise as `remove` would, without removing anything."""
        membership.check_removal(self.state, node_id)

    def raise_feature_level(self, level: int) -> EntryId:
        """Raise the feature level of the cluster. All members must support it. Raises NotLeader, ChangeRefused."""
        return membership.raise_feature_level(self.state, level)

    def transfer(self, target: str | None = None) -> None:
        """Transfer leadership, by default to the voter with the longest log. Raises NotLeader, ChangeRefused."""
        leader.start_transfer(self.state, target)

    # --- output ----------------------------------------------------------------------------------

    def ready(self) -> Ready | None:
        """Return what to do now, or None if there is nothing."""
        state, leadership = self.state, self.state.leadership
        if leadership is not None:
            if leadership.reads.waiting:
                leader.confirm_leadership(state, leadership)
            leader.replicate(state, leadership)
        save = state.persistence.next_save(state.hard_state)
        send = state.outbox.take()
        restore, state.restore = state.restore, None
        committed: tuple[Entry, ...] = ()
        if state.applied_index < state.commit_index:
            last_index = min(state.commit_index, state.applied_index + _COMMITTED_ENTRIES_COUNT)
            committed = state.log.between(state.applied_index + 1, last_index)
            state.applied_index = last_index
        reads, state.ready_reads = tuple(state.ready_reads), []
        if save is None and not send and restore is None and not committed and not reads:
            return None
        return Ready(save, send, restore, committed, reads)

    # --- state -----------------------------------------------------------------------------------

    @property
    def decision(self) -> str:
        """The vote or the repair of the log that the last `step` has made, in words. Usually empty."""
        return self.state.decision

    @property
    def role(self) -> Role:
        return self.state.role

    @property
    def current_term(self) -> int:
        return self.state.term

    @property
    def leader_id(self) -> str | None:
        return self.state.leader_id

    @property
    def known_leader_id(self) -> str | None:
        """The leader, if it is a member in this node's configuration, which has its address (C6)."""
        leader_id = self.state.leader_id
        return leader_id if leader_id is not None and self.configuration.is_member(leader_id) else None

    @property
    def is_transferring(self) -> bool:
        """(leader) Whether this node is transferring its leadership, and accepts no commands."""
        return self.state.leadership is not None and self.state.leadership.transfer is not None

    @property
    def commit_index(self) -> int:
        return self.state.commit_index

    @property
    def contradicted_index(self) -> int:
        """An index at which a leader has committed another entry than this node, or 0. Other members have lost data (D25)."""
        return self.state.contradicted_index

    @property
    def last_index(self) -> int:
        return self.state.log.last_index

    @property
    def configuration(self) -> Configuration:
        """The configuration in force: the last one appended, committed or not (Section 4.1)."""
        return self.state.configuration

    @property
    def is_configuration_committed(self) -> bool:
        return self.state.is_configuration_committed

    @property
    def is_installing_snapshot(self) -> bool:
        """Whether a received snapshot is not yet persisted."""
        return self.state.persistence.is_installing

    @property
    def last_committed_on_disk(self) -> EntryId:
        """The last entry that is both committed and persisted here; ORIGIN while a received snapshot is being installed."""
        log = self.state.log
        index = min(self.state.commit_index, self.state.persistence.persisted_index)
        return EntryId(log.term_at(index), index) if index >= log.base.index else ORIGIN

    @property
    def last_command_index(self) -> int:
        """The last entry that may change the state machine: a command, or else the last committed entry."""
        state = self.state
        uncommitted = reversed(state.log.between(state.commit_index + 1, state.log.last_index))
        return next((entry.index for entry in uncommitted if entry.kind is EntryKind.COMMAND), state.commit_index)

    @property
    def read_round(self) -> int:
        """(leader) The number of the last heartbeat round. Messages of an earlier `Ready` belong to earlier rounds."""
        return 0 if self.state.leadership is None else self.state.leadership.reads.round

    @property
    def confirmed_round(self) -> int:
        """(leader) The last round that a majority has answered. No other leader was elected before that round began."""
        state = self.state
        if state.leadership is None:
            return 0
        return state.leadership.reads.confirmed_round(state.configuration.voters, state.node_id)

    @property
    def may_hold_lease(self) -> bool:
        """(leader) Whether a confirmed round prevents other elections for an election timeout (Section 6.4.1).

        Not before this term has a committed entry. Not after a leadership transfer, whose target ignores leader stickiness.
        And not while this leader is being removed, since the last voter may have no contact with it.
        """
        state, leadership = self.state, self.state.leadership
        if leadership is None or leadership.has_transferred or state.commit_index < leadership.noop_index:
            return False
        return state.node_id in state.configuration.voters

    @property
    def wiped_peers(self) -> tuple[str, ...]:
        """(leader) Followers whose logs end before what they had acknowledged: their disks have lost entries (D19, D20)."""
        leadership = self.state.leadership
        return () if leadership is None else tuple(peer for peer, progress in leadership.progress.items() if progress.is_wiped)

    def term_at(self, index: int) -> int:
        """Return the term of an entry in the log or at its base. Raises Compacted, IndexError."""
        return self.state.log.term_at(index)

    def first_index_to_keep(self, kept_entries_count: int, kept_bytes: int, snapshot_index: int) -> int:
        """Return where the log may begin after a snapshot at `snapshot_index`, if so much of it is to be kept."""
        return self.state.log.first_index_to_keep(snapshot_index, kept_entries_count, kept_bytes)

    def first_index_needed(self, snapshot_index: int, entries_count: int, size_bytes: int) -> int:
        """(leader) Return the first entry that a follower still needs from the log, at most `snapshot_index` + 1.

        A follower that receives a snapshot needs the entries after it. If they were compacted meanwhile, it would need the next
        snapshot, and while clients write it might never catch up. Followers that would need more than `entries_count` entries
        or `size_bytes` bytes of what the snapshot at `snapshot_index` covers are not considered.
        """
        log, leadership = self.state.log, self.state.leadership
        followers = () if leadership is None else leadership.progress.values()
        needed = [progress.needed_index(log.first_index, log.last_index) for progress in followers]
        lowest_index = max(log.first_index, snapshot_index + 1 - entries_count)
        for index in sorted(index for index in needed if index is not None and lowest_index <= index <= snapshot_index):
            if size_of(log.between(index, snapshot_index)) <= size_bytes:
                return index
        return snapshot_index + 1

    def status(self) -> NodeStatus:
        """Return a snapshot of this node's state, which does not change later."""
        state = self.state
        progress = {} if state.leadership is None else state.leadership.progress
        return NodeStatus(
            node_id=state.node_id,
            role=state.role,
            term=state.term,
            leader_id=state.leader_id,
            last=state.log.last,
            first_index=state.log.first_index,
            snapshot_index=state.snapshot_index,
            persisted_index=state.persistence.persisted_index,
            commit_index=state.commit_index,
            applied_index=state.applied_index,
            configuration=state.configuration,
            configuration_committed=state.is_configuration_committed,
            followers={
                peer: FollowerStatus(
                    match_index=p.match_index,
                    next_index=p.next_index,
                    progress="wiped" if p.is_wiped else p.state.value,
                    ticks_since_contact=p.ticks_since_contact,
                    is_match_known=p.is_match_known,
                )
                for peer, p in progress.items()
            },
        )


def _tick_leader(state: RaftState, leadership: Leadership) -> None:
    """Count one tick of a leader: step down, or do what is due (Sections 3.5, 6.2)."""
    for progress in leadership.progress.values():
        progress.tick()
    active = {peer for peer, progress in leadership.progress.items() if progress.is_active}
    if not _may_keep_leading(state, active):
        state.become_follower(state.term, None)
        return
    leader.tick_reads(state, leadership)
    leader.tick_transfer(state, leadership)
    leader.transfer_if_behind(state, leadership)
    membership.promote_caught_up_learner(state, leadership)
    leadership.ticks += 1
    if leadership.ticks % state.settings.heartbeat_interval_ticks == 0:
        leadership.reads.begin_round()
        leader.heartbeat(state, leadership)
    else:
        leader.announce_commit(state, leadership)


def _may_keep_leading(state: RaftState, active: set[str]) -> bool:
    """Return whether this node should keep its leadership, given the peers that responded within an election timeout.

    Check quorum: a leader steps down if no majority responds (Section 6.2, E16). So does one whose disk has stalled, but only
    if the active voters can elect another leader without it (D15). Otherwise they would have to wait for the same disk to
    save its vote, and clients would lose the outcome of their writes for nothing.
    """
    voters = state.configuration.voters
    if state.is_disk_stalled and quorum.is_majority(active - {state.node_id}, voters):
        return False
    return quorum.is_majority(active | {state.node_id}, voters)
