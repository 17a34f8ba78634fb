"""The state of one Raft node, in the order of Figure 3.1 of the dissertation.

State that only a leader or a candidate needs is kept in a separate object (`Leadership`, `Campaign`), which exists only while the
node has that role. `RaftState.become_follower` is defined here because the code for every role calls it.
"""

from collections import deque
from collections.abc import Callable, Collection, Sequence
from enum import Enum, auto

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

#: The most outgoing messages that can wait for a save to complete. If a save takes very long, the oldest messages are dropped.
#: That is safe, because Raft resends lost messages.
_HELD_MESSAGES_COUNT = 1024


class Outbox:
    """The queue of outgoing messages.

    A message that promises durable state, such as a vote, is held back until that state is persisted (Section 3.8).
    """

    def __init__(self, node_id: str) -> None:
        self._node_id = node_id
        self._ready: list[Envelope] = []
        #: Held messages, each with the number of the save that it waits for.
        self._held: deque[tuple[int, Envelope]] = deque(maxlen=_HELD_MESSAGES_COUNT)

    def send(self, to: str, message: Message) -> None:
        """Queue a message, so that the next `RaftNode.ready` call returns it for sending."""
        self._ready.append(Envelope(self._node_id, to, message))

    def send_after_save(self, to: str, message: Message, save_number: int) -> None:
        """Hold a message back until the save with number `save_number` is on disk. If that number is 0, queue it immediately."""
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
    """The state of a pre-vote or an election that this node has started.

    `term` is the term in which the node wants to lead. `votes` holds the votes counted so far, by voter id. `is_ordered` marks
    the first pre-vote after the connection to the leader has closed, in which the voters campaign in the order of their ids.
    """

    term: int
    votes: dict[str, bool] = msgspec.field(default_factory=dict)
    is_transfer: bool = False
    is_ordered: bool = False


class Transfer(msgspec.Struct):
    """The leader's state for a leadership transfer in progress (Section 3.10)."""

    target: str
    ticks: int = 0
    is_timeout_now_sent: bool = False


class Avoidance(msgspec.Struct):
    """A node's state for the rules of `hraft.raft.avoidance`."""

    #: The node's term at the last tick.
    term: int
    #: The voters with and without --avoid-leadership, among this node and the connected voters.
    avoiders: Collection[str] = ()
    preferred: Collection[str] = ()
    #: The remaining time until `term` no longer counts as short. The term in which a node starts has an unknown age, and does not
    #: count as short.
    ticks_until_steady: int = 0
    short_terms_count: int = 0
    hand_overs_count: int = 0


class HandOverStep(Enum):
    """What a leader with --avoid-leadership has done in the last tick."""

    NO_TARGET = auto()
    PAUSING = auto()
    TESTING = auto()
    TOO_SLOW = auto()
    TRANSFERRING = auto()


class HandOver(msgspec.Struct):
    """The leader's state for the rules of `hraft.raft.avoidance`."""

    step: HandOverStep | None = None
    target: str = ""
    #: The index of the no-op that tests the speed of the disks and the network.
    test_index: int = 0
    #: For how long each preferred voter has been ready to lead.
    ready_ticks: dict[str, int] = msgspec.field(default_factory=dict)
    #: The leader's last index at each tick of the last half election timeout, oldest first.
    recent_indexes: deque[int] = msgspec.field(default_factory=deque)


class Leadership(msgspec.Struct):
    """The state that only a leader has. It is created anew each time the node wins an election."""

    #: The index of the no-op entry that the leader appended at the start of its term. Until that entry is committed, the leader
    #: confirms no reads and rejects configuration changes.
    noop_index: int
    progress: dict[str, Progress] = msgspec.field(default_factory=dict)
    reads: ReadIndexRequests = msgspec.field(default_factory=ReadIndexRequests)
    transfer: Transfer | None = None
    #: Whether a leadership transfer was started in this term. Even after the transfer is aborted, its target may still start an
    #: election in which voters disregard their recent contact with this leader. So the leader cannot rely on a lease.
    has_transferred: bool = False
    #: Whether `RaftNode.announce_commit` has sent the commit index since the last tick.
    has_announced_in_tick: bool = False
    uncommitted_bytes: int = 0
    ticks: int = 0
    #: Whether this node was able to serve clients (`RaftState.is_behind` was false) during at least one tick in this term.
    has_caught_up: bool = False
    hand_over: HandOver = msgspec.field(default_factory=HandOver)


class RaftState:
    """All mutable state of one Raft node. `RaftNode` owns it, and the functions in the other `hraft.raft` modules change it."""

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
        self.avoidance = Avoidance(self.term)
        #: A log index at which a leader has a different entry than this node, or lacks a committed entry, in a way that only data
        #: loss can explain. 0 if there is no such conflict. After a conflict, this node accepts no more entries, so that its log
        #: is preserved.
        self.contradicted_index = 0
        self.role = Role.FOLLOWER
        self.leader_id: str | None = None
        # A node with a log starts as if it had just received a message from a leader, so it grants no vote for an election
        # timeout, except in a leadership transfer. It may have acknowledged a heartbeat just before the restart, and that
        # leader's lease relies on this delay (Section 6.4.1). A node with an empty log grants no votes, so it needs no delay.
        self.ticks_since_leader = 0 if self.log.last_index else settings.election_timeout_ticks
        self.election_ticks = 0
        self.randomized_election_timeout_ticks = 0
        #: Whether `election.leader_disconnected` has replaced the random timeout since the leader's last message.
        self.is_timeout_ordered = False
        # State of candidates and of leaders.
        self.campaign: Campaign | None = None
        self.leadership: Leadership | None = None
        # Output for the next `Ready`.
        self.outbox = Outbox(node_id)
        self.restore: Snapshot | None = None
        self.ready_reads: list[ReadReady] = []
        #: A human-readable explanation if the last message was a vote request or made this node drop entries. Usually empty.
        self.decision = ""
        self.reset_election_timer()

    def _restore_term_and_vote(self, saved: HardState) -> None:
        """Restore the saved term and vote, so that a restarted node cannot vote twice in the same term (Section 3.8)."""
        self.hard_state = saved

    @property
    def term(self) -> int:
        return self.hard_state.term

    @property
    def snapshot_index(self) -> int:
        return 0 if self.snapshot is None else self.snapshot.index

    @property
    def configuration(self) -> Configuration:
        """The cluster configuration in effect: the last one appended to the log, even if it is uncommitted (Section 4.1)."""
        return self.configurations.current

    @property
    def is_configuration_committed(self) -> bool:
        return self.configurations.current_index <= self.commit_index

    @property
    def may_be_voter(self) -> bool:
        """Whether this node is a voter, or was one until a configuration change that is not yet committed.

        A removed node may be the only node that has the entry with its removal. It may then have to be elected and lead until
        that entry is committed. Its own vote does not count in that election (Section 4.2.2).
        """
        if self.node_id in self.configuration.voters:
            return True
        return not self.is_configuration_committed and self.node_id in self.configurations.previous.voters

    @property
    def has_leader_contact(self) -> bool:
        """Whether this node is the leader, or had contact with a leader within the minimum election timeout (Section 4.2.3).

        On a follower, this stays true even if a message with a later term has reset `leader_id` since, because the old leader's
        lease still relies on this node not voting (Section 6.4.1).
        """
        return self.ticks_since_leader < self.settings.election_timeout_ticks

    @property
    def is_disk_stalled(self) -> bool:
        """Whether the disk write in progress has been running for an election timeout or longer."""
        return self.persistence.in_flight is not None and self.persistence.ticks_in_flight >= self.settings.election_timeout_ticks

    def reset_election_timer(self) -> None:
        """Restart the election timer with a random timeout, so that repeated split votes are unlikely (Section 3.4).

        The timeout is in the range (T, 2T], where T is the configured election timeout.
        """
        timeout = self.settings.election_timeout_ticks
        self.election_ticks = 0
        self.randomized_election_timeout_ticks = self.choose(timeout + 1, 2 * timeout)
        self.is_timeout_ordered = False

    def send_after_persist(self, to: str, message: Message) -> None:
        """Send a message once the current term, vote and log are persisted."""
        self.outbox.send_after_save(to, message, self.persistence.covering_save_number(self.hard_state))

    def become_follower(self, term: int, leader_id: str | None) -> None:
        """Become a follower in `term`. The node's vote is cleared only if `term` is later than the current term."""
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
        """Append an entry to the log. If the entry holds a configuration, that configuration takes effect immediately."""
        self.log.append(entry)
        if entry.configuration is not None:
            self.configurations.appended(entry)
