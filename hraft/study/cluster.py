"""A cluster of RaftNodes that a student or a test drives by hand: nothing is delivered, saved or lost automatically.

The cluster stands in for the node service: it runs one save at a time, takes snapshots, and allows one snapshot transfer per
peer. It also simulates the disks, so a crash loses whatever was not saved. After every event, it checks the invariants of the
node's state, of the state change, and of the cluster as a whole.
"""

import random
import zlib
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field

from hraft.raft.codec import new_entry
from hraft.raft.invariants import StateSummary, check_state, check_step, summarize_state
from hraft.raft.node import RaftNode
from hraft.raft.types import (
    ORIGIN,
    Configuration,
    Entry,
    EntryId,
    EntryKind,
    Envelope,
    HardState,
    InstallSnapshot,
    Message,
    ReadReady,
    Role,
    Save,
    Settings,
    Snapshot,
    require,
)
from hraft.study import notation
from hraft.study.views import EntryView, NodeView, are_separated

SETTINGS = Settings(election_timeout_ticks=10, heartbeat_interval_ticks=3)


def voters(*names: str) -> Configuration:
    """Return a configuration in which all named nodes are voters, each with a distinct address."""
    return Configuration(voters={name: f"{name}:1" for name in names})


def first_entry(configuration: Configuration) -> Entry:
    """Return the configuration entry with which every member's log begins.

    The logs must not start empty. A node with an empty log never grants a vote, because its disk may have been wiped.
    """
    return new_entry(1, 1, EntryKind.CONFIGURATION, configuration=configuration)


def digest_of(digest: int, entry: Entry) -> int:
    """Return the checksum `digest`, updated with `entry`. A checksum of all applied entries serves as the state machine."""
    return zlib.crc32(b"%d %d %s" % (entry.index, entry.term, entry.command), digest)


@dataclass(slots=True)
class Disk:
    """The data of a node that survives a crash. It models only what `hraft.storage.storage.Storage` guarantees."""

    hard_state: HardState = HardState()
    snapshot: Snapshot | None = None
    digest: int = 0
    base: EntryId = ORIGIN
    entries: list[Entry] = field(default_factory=list)
    #: Whether this disk replaced an earlier disk of the same node, whose data is lost.
    is_wiped: bool = False

    def save(self, save: Save, digests: Mapping[EntryId, int]) -> None:
        """Write `save` atomically: first install its snapshot, then truncate the log, then append its entries.

        `digests` maps the id of a snapshot to its state machine checksum. A save that would leave a gap in the log is a bug in
        the code that created the save, and raises InvariantBroken.
        """
        if save.install is not None:
            self.snapshot, self.digest = save.install.snapshot, digests[save.install.snapshot.id]
            if save.install.keep_suffix:
                require(self.reaches(self.snapshot), "keep_suffix, but the log on disk does not hold the snapshot's last entry")
            else:
                require(save.truncate_from is None, "there is nothing left to truncate")
                self.base, self.entries = self.snapshot.id, []
        if save.truncate_from is not None:
            require(self.base.index < save.truncate_from <= self.last_index + 1, f"cannot truncate from {save.truncate_from}")
            del self.entries[save.truncate_from - self.base.index - 1 :]
        if save.entries:
            require(save.entries[0].index == self.last_index + 1, f"a gap: {save.entries[0].index} after {self.last_index}")
            self.entries += save.entries
        require(save.hard_state.term >= self.hard_state.term, "the term on disk decreased")
        self.hard_state = save.hard_state

    def compact(self, first_index: int) -> None:
        """Delete the log entries before `first_index`, but only those that the snapshot covers."""
        require(self.snapshot is not None, "the log cannot be compacted without a snapshot")
        assert self.snapshot is not None
        count = min(first_index - 1 - self.base.index, self.snapshot.index - self.base.index, len(self.entries))
        if count > 0:
            self.base = self.entries[count - 1].id
            del self.entries[:count]

    def recover(self) -> bool:
        """Discard the log if it lacks the snapshot's last entry, as `Storage.recover` does. Return whether it was discarded."""
        if self.snapshot is None or self.reaches(self.snapshot):
            return False
        self.base, self.entries = self.snapshot.id, []
        if self.hard_state.term < self.snapshot.term:
            self.hard_state = HardState(self.snapshot.term)
        return True

    @property
    def last_index(self) -> int:
        return self.base.index + len(self.entries)

    def entry_at(self, index: int) -> Entry | None:
        position = index - self.base.index - 1
        return self.entries[position] if 0 <= position < len(self.entries) else None

    def reaches(self, snapshot: Snapshot) -> bool:
        """Whether the log holds the snapshot's last entry."""
        entry = self.entry_at(snapshot.index)
        return self.base == snapshot.id or (entry is not None and entry.id == snapshot.id)

    def holds(self, entry_id: EntryId) -> bool:
        """Whether this disk has the entry, either in its log or covered by its snapshot."""
        if self.snapshot is not None and entry_id.index <= self.snapshot.index:
            return True
        entry = self.entry_at(entry_id.index)
        return entry is not None and entry.id == entry_id


class Server:
    """One Raft node with its disk, and the state that the node service would keep. `node` is None while the node is down."""

    def __init__(self, name: str, disk: Disk) -> None:
        self.name = name
        self.disk = disk
        self.node: RaftNode | None = None
        self.saving: Save | None = None
        #: The save whose completion a randomized test has already scheduled, so that the test does not schedule it twice.
        self.planned: Save | None = None
        self.applied_index = 0
        self.digest = 0
        self.digests: dict[EntryId, int] = {}
        self.reads: list[ReadReady] = []

    @property
    def is_wiped(self) -> bool:
        return self.disk.is_wiped

    @property
    def up(self) -> RaftNode:
        """The running RaftNode. Raises AssertionError if the node is down."""
        assert self.node is not None, f"{self.name} is down"
        return self.node


@dataclass(slots=True)
class Committed:
    """A committed entry, with the state machine checksum after it, and the term of the leader that committed it."""

    entry: Entry
    digest: int
    committed_in_term: int


class Cluster:
    """The servers, the undelivered messages between them (`wire`), and a global record of all committed entries (`history`)."""

    def __init__(
        self,
        configuration: Configuration,
        choose: Callable[[int, int], int] | None = None,
        settings: Settings = SETTINGS,
        others: Sequence[str] = (),
    ) -> None:
        """Start the members of `configuration`, each with that configuration as log entry 1.

        `others` names further nodes, which start with an empty log.
        """
        self.choose = choose or random.Random(1).randint
        self.settings = settings
        self.wire: list[Envelope] = []
        #: The snapshot transfers in progress, as (sender, receiver) pairs. Randomized tests maintain this set, so that a node
        #: runs only one transfer to each peer at a time, like the real node service.
        self.transfers: set[tuple[str, str]] = set()
        self.servers: dict[str, Server] = {}
        self.history: list[Committed] = []
        self.leaders: dict[int, str] = {}
        self.known: dict[EntryId, tuple[int, Entry]] = {}
        self.refused: list[str] = []
        #: A callback that receives a node's name and each explanation that the node gives in `RaftNode.decision`: for a vote or
        #: pre-vote, for dropping conflicting log entries, or for replacing its log with a snapshot.
        self.on_decision: Callable[[str, str], object] = lambda name, words: None
        #: A callback that receives a node's name and each entry that the node applies.
        self.on_apply: Callable[[str, Entry], object] = lambda name, entry: None
        #: Groups of nodes that exchange no messages with the other nodes.
        self.partitions: list[frozenset[str]] = []
        #: A description of the first safety violation that affects users, or None. Only `UnsafeCluster`, which lacks a rule of
        #: Raft, sets it; this class raises an exception at the first violated invariant.
        self.harm: str | None = None
        self.marks: Counter[str] = Counter()
        for name in configuration.members:
            self.start(name, Disk(HardState(1), entries=[first_entry(configuration)]))
            # Pretend that the node's last contact with a leader was an election timeout ago, so that it can vote immediately.
            self[name].state.ticks_since_leader = settings.election_timeout_ticks
        for name in others:
            self.start_empty(name)

    def __getitem__(self, name: str) -> RaftNode:
        return self.servers[name].up

    def is_separated(self, envelope: Envelope) -> bool:
        """Return whether a partition lies between the sender and the receiver."""
        return are_separated(self.partitions, envelope.sender, envelope.to)

    def view(self, name: str) -> NodeView:
        node, disk = self.servers[name].node, self.servers[name].disk
        log = node.state.log if node else disk

        def entry_at(index: int) -> EntryView:
            entry = log.entry_at(index) if index > log.base.index else None
            if entry is None:
                return EntryView(0, "")
            return EntryView(entry.term, notation.TEXTS.get(entry.kind) or entry.command.decode())

        if node is None:
            return NodeView(name, "down", disk.hard_state.term, disk.hard_state.voted_for, None, log.last_index, entry_at)
        vote = node.state.hard_state.voted_for
        return NodeView(name, node.role.value, node.current_term, vote, node.commit_index, log.last_index, entry_at)

    def text_of(self, message: Message) -> str:
        return notation.text_of(message)

    def label_of(self, message: Message) -> str:
        return notation.label_of(message)

    # --- events ----------------------------------------------------------------------------------

    def start(self, name: str, disk: Disk) -> None:
        """Start a node with the state that is stored on `disk`."""
        if disk.recover():
            self.marks["log dropped at a restart"] += 1
        server = self.servers[name] = Server(name, disk)
        server.node = RaftNode(name, self.settings, self.choose, disk.hard_state, disk.snapshot, disk.base, tuple(disk.entries))
        if disk.snapshot is not None:
            server.applied_index, server.digest = disk.snapshot.index, disk.digest
        check_state(server.up.state)
        self.settle(name)

    def crash(self, name: str, save_survives: bool = False) -> None:
        """Stop a node at once, losing everything that is not on its disk.

        A save in progress is lost too, unless `save_survives` is true, which means that the save completed just before the crash.
        """
        server = self.servers[name]
        if save_survives and server.saving is not None:
            self._write(server, server.saving)
        server.node, server.saving = None, None

    def start_empty(self, name: str) -> None:
        """Start a new node with an empty disk. It is not a member of any cluster yet."""
        self.start(name, Disk())

    def restart(self, name: str) -> None:
        """Start a node again from its disk."""
        self.start(name, self.servers[name].disk)

    def tick(self, name: str, count: int = 1) -> None:
        for _ in range(count):
            self.act(name, self[name].tick)

    def deliver(self, envelope: Envelope) -> None:
        """Deliver one message to its receiver. If the receiver is down, the message is dropped."""
        server = self.servers[envelope.to]
        if server.node is None:
            return
        node = server.node
        if isinstance(envelope.message, InstallSnapshot):
            server.digests[envelope.message.snapshot.id] = self.history[envelope.message.snapshot.index - 1].digest
        self.act(envelope.to, lambda: self._step(node, envelope))

    def _step(self, node: RaftNode, envelope: Envelope) -> None:
        reason = node.step(envelope)
        if node.decision:
            self.on_decision(envelope.to, node.decision)
        if reason is not None:
            self.refused.append(reason)

    def saved(self, name: str) -> None:
        """Complete the node's save in progress: write it to the disk, and notify the node that it is durable."""
        server = self.servers[name]
        save = server.saving
        require(save is not None, f"{name} saves nothing")
        assert save is not None
        self._write(server, save)
        server.saving = None
        node = server.up
        self.act(name, lambda: node.saved(save.number))

    def take_snapshot(self, name: str, kept_entries_count: int = 0) -> Snapshot | None:
        """Take a snapshot of the node's applied entries, compact its log, and return the snapshot.

        The log keeps up to `kept_entries_count` of the last entries that the snapshot covers. Return None if the node has applied
        nothing since its last snapshot.
        """
        server = self.servers[name]
        node, index = server.up, server.applied_index
        if index <= node.state.snapshot_index:
            return None
        snapshot = Snapshot(index, node.term_at(index), node.state.configurations.at(index))
        first_index = node.first_index_to_keep(kept_entries_count, 1 << 30, index)
        if server.disk.snapshot is None or server.disk.snapshot.index < index:
            server.disk.snapshot, server.disk.digest = snapshot, server.digest
        self.act(name, lambda: node.compacted(snapshot, first_index))
        server.disk.compact(node.state.log.first_index)
        return snapshot

    def act(self, name: str, event: Callable[[], object]) -> object:
        """Call `event`, which acts on the node `name`, and return its result.

        Afterwards, check all invariants and process the node's output with `settle`.
        """
        server = self.servers[name]
        state = server.up.state
        before = summarize_state(state)
        configuration = state.configurations.current_index
        try:
            return event()
        finally:
            self._check_event(server, before)
            if before.last.index > state.log.base.index and not state.log.holds(before.last):
                self._mark_truncation(server, configuration)
            self._observe(server)
            self.settle(name)

    def settle(self, name: str) -> None:
        """Process a node's pending output: start its save, put its messages on `wire`, and apply its committed entries."""
        server = self.servers[name]
        node = server.up
        is_busy = False
        while (ready := node.ready()) is not None:
            is_busy = True
            if ready.save is not None:
                require(server.saving is None, "two saves at a time")
                server.saving = ready.save
                self._check_entry_ids(node, ready.save)
            for envelope in ready.send:
                self._post(envelope)
            if ready.restore is not None:
                server.applied_index, server.digest = ready.restore.index, server.digests[ready.restore.id]
            for entry in ready.committed:
                self.on_apply(name, entry)
                self._apply(server, entry)
            server.reads += ready.reads
        if is_busy:
            check_state(node.state)
            self._observe(server)

    def _post(self, envelope: Envelope) -> None:
        """Put a message on `wire`, unless it is a snapshot and another snapshot is already waiting on the same link.

        The real node service also transfers only one snapshot to a peer at a time.
        """
        if isinstance(envelope.message, InstallSnapshot):
            for other in self.wire:
                if isinstance(other.message, InstallSnapshot) and (other.sender, other.to) == (envelope.sender, envelope.to):
                    return
        self.wire.append(envelope)

    # --- what must always hold -------------------------------------------------------------------

    def _check_event(self, server: Server, before: StateSummary) -> None:
        check_state(server.up.state)
        check_step(before, summarize_state(server.up.state))

    def _write(self, server: Server, save: Save) -> None:
        """Write a save to the node's disk, after checking that the save does not remove a committed entry from that disk."""
        disk = server.disk
        lowest = None
        if save.install is not None and not save.install.keep_suffix:
            lowest = save.install.snapshot.index + 1
            self.marks["install drops the log"] += 1
        elif save.install is not None:
            self.marks["install keeps the suffix"] += 1
        elif save.truncate_from is not None:
            lowest = save.truncate_from
        if lowest is not None and lowest <= len(self.history):
            entry = disk.entry_at(lowest)
            true = self.history[lowest - 1].entry
            require(entry is None or entry.id != true.id, f"{server.name} drops the committed entry {true.id} from its disk")
        disk.save(save, server.digests)

    def _check_entry_ids(self, node: RaftNode, save: Save) -> None:
        """Record the entries of `save`, and check the Log Matching property.

        Entries with the same id (index and term) must have the same content and the same predecessor in every log.
        """
        for entry in save.entries:
            previous = (node.term_at(entry.index - 1), entry)
            known = self.known.setdefault(entry.id, previous)
            require(known == previous, f"Log Matching: {previous} and {known} have one id")

    def _observe(self, server: Server) -> None:
        """Check Election Safety and Leader Completeness for a node, and check and record the entries that it has committed."""
        state = server.up.state
        if state.role is Role.LEADER:
            leader = self.leaders.setdefault(state.term, server.name)
            require(leader == server.name, f"Election Safety: {leader} and {server.name} lead term {state.term}")
            if state.leadership is not None and len(self.leaders) > self.marks["leaders"]:
                self.marks["leaders"] = len(self.leaders)
                self._check_completeness(server)
            self._check_changes(server)
        if state.commit_index > len(self.history):
            self._committed(server)
        elif state.commit_index:
            true = self.history[state.commit_index - 1].entry
            require(
                state.log.holds(true.id),
                f"State Machine Safety: {server.name} committed another entry than {true.id} at {true.index}",
            )

    def _check_changes(self, server: Server) -> None:
        """Check a leader's uncommitted membership change against two rules (Section 4.1).

        Only one change may be in progress at a time. The leader must have committed an entry of its own term before the change.
        """
        state = server.up.state
        index = state.configurations.current_index
        if state.leadership is None or index <= state.commit_index or state.log.term_at(index) != state.term:
            return
        require(
            state.commit_index >= state.leadership.noop_index, f"{server.name} changes members before a commit in its own term"
        )
        between = state.log.between(state.commit_index + 1, index - 1)
        require(all(entry.configuration is None for entry in between), f"{server.name} makes two membership changes at a time")

    def _check_completeness(self, server: Server) -> None:
        state = server.up.state
        for committed in self.history[state.log.base.index :]:
            require(
                committed.committed_in_term >= state.term or state.log.holds(committed.entry.id),
                f"Leader Completeness: {server.name}, leader of term {state.term}, lacks {committed.entry.id}",
            )

    def _committed(self, server: Server) -> None:
        """Check the entries that this node is the first to commit, and append them to `history`.

        The node must be a leader, so the last of these entries must be of its current term. A majority of the voters must have
        that entry on disk.
        """
        state = server.up.state
        last = state.log.entry_at(state.commit_index)
        require(state.term == last.term, f"{server.name} commits {last.id} by counting in term {state.term} (Section 3.6.2)")
        disks = {name: self.servers[name].disk for name in state.configuration.voters}
        # A wiped disk counts as holding the entry, because the node may have correctly acknowledged the entry before the wipe.
        holders = [name for name, disk in disks.items() if disk.holds(last.id) or disk.is_wiped]
        require(
            len(holders) * 2 > len(state.configuration.voters),
            f"{server.name} commits {last.id} of {state.configuration} with only {holders} having it on disk",
        )
        if not self.servers[server.name].disk.holds(last.id):
            self.marks["committed before the own disk had it"] += 1
        for index in range(len(self.history) + 1, state.commit_index + 1):
            entry = state.log.entry_at(index)
            digest = digest_of(self.history[-1].digest if self.history else 0, entry)
            self.history.append(Committed(entry, digest, state.term))

    def _apply(self, server: Server, entry: Entry) -> None:
        require(entry.index == server.applied_index + 1, f"{server.name} applies {entry.index} after {server.applied_index}")
        server.applied_index = entry.index
        server.digest = digest_of(server.digest, entry)
        true = self.history[entry.index - 1]
        require(
            entry == true.entry and server.digest == true.digest,
            f"State Machine Safety: {server.name} applies {entry}, others {true.entry}",
        )

    def _mark_truncation(self, server: Server, configuration_index: int) -> None:
        state = server.up.state
        self.marks["truncation"] += 1
        if server.saving is not None and not all(state.log.holds(entry.id) for entry in server.saving.entries):
            self.marks["truncation while saving"] += 1
        if state.configurations.current_index < configuration_index:
            self.marks["configuration rolled back"] += 1

    # --- many events at once --------------------------------------------------------------------

    def save_all(self, *but: str) -> None:
        """Complete the saves in progress on all nodes, except on the nodes named in `but`."""
        for name, server in self.servers.items():
            while server.node is not None and server.saving is not None and name not in but:
                self.saved(name)

    def pump(self, *cut: str, stalled: Sequence[str] = ()) -> None:
        """Deliver messages and complete saves until no message is left, or until `harm` is set.

        Messages that cross a partition are dropped, and so are those from or to the nodes in `cut`. The saves of the nodes in
        `stalled` do not complete.
        """
        while True:
            self.save_all(*stalled)
            if not self.wire or self.harm:
                return
            envelope = self.wire.pop(0)
            if envelope.sender not in cut and envelope.to not in cut and not self.is_separated(envelope):
                self.deliver(envelope)

    def pass_time(self, ticks: int, *cut: str, stalled: Sequence[str] = ()) -> None:
        """Advance all running nodes by `ticks` ticks, and deliver the messages after each tick.

        `cut` and `stalled` have the same meaning as in `pump`. Stop early if `harm` is set.
        """
        for _ in range(ticks):
            for name, server in self.servers.items():
                if server.node is not None:
                    self.tick(name)
            self.pump(*cut, stalled=stalled)
            if self.harm:
                return

    def propose(self, name: str, command: bytes = b"{}") -> EntryId:
        entry_id = self.act(name, lambda: self[name].propose(command))
        assert isinstance(entry_id, EntryId)
        return entry_id
