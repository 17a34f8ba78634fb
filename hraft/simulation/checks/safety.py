"""Checks Raft's safety properties across all nodes of a simulation, after every event.

`MessageChecks` compares each message with the sender's disk. `CommittedLog` collects what the cluster has agreed on.
`SafetyChecks` observes the nodes, and examines only what has changed since its last check, so a long log does not slow it down.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any

from hraft.errors import ChangeRefused
from hraft.feature_level import JOIN_LEVEL, JOURNAL_LEVEL, RESTORE_LEVEL
from hraft.kv.store import KeyValueStore
from hraft.node.health import STATE_DIFFERS
from hraft.peers.interface import ChunkEnvelope
from hraft.raft.invariants import StateSummary, check_state, check_step, summarize_state
from hraft.raft.quorum import is_majority
from hraft.raft.state import RaftState
from hraft.raft.types import (
    ORIGIN,
    AppendEntries,
    AppendEntriesResponse,
    Configuration,
    Entry,
    EntryId,
    EntryKind,
    Envelope,
    HardState,
    InstallSnapshotResponse,
    InvariantBroken,
    PreVote,
    RequestVote,
    RequestVoteResponse,
    Role,
    Snapshot,
    TimeoutNow,
)
from hraft.simulation.checks.coverage_points import CoveragePoints
from hraft.simulation.checks.disk_check import DiskChecks
from hraft.simulation.machine.node import Observer, SimulatedNode
from hraft.simulation.machine.process import DelayedCall, VirtualClock
from hraft.simulation.machine.trace import Violation


class MessageChecks(Observer):
    """Checks that the state that a message reports is durable on the sender's disk before the message is sent (Section 3.8).

    This class also records every vote. So it detects a second vote in the same term even if the node crashed between the two.
    """

    def __init__(self, nodes: dict[str, SimulatedNode], disks: DiskChecks) -> None:
        self._nodes = nodes
        self._disks = disks
        #: The candidate that each node has voted for in each term.
        self._votes: dict[tuple[str, int], str] = {}

    def message_sent(self, node: SimulatedNode, envelope: Envelope | ChunkEnvelope) -> None:
        if node.running.process.is_dead:
            raise Violation("a node sends nothing after a disk failure", f"{node.node_id} sends {envelope}")
        message, expected = envelope.message, self._disks.expected(node)
        if message.term < expected.hard_state.term:
            # The sender has already saved a later term, so it cannot promise anything new in the message's term, and there is
            # nothing to compare with its disk. A granted vote is still recorded, because it counts if the candidate has not seen
            # the later term yet.
            if isinstance(message, RequestVoteResponse) and message.vote_granted:
                self._record_vote(node, message.term, envelope.to)
            return
        if isinstance(message, AppendEntries):
            if message.term > expected.hard_state.term:
                raise self._violation("a leader's term is on its disk", node, envelope)
        elif isinstance(message, AppendEntriesResponse):
            if message.success:
                self._check_acknowledged(node, message.match_index, envelope)
        elif isinstance(message, RequestVoteResponse):
            if message.vote_granted:
                self._record_vote(node, message.term, envelope.to)
                self._check_vote_on_disk(node, message.term, envelope.to, envelope)
        elif isinstance(message, RequestVote):
            self._record_vote(node, message.term, node.node_id)
            self._check_vote_on_disk(node, message.term, node.node_id, envelope)
            self._check_candidate_log(node, message, envelope)
        elif isinstance(message, PreVote):
            self._check_candidate_log(node, message, envelope)
        elif isinstance(message, InstallSnapshotResponse):
            self._check_acknowledged(node, message.match_index, envelope)
        elif isinstance(message, TimeoutNow):
            self._check_transfer(node, envelope)

    def has_voted(self, node_id: str, term: int, candidate: str) -> bool:
        """Return whether the node `node_id` has sent a vote for `candidate` in `term`."""
        return self._votes.get((node_id, term)) == candidate

    def _record_vote(self, node: SimulatedNode, term: int, candidate: str) -> None:
        if node.is_wiped:
            raise Violation("a node with a wiped disk does not vote", f"{node.node_id}: {candidate}, term {term}")
        before = self._votes.setdefault((node.node_id, term), candidate)
        if before != candidate:
            raise Violation("one vote a term", f"{node.node_id} voted for {before} and for {candidate} in term {term}")

    def _check_vote_on_disk(self, node: SimulatedNode, term: int, candidate: str, envelope: Envelope | ChunkEnvelope) -> None:
        if self._disks.expected(node).hard_state != HardState(term, candidate):
            raise self._violation("a vote is on disk before it is sent", node, envelope)

    def _check_acknowledged(self, node: SimulatedNode, match_index: int, envelope: Envelope | ChunkEnvelope) -> None:
        log, expected = node.state.log, self._disks.expected(node)
        # Compare the disk with the log in memory only if the node is still in the message's term. After a term change, the log in
        # memory may have different entries at these indexes, which are not saved yet.
        is_present = envelope.message.term == node.state.term and match_index > log.base.index
        if max(expected.last_index, expected.snapshot_id.index) < match_index or (
            is_present and not expected.holds(match_index, log.term_at(match_index))
        ):
            raise self._violation("acknowledged entries are on disk", node, envelope)

    def _check_candidate_log(
        self, node: SimulatedNode, message: RequestVote | PreVote, envelope: Envelope | ChunkEnvelope
    ) -> None:
        if node.role not in (Role.PRE_CANDIDATE, Role.CANDIDATE):
            return  # The node is not a candidate any more, so it will ignore the responses to this request.
        if message.last_log_index and not self._disks.expected(node).holds(message.last_log_index, message.last_log_term):
            raise self._violation("a candidate has its log on disk", node, envelope)

    def _check_transfer(self, node: SimulatedNode, envelope: Envelope | ChunkEnvelope) -> None:
        if envelope.message.term != node.state.term:
            # This node moved to a later term in the same event loop iteration in which it queued the TimeoutNow message, so a
            # later leader may have changed its log, and there is nothing to check. The transfer target ignores the outdated
            # message if it has seen the later term.
            return
        last = node.state.log.last
        target, leading = self._nodes[envelope.to], node.state.leadership
        if leading is not None and leading.transfer is None:
            # The leader aborted the transfer in the same event loop iteration, and may have appended entries since. The target
            # may lack those entries. That is safe, because the other nodes do not elect a node that lacks committed entries.
            return
        if target.is_wiped and (leading is None or not leading.progress[envelope.to].is_wiped):
            return  # The target's disk was wiped, but the leader cannot have detected that yet.
        if not self._disks.expected(target).holds(last.index, last.term):
            raise self._violation("leadership is transferred to a node with the whole log on disk", node, envelope)

    def _violation(self, rule: str, node: SimulatedNode, envelope: Envelope | ChunkEnvelope) -> Violation:
        disk = self._disks.expected(node)
        on_disk = f"{disk.hard_state}, snapshot {disk.snapshot_id}, entries up to {disk.last_index}"
        return Violation(rule, f"{node.node_id} sends {envelope.message} to {envelope.to}; its disk has {on_disk}")


class CommittedLog:
    """What the cluster has agreed on: all committed entries, the results of applying them, and the leader of each term.

    This class also stores every entry that was ever in any node's log, committed or not. Each fact is recorded when it is first
    seen on a node. A node that later contradicts a recorded fact violates a safety property.
    """

    def __init__(self) -> None:
        #: Every entry seen so far. Maps (index, term) to the entry and the term of the preceding entry.
        self._known: dict[tuple[int, int], tuple[Entry, int]] = {}
        #: The committed entries, starting at index 1.
        self.entries: list[Entry] = []
        #: For each item of `entries`, the term of the leader that committed it.
        self._commit_terms: list[int] = []
        #: The committed configurations with their indexes.
        self._configurations: list[tuple[int, Configuration]] = []
        #: Maps a log index to the command that was applied at that index and its result.
        self._applied: dict[int, tuple[bytes, Any]] = {}
        #: The leader of each term.
        self.leaders: dict[int, str] = {}

    # --- logs ------------------------------------------------------------------------------------

    def appended(self, node_id: str, entry: Entry, previous_term: int) -> bool:
        """Record that a node's log has `entry`, preceded by an entry of `previous_term`. Return whether no log had it before.

        Raises Violation if this contradicts the Log Matching property. The check also covers Leader Append-Only.
        """
        known = self._known.get((entry.index, entry.term))
        if known is None:
            self._known[entry.index, entry.term] = entry, previous_term
            return True
        if known[0] is not entry and known[0] != entry:
            raise Violation("Log Matching", f"{node_id} has {entry}, but {known[0]} is known under that index and term")
        if known[1] != previous_term:
            raise Violation(
                "Log Matching",
                f"{node_id} has {entry.id} after an entry of term {previous_term}, others after one of term {known[1]}",
            )
        return False

    # --- leaders ---------------------------------------------------------------------------------

    def elected(self, node_id: str, term: int) -> bool:
        """Record the leader of a term, and return True if the term had no recorded leader before.

        Raises Violation if another node has led this term (Election Safety).
        """
        leader = self.leaders.get(term)
        if leader is not None and leader != node_id:
            raise Violation("Election Safety", f"{leader} and {node_id} both lead term {term}")
        self.leaders[term] = node_id
        return leader is None

    def committed_before(self, term: int) -> EntryId:
        """Return the id of the last entry that a leader of a term before `term` committed, or `ORIGIN` if none did."""
        place = len(self.entries)
        while place and self._commit_terms[place - 1] >= term:
            place -= 1
        return self.entries[place - 1].id if place else ORIGIN

    # --- what is committed -----------------------------------------------------------------------

    @property
    def commit_index(self) -> int:
        return len(self.entries)

    def has_committed_in(self, term: int) -> bool:
        """Return whether an entry of `term`, or of a later term, is committed."""
        return bool(self.entries) and self.entries[-1].term >= term

    def has_been_voter(self, node_id: str, address: str) -> bool:
        """Return whether any committed configuration has listed the node as a voter with this address."""
        return any(configuration.voters.get(node_id) == address for _, configuration in self._configurations)

    def check_snapshot(self, node_id: str, snapshot: Snapshot) -> None:
        """Check that a snapshot ends with a committed entry, and contains the cluster configuration as of that entry."""
        if snapshot.index > self.commit_index:
            raise Violation("a snapshot of what is not committed", f"{node_id}: {snapshot.id}")
        self.check_committed(node_id, snapshot.id)
        before = [configuration for index, configuration in self._configurations if index <= snapshot.index]
        if before and snapshot.configuration != before[-1]:
            raise Violation("a snapshot has the members as of its entry", f"{node_id}: {snapshot}, not {before[-1]}")

    def check_committed(self, node_id: str, entry_id: EntryId) -> None:
        """Check that an entry that a node regards as committed has the same term as the committed entry at that index."""
        known = self.entries[entry_id.index - 1]
        if known.term != entry_id.term:
            raise Violation("State Machine Safety", f"{node_id} takes {entry_id} for committed, others {known.id}")

    def commit(self, entry: Entry, term: int) -> None:
        """Record that a leader of the given term has committed the next entry."""
        if entry.index != len(self.entries) + 1:
            raise Violation("committed out of order", f"entry {entry.index} follows {len(self.entries)}")
        self.entries.append(entry)
        self._commit_terms.append(term)
        if entry.configuration is not None:
            self._configurations.append((entry.index, entry.configuration))
        applied = self._applied.get(entry.index)
        if applied is not None and applied[0] != entry.command:
            raise Violation(
                "State Machine Safety", f"{applied[0]!r} was applied at {entry.index}, {entry.command!r} is committed"
            )

    # --- what is applied -------------------------------------------------------------------------

    def result_at(self, index: int) -> Any:
        """Return the result of applying the entry at `index`. Raises KeyError if no node has applied that entry yet."""
        return self._applied[index][1]

    def applied(self, node_id: str, index: int, command: bytes, result: Any) -> None:
        """Check a command that a node has applied: all nodes must apply the same commands with the same results."""
        if index <= len(self.entries) and self.entries[index - 1].command != command:
            raise Violation("State Machine Safety", f"{node_id} applies {command!r} at {index}, which is not what is committed")
        known = self._applied.setdefault(index, (command, result))
        if known[0] != command:
            raise Violation("State Machine Safety", f"{node_id} applies {command!r} at {index}, others {known[0]!r}")
        if known[1] != result:
            raise Violation("state machines differ", f"{node_id} has {result} for entry {index}, others {known[1]}")


@dataclass(slots=True)
class _Checked:
    """The state of a running node as of its last check."""

    state: RaftState
    base_index: int
    facts: StateSummary | None = None
    fingerprint: tuple[object, ...] = ()
    entries: list[Entry] = field(default_factory=list)
    commit_index: int = 0
    snapshot_index: int = 0
    #: The index of the configuration entry that the node created in its last event, or 0 if it created none.
    new_configuration_index: int = 0


def needed_level(command: bytes) -> int:
    """Return the feature level that a store command needs, or 0 if that is below `JOURNAL_LEVEL`.

    This avoids the store's own check, which is under test.
    """
    if any(marker in command for marker in (b'"op":"join"', b'"serials":', b'"ends_lease":', b'"from_end":')):
        return JOIN_LEVEL
    if any(marker in command for marker in (b'"restore_begin"', b'"restore_part"', b'"restore_finish"')):
        return RESTORE_LEVEL
    if any(marker in command for marker in (b'"by":', b'"history_enable"', b'"history_erase"')):
        return JOURNAL_LEVEL
    return 0


def _check_feature_level(node: SimulatedNode, before: list[Entry], entry: Entry) -> None:
    """Check that the entries `before` in the node's log allow the feature level of `entry`."""
    level = needed_level(entry.command)
    if entry.configuration is not None or not level or type(node.state_machine) is not KeyValueStore:
        return
    configurations = (each.configuration for each in (node.state.snapshot, *before) if each is not None)
    if not any(each is not None and each.feature_level >= level for each in configurations):
        raise Violation("a command follows the entry of its feature level", f"{node.node_id} has {entry}")


class SafetyChecks(Observer):
    """Checks Raft's five safety properties (Figure 3.2), the invariants of `hraft.raft`, and the membership change rules."""

    def __init__(
        self, nodes: dict[str, SimulatedNode], disks: DiskChecks, messages: MessageChecks, marks: CoveragePoints
    ) -> None:
        self._nodes = nodes
        self._disks = disks
        self._messages = messages
        self._marks = marks
        self.committed_log = CommittedLog()
        self._checked: dict[str, _Checked] = {}

    # --- nodes -----------------------------------------------------------------------------------

    def applied(self, node: SimulatedNode, index: int, command: bytes, result: Any) -> None:
        self.committed_log.applied(node.node_id, index, command, result)

    def halted(self, node: SimulatedNode, reason: str) -> None:
        if not node.disk.has_failed:
            raise Violation("a node stopped without a disk failure", f"{node.node_id}: {reason}")

    def joined(self, node: SimulatedNode, address: str, role: str) -> None:
        if role == "voter":  # Check in a separate event, because `committed_log` is only updated after the current event.
            node.world.clock.schedule(0.0, None, self._check_voter, (node.node_id, address))

    def _check_voter(self, node_id: str, address: str) -> None:
        if not self.committed_log.has_been_voter(node_id, address):
            raise Violation("a successful join is committed", f"{node_id} received the response that it is a voter")

    def not_joined(self, node: SimulatedNode, error: BaseException) -> None:
        """Check that a join is rejected permanently only if the node was removed or its disk was wiped.

        Any other node might be a voter that the cluster needs for its quorum.
        """
        if not isinstance(error, ChangeRefused) or error.temporary or node.is_wiped:
            return
        if not any(other.is_up and node.node_id in other.state.configuration.removed for other in self._nodes.values()):
            raise Violation("a join is only rejected permanently after a removal or a wiped disk", f"{node.node_id}: {error}")

    def after_event(self, node: SimulatedNode, event: DelayedCall) -> None:
        state = node.state
        last = self._checked.get(node.node_id)
        if last is None or last.state is not state:
            last = self._checked[node.node_id] = _Checked(state, state.log.base.index)
        last.new_configuration_index = 0
        fingerprint = _fingerprint(state)
        if fingerprint == last.fingerprint:
            return
        last.fingerprint = fingerprint
        try:
            check_state(state)
            now = summarize_state(state)
            if last.facts is not None:
                check_step(last.facts, now)
        except InvariantBroken as broken:
            raise Violation("an invariant of hraft.raft", f"{node.node_id}: {broken}") from broken
        before, last.facts = last.facts, now
        self._marks.node_changed(node, before, now, state)
        differs = node.service.alarms.get(STATE_DIFFERS)
        if differs is not None:
            raise Violation("members have equal states", f"{node.node_id}: {differs.detail}")
        self._check_log(node, last)
        if state.snapshot_index < last.snapshot_index:
            raise Violation("the snapshot index decreased", f"{node.node_id}: {last.snapshot_index} to {state.snapshot_index}")
        if state.snapshot is not None and state.snapshot_index != last.snapshot_index:
            last.snapshot_index = state.snapshot_index
            self.committed_log.check_snapshot(node.node_id, state.snapshot)
        if state.commit_index > last.commit_index:
            self._check_commit(node, state, last.commit_index)
            last.commit_index = state.commit_index

    # --- the log ---------------------------------------------------------------------------------

    def _check_log(self, node: SimulatedNode, last: _Checked) -> None:
        log = last.state.log
        entries, known = log._entries, last.entries
        if log.base.index != last.base_index:
            gone = log.base.index - last.base_index
            last.base_index = log.base.index
            del known[: max(0, gone)]
            if gone < 0:
                known.clear()
            if entries:
                self.committed_log.appended(node.node_id, entries[0], log.base.term)
        same = min(len(entries), len(known))
        while same and entries[same - 1] is not known[same - 1]:
            same -= 1
        if same == len(entries) == len(known):
            return
        if same < len(known):
            self._marks.truncated(node, known[same:], last.state)
            if known[same].index <= last.commit_index and last.state.snapshot_index < known[same].index:
                raise Violation("committed entries never change", f"{node.node_id} drops {known[same].id}")
            del known[same:]
            _check_configuration(node, last.state)
        previous_term = entries[same - 1].term if same else log.base.term
        for entry in entries[same:]:
            _check_feature_level(node, known, entry)
            is_new = self.committed_log.appended(node.node_id, entry, previous_term)
            if is_new and entry.configuration is not None:
                self._check_configuration_change(node, known, entry, last.state)
                last.new_configuration_index = entry.index
            previous_term = entry.term
            known.append(entry)

    def _check_configuration_change(self, node: SimulatedNode, before: list[Entry], entry: Entry, state: RaftState) -> None:
        """Check a configuration entry that a leader has appended after the entries `before`.

        - The entry adds or removes at most one voter (Section 4.1).
        - The previous configuration must be committed.
        - An entry of the leader's own term must be committed.

        Entry 1 is exempt, because it creates the cluster. Entries that were committed during the current event count as
        committed, although `committed_log` records and checks them only later.
        """
        if entry.index == 1 or entry.configuration is None:
            return
        in_log = [other for other in before if other.configuration is not None]
        old = in_log[-1].configuration if in_log else state.snapshot.configuration if state.snapshot else None
        if old is not None and not entry.configuration.differs_by_one_voter_at_most(old):
            raise Violation("one voter at a time", f"{node.node_id} goes from {old} to {entry.configuration}")
        if in_log and in_log[-1].index > max(self.committed_log.commit_index, state.commit_index):
            raise Violation("one change at a time", f"{node.node_id} appends {entry.id} while {in_log[-1].id} is not committed")
        has_committed = state.log.base.index <= state.commit_index and state.log.term_at(state.commit_index) == entry.term
        if not has_committed and not self.committed_log.has_committed_in(entry.term):
            raise Violation("no membership change before a commit in the current term", f"{node.node_id} appends {entry.id}")

    def elected(self, node: SimulatedNode) -> None:
        """Check Election Safety and Leader Completeness."""
        state = node.state
        if node.is_wiped:
            raise Violation("a node with a wiped disk leads", node.node_id)
        if not self.committed_log.elected(node.node_id, state.term):
            raise Violation("Election Safety", f"{node.node_id} leads term {state.term} twice")
        voters = state.configuration.voters
        votes = {voter for voter in voters if self._messages.has_voted(voter, state.term, node.node_id)}
        # Take the leader's vote for itself from its disk, and not from the messages. That vote counts only once it is on disk,
        # and the only voter of a cluster sends no RequestVote at all.
        votes.discard(node.node_id)
        if self._disks.expected(node).hard_state == HardState(state.term, node.node_id):
            votes.add(node.node_id)
        if not is_majority(votes & voters.keys(), voters):
            raise Violation(
                "a leader has the votes of a majority",
                f"{node.node_id} leads term {state.term} with the votes of {sorted(votes)}",
            )
        last_committed = self.committed_log.committed_before(state.term)
        log = state.log
        if last_committed.index > log.base.index and not log.holds(last_committed):
            raise Violation(
                "Leader Completeness", f"{node.node_id} leads term {state.term} without {last_committed}, which is committed"
            )

    # --- commit ----------------------------------------------------------------------------------

    def _check_commit(self, node: SimulatedNode, state: RaftState, known_index: int) -> None:
        committed_log, log = self.committed_log, state.log
        first_index = max(known_index, log.base.index) + 1
        for index in range(first_index, min(state.commit_index, committed_log.commit_index) + 1):
            committed_log.check_committed(node.node_id, EntryId(log.term_at(index), index))
        if state.leadership is not None and log.term_at(state.commit_index) != state.term:
            raise Violation("only entries of the current term are committed by counting", f"{node.node_id}: {state.commit_index}")

    def committed(self, node: SimulatedNode, entries: Sequence[Entry]) -> None:
        """Check that the last newly committed entry is durable on a quorum of disks.

        The check inspects the disks themselves, and does not rely on the nodes' acknowledgements.
        """
        entry_id, voters = entries[-1].id, node.state.configuration.voters
        # For a node whose disk was wiped, count what its old disk held. This is safe because the wiped node never votes again. A
        # later leader therefore needs a majority of votes from the other nodes, and one of those voters still has the entry.
        holders = [each for each in self._nodes if self._disks.expected_before_wipe(each).holds(entry_id.index, entry_id.term)]
        if not is_majority(holders, voters) and self._checked[node.node_id].new_configuration_index > entry_id.index:
            # The leader also appended a new configuration in this event, and may have committed the entries before doing so. So
            # count the voters of the previous configuration. This is safe, because every log that contains the new configuration
            # also contains these entries.
            voters = node.state.configurations.previous.voters
        if not is_majority(holders, voters):
            raise Violation(
                "committed entries are on a quorum of disks",
                f"{node.node_id} committed {entry_id} with voters {sorted(voters)}, but only {holders} have it on disk",
            )
        for entry in entries:
            self.committed_log.commit(entry, node.state.term)


def _check_configuration(node: SimulatedNode, state: RaftState) -> None:
    """Check that a node whose log was truncated uses the last configuration that is left in its log, or else in its snapshot."""
    in_log = [entry.configuration for entry in state.log._entries if entry.configuration is not None]
    in_snapshot = state.snapshot.configuration if state.snapshot is not None else Configuration()
    expected = in_log[-1] if in_log else in_snapshot
    if state.configuration != expected:
        raise Violation("the last configuration in the log is in force", f"{node.node_id}: {state.configuration}, not {expected}")


def _fingerprint(state: RaftState) -> tuple[object, ...]:
    """Return a summary of the Raft state that the checks depend on. While the summary is unchanged, they can be skipped."""
    log, leading = state.log, state.leadership
    return (
        state.hard_state,
        state.role,
        state.leader_id,
        state.commit_index,
        state.applied_index,
        log.base.index,
        len(log._entries),
        id(log._entries[-1]) if log._entries else 0,
        state.persistence.persisted_index,
        state.snapshot_index,
        state.campaign is None,
        None if leading is None else [(peer, p.match_index, p.next_index) for peer, p in leading.progress.items()],
    )


class LeaderLeaseChecks(Observer):
    """Checks that no majority is willing to vote while a leader relies on its lease. All clocks must run at the same speed."""

    def __init__(self, nodes: dict[str, SimulatedNode]) -> None:
        self._nodes = nodes

    def after_event(self, node: SimulatedNode, event: DelayedCall) -> None:
        if node.state.has_leader_contact:
            return
        running = [each for each in self._nodes.values() if each.instance is not None]
        # A node with an empty log grants no votes.
        willing = {each.state.node_id for each in running if not each.state.has_leader_contact and each.state.log.last_index}
        for leader in running:
            if leader.running.runtime.lease.is_valid() and is_majority(willing, leader.state.configuration.voters):
                detail = f"{leader.node_id} relies on its lease, but {', '.join(sorted(willing))} may vote"
                raise Violation("no leader can be elected while another one has a lease", detail)


class StaleReadChecks(Observer):
    """Checks that a restarted node serves stale reads only after it has reapplied the entries that it had applied before.

    A stale read may return old values, but it must not miss keys that the same node has already returned.
    """

    def __init__(self) -> None:
        self._served_indexes: dict[tuple[str, bool], int] = {}

    def after_event(self, node: SimulatedNode, event: DelayedCall) -> None:
        """Check that a node that serves stale reads has not fallen behind the log index that it has served before.

        Entries that the node applied before they were on its own disk do not count as served, because a crash can lose them.
        """
        runtime = node.running.runtime
        if not runtime.catch_up.is_done:
            return
        disk = (node.node_id, node.is_wiped)
        applied_index, served_index = runtime.applier.applied_id.index, self._served_indexes.get(disk, 0)
        if applied_index < served_index and _may_miss_keys(node, applied_index, served_index):
            detail = f"{node.node_id} serves stale reads at {applied_index}, but has served {served_index} before"
            raise Violation("a stale read includes all keys that the node has returned before", detail)
        self._served_indexes[disk] = max(served_index, min(applied_index, node.state.persistence.persisted_index))


def _may_miss_keys(node: SimulatedNode, applied_index: int, served_index: int) -> bool:
    """Return whether the node has yet to reapply a command after `applied_index`, up to `served_index`.

    The result is also True if the log ends before `served_index`. Entries that a received snapshot has replaced are skipped,
    because they were checked before.
    """
    log = node.state.log
    first_index, last_index = max(applied_index + 1, log.first_index), min(served_index, log.last_index)
    missing = log.between(first_index, last_index) if first_index <= last_index else ()
    return log.last_index < served_index or any(entry.kind is EntryKind.COMMAND for entry in missing)


class StaleAgeChecks(Observer):
    """Checks the age that a node reports for stale reads: the real age of its state may be at most an election timeout higher."""

    def __init__(self, clock: VirtualClock, election_timeout_seconds: float) -> None:
        self._clock = clock
        self._timeout_seconds = election_timeout_seconds
        #: The simulated time at which each entry was committed. Item 0 belongs to log index 1.
        self._committed_at: list[float] = []

    def committed(self, node: SimulatedNode, entries: Sequence[Entry]) -> None:
        self._committed_at += [self._clock.now] * len(entries)

    def after_event(self, node: SimulatedNode, event: DelayedCall) -> None:
        runtime = node.running.runtime
        applied_index = runtime.applier.applied_id.index
        if applied_index >= len(self._committed_at):
            return
        real_seconds = self._clock.now - self._committed_at[applied_index]
        age_seconds = runtime.staleness.age_seconds() if real_seconds > self._timeout_seconds else None
        # The node measures the age with its own clock, which may drift, so scale the real age by that clock's rate.
        if age_seconds is not None and real_seconds * node.clock_rate > age_seconds + self._timeout_seconds + 1e-6:
            detail = f"{node.node_id} reports {age_seconds:.3f} s, but lacks an entry that is {real_seconds:.3f} s old"
            raise Violation("a stale read is at most an election timeout older than it says", detail)
