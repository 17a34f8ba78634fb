"""The state of one node, in the order of the dissertation's Figure 3.1, and the transition to follower, which every rule uses.

State that only a leader or only a candidate has is an object of its own, which exists only while the node has that role.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence

import msgspec

from hraft.raft.log import ConfigurationHistory, Log, PersistenceTracker
from hraft.raft.progress import Progress
from hraft.raft.read_index import ReadIndexRequests
from hraft.raft.types import (
    ORIGIN,
    Configuration,
    Entry,
    EntryId,
    Envelope,
    HardState,
    Message,
    ReadReady,
    Role,
    Settings,
    Snapshot,
    require,
)

#: Raft repeats lost messages, so the oldest held messages may be dropped when a save takes very long.
_HELD_MESSAGES_COUNT = 1024


class Outbox:
    """Messages to send. Those that promise something durable are held until it is persisted (Section 3.8)."""

    def __init__(self, node_id: str) -> None:
        self._node_id = node_id
        self._ready: list[Envelope] = []
        #: Held messages, each with the number of the save that it waits for.
        self._held: deque[tuple[int, Envelope]] = deque(maxlen=_HELD_MESSAGES_COUNT)

    def send(self, to: str, message: Message) -> None:
        """Send a message with the next `Ready`."""
        self._ready.append(Envelope(self._node_id, to, message))

    def send_after_save(self, to: str, message: Message, save_number: int) -> None:
        """Hold a message until that save is persisted. 0 means that nothing needs to be persisted first."""
        if save_number == 0:
            self.send(to, message)
        else:
            self._held.append((save_number, Envelope(self._node_id, to, message)))

    def saved(self, number: int) -> None:
        """Release the messages that waited for save `number`."""
        while self._held and self._held[0][0] <= number:
            self._ready.append(self._held.popleft()[1])

    def take(self) -> tuple[Envelope, ...]:
        """Return and remove the messages that may be sent now."""
        taken, self._ready = tuple(self._ready), []
        return taken


class Campaign(msgspec.Struct):
    """(pre-candidate, candidate) The answers received so far; `term` is the requested term."""

    term: int
    votes: dict[str, bool] = msgspec.field(default_factory=dict)
    is_transfer: bool = False


class Transfer(msgspec.Struct):
    """(leader) A leadership transfer in progress (Section 3.10)."""

    target: str
    ticks: int = 0
    is_timeout_now_sent: bool = False


class Leadership(msgspec.Struct):
    """(leader) Reinitialised after every election."""

    #: The no-op of this term. Until it is committed, no read is served and no configuration changed (R1, M2).
    noop_index: int
    progress: dict[str, Progress] = msgspec.field(default_factory=dict)
    reads: ReadIndexRequests = msgspec.field(default_factory=ReadIndexRequests)
    transfer: Transfer | None = None
    #: Whether a transfer was started in this term. Its target may ignore leader stickiness even after the transfer was given up.
    has_transferred: bool = False
    uncommitted_bytes: int = 0
    ticks: int = 0
    #: Whether the state machine was up to date at any time in this term, so that this node could serve clients.
    has_caught_up: bool = False


class RaftState:
    """Mutable state. `RaftNode` owns it; the functions of the other modules change it."""

    def __init__(
        self,
        node_id: str,
        settings: Settings,
        choose: Callable[[int, int], int],
        hard_state: HardState,
        snapshot: Snapshot | None,
        base: EntryId,
        entries: Sequence[Entry],
    ) -> None:
        self.node_id = node_id
        self.settings = settings
        self.choose = choose
        # Persistent state.
        self._restore_term_and_vote(hard_state)
        self.log = Log(base, entries)
        require(
            base == ORIGIN if snapshot is None else self.log.holds(snapshot.id),
            f"a log after {base} up to {self.log.last} does not fit {snapshot}",
        )
        self.snapshot = snapshot
        self.persistence = PersistenceTracker(self.log, self.hard_state)
        # Volatile state.
        self.configurations = ConfigurationHistory(snapshot, entries)
        self.commit_index = self.snapshot_index
        self.applied_index = self.snapshot_index
        #: Whether this node could not serve clients as a leader: see `RaftNode.set_behind`.
        self.is_behind = False
        #: An index at which a leader has committed another entry than this node; 0 if none has. The log then stays as it is.
        self.contradicted_index = 0
        self.role = Role.FOLLOWER
        self.leader_id: str | None = None
        # Before a restart this node may have answered a leader, whose lease relies on that (Section 6.4.1). So a node with a
        # log starts as if it had just received a message from one. A node without entries has never answered a leader.
        self.ticks_since_leader = 0 if self.log.last_index else settings.election_timeout_ticks
        self.election_ticks = 0
        self.randomized_election_timeout_ticks = 0
        # State of candidates and of leaders.
        self.campaign: Campaign | None = None
        self.leadership: Leadership | None = None
        # Output for the next `Ready`.
        self.outbox = Outbox(node_id)
        self.restore: Snapshot | None = None
        self.ready_reads: list[ReadReady] = []
        #: The vote or the dropped entries of the last message, in words for people. Usually empty.
        self.decision = ""
        self.reset_election_timer()

    def _restore_term_and_vote(self, saved: HardState) -> None:
        """Continue with the saved term and vote, so that a restart allows no second vote in that term (Section 3.8)."""
        self.hard_state = saved

    @property
    def term(self) -> int:
        return self.hard_state.term

    @property
    def snapshot_index(self) -> int:
        return 0 if self.snapshot is None else self.snapshot.index

    @property
    def configuration(self) -> Configuration:
        """The configuration in force: the last one appended, committed or not (Section 4.1)."""
        return self.configurations.current

    @property
    def is_configuration_committed(self) -> bool:
        return self.configurations.current_index <= self.commit_index

    @property
    def may_be_voter(self) -> bool:
        """Whether this node is a voter, or still is one for nodes that lack the last configuration.

        A removed node may have to lead until its removal is committed, if no other node has the entry. Its own vote does not
        count (Section 4.2.2, E21).
        """
        if self.node_id in self.configuration.voters:
            return True
        return not self.is_configuration_committed and self.node_id in self.configurations.previous.voters

    @property
    def has_leader_contact(self) -> bool:
        """Whether this node leads, or had contact with a leader within the minimum election timeout (Section 4.2.3).

        It does not matter whether that leader is still known: learning of a later term does not end a lease (Section 6.4.1).
        """
        return self.ticks_since_leader < self.settings.election_timeout_ticks

    @property
    def is_disk_stalled(self) -> bool:
        """Whether a save has taken an election timeout or longer (D15)."""
        return self.persistence.in_flight is not None and self.persistence.ticks_in_flight >= self.settings.election_timeout_ticks

    def reset_election_timer(self) -> None:
        """Draw a new timeout from (T, 2T], so that repeated split votes are unlikely (Section 3.4, E18)."""
        timeout = self.settings.election_timeout_ticks
        self.election_ticks = 0
        self.randomized_election_timeout_ticks = self.choose(timeout + 1, 2 * timeout)

    def send_after_persist(self, to: str, message: Message) -> None:
        """Send a message once the present term, vote and log are persisted."""
        self.outbox.send_after_save(to, message, self.persistence.covering_save_number(self.hard_state))

    def become_follower(self, term: int, leader_id: str | None) -> None:
        """Step down, or enter a later term. Within a term the vote is kept (E8)."""
        if term > self.term:
            self.hard_state = HardState(term)
        if self.leadership is not None:
            self.ready_reads.extend(self.leadership.reads.failed())
            self.ticks_since_leader = self.settings.election_timeout_ticks
        self.role = Role.FOLLOWER
        self.leader_id = leader_id
        self.campaign = None
        self.leadership = None
        self.reset_election_timer()

    def append(self, entry: Entry) -> None:
        """Append an entry. If it is a configuration, it is in force from now on."""
        self.log.append(entry)
        if entry.configuration is not None:
            self.configurations.appended(entry)
