"""The values of the Raft core: settings, configurations, log entries, messages between nodes, and `Ready`."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from enum import Enum
from typing import TypeAlias

import msgspec

from hraft import limits
from hraft.errors import ChangeRefused

#: Of one AppendEntries message.
APPEND_BYTES = 512 * 1024
APPEND_ENTRIES_COUNT = 2048
#: Of the entries in a probe, which is repeated with each heartbeat, and may be refused.
PROBE_BYTES = 1024
#: Sent to one follower and not yet acknowledged.
INFLIGHT_MESSAGES_COUNT = 64
INFLIGHT_BYTES = 8 * 1024 * 1024
#: Entries that a leader accepts before they are committed.
UNCOMMITTED_BYTES = 64 * 1024 * 1024
UNCOMMITTED_ENTRIES_COUNT = 50_000
WAITING_READS_COUNT = 50_000
#: Ids of removed members that are remembered. When there are more, the oldest are forgotten.
REMOVED_IDS_COUNT = 1000


class InvariantBroken(AssertionError):
    """A defect in hraft, or a disk that returns wrong data. The node must stop."""


def require(holds: bool, what: str) -> None:
    """Raise InvariantBroken unless `holds`. Unlike `assert`, this is never compiled away."""
    if not holds:
        raise InvariantBroken(what)


class Settings(msgspec.Struct, frozen=True):
    """Timing and limits of one node. The unit of time is the tick, whose length the caller decides.

    Raises ValueError for settings with which no leader could keep its leadership (E19), or nothing could be sent (O12).
    """

    election_timeout_ticks: int = 20
    heartbeat_interval_ticks: int = 5
    append_bytes: int = APPEND_BYTES
    append_entries_count: int = APPEND_ENTRIES_COUNT
    inflight_messages_count: int = INFLIGHT_MESSAGES_COUNT
    inflight_bytes: int = INFLIGHT_BYTES
    uncommitted_bytes: int = UNCOMMITTED_BYTES
    uncommitted_entries_count: int = UNCOMMITTED_ENTRIES_COUNT
    waiting_reads_count: int = WAITING_READS_COUNT

    def __post_init__(self) -> None:
        for name in self.__struct_fields__:
            value = getattr(self, name)
            if value < 1:
                raise ValueError(f"{name} must be at least 1, not {value}")
        if self.heartbeat_interval_ticks * 2 > self.election_timeout_ticks:
            raise ValueError(
                f"the election timeout ({self.election_timeout_ticks} ticks) must be at least twice the heartbeat "
                f"interval ({self.heartbeat_interval_ticks} ticks), or one late heartbeat deposes a healthy leader"
            )


class Configuration(msgspec.Struct, frozen=True):
    """The members of a cluster: their ids, and the raft address of each.

    A new member is a learner first (Section 4.2.1). Learners in `replicas` are never promoted automatically. An id is used only
    once, so the ids of removed members are kept, but only the last REMOVED_IDS_COUNT, since each configuration contains them.

    `feature_level` is what the members may write into the log (`hraft.feature_level`). It never decreases.

    Invariant: no id is in two of `voters`, `learners` and `removed`; no address is used twice; `replicas` are learners.
    """

    voters: Mapping[str, str] = msgspec.field(default_factory=dict)
    learners: Mapping[str, str] = msgspec.field(default_factory=dict)
    removed: tuple[str, ...] = ()
    replicas: tuple[str, ...] = ()
    feature_level: int = 0

    @property
    def members(self) -> dict[str, str]:
        """The address of each member by its id, voters first."""
        return {**self.voters, **self.learners}

    def is_member(self, node_id: str) -> bool:
        return node_id in self.voters or node_id in self.learners

    def with_learner(self, node_id: str, address: str, is_replica: bool = False) -> Configuration:
        """Add a learner, or change the address of a member. A learner can become a replica, a voter cannot.

        The caller has checked that the node responds at this address. So if another member has the address, that one has moved,
        too: it gets the old address of this member, until its new one is known. That way any number of members can exchange
        their addresses. Raises ChangeRefused for a removed id, a new node with the address of a member, or too many members.
        """
        if node_id in self.removed:
            raise ChangeRefused(
                f"the id {node_id!r} was removed from this cluster and is never used again; join with an empty data directory"
            )
        for other, taken in self.members.items():
            if taken == address and other != node_id:
                if not self.is_member(node_id):
                    raise ChangeRefused(f"the address {address!r} already belongs to {other!r}")
                return self._with_addresses({node_id: address, other: self.members[node_id]}).with_learner(
                    node_id, address, is_replica
                )
        if node_id in self.voters:
            if is_replica:
                raise ChangeRefused(f"{node_id!r} is a voter already; remove it, and join as a learner under a new id")
            return msgspec.structs.replace(self, voters={**self.voters, node_id: address})
        if len(self.members) >= limits.MEMBERS_COUNT and node_id not in self.learners:
            raise ChangeRefused(f"a cluster has at most {limits.MEMBERS_COUNT} members")
        replicas = (*self.replicas, node_id) if is_replica and node_id not in self.replicas else self.replicas
        return msgspec.structs.replace(self, learners={**self.learners, node_id: address}, replicas=replicas)

    def _with_addresses(self, changed: Mapping[str, str]) -> Configuration:
        """Change the addresses of some members."""
        voters = {name: changed.get(name, address) for name, address in self.voters.items()}
        learners = {name: changed.get(name, address) for name, address in self.learners.items()}
        return msgspec.structs.replace(self, voters=voters, learners=learners)

    def with_voter(self, node_id: str) -> Configuration:
        """Promote a learner. Raises ChangeRefused unless `node_id` is one."""
        if node_id not in self.learners:
            raise ChangeRefused(f"{node_id!r} is not a learner, so it cannot be promoted")
        return msgspec.structs.replace(
            self,
            voters={**self.voters, node_id: self.learners[node_id]},
            learners=_without(self.learners, node_id),
            replicas=tuple(replica for replica in self.replicas if replica != node_id),
        )

    def without(self, node_id: str) -> Configuration:
        """Remove a member permanently. Raises ChangeRefused if it is not a member, or the only voter."""
        if not self.is_member(node_id):
            raise ChangeRefused(f"{node_id!r} is not a member of this cluster")
        if tuple(self.voters) == (node_id,):
            raise ChangeRefused(f"{node_id!r} is the only voter; a cluster without voters cannot exist")
        return Configuration(
            voters=_without(self.voters, node_id),
            learners=_without(self.learners, node_id),
            removed=(*self.removed, node_id)[-REMOVED_IDS_COUNT:],
            replicas=tuple(replica for replica in self.replicas if replica != node_id),
            feature_level=self.feature_level,
        )

    def differs_by_one_voter_at_most(self, other: Configuration) -> bool:
        """Return whether every majority of one configuration overlaps with every majority of the other (Section 4.1)."""
        return len(self.voters.keys() ^ other.voters.keys()) <= 1

    def check(self) -> None:
        """Raise ValueError if the class invariant does not hold, for a configuration from a file or a peer."""
        groups: tuple[Iterable[str], ...] = (self.voters, self.learners, self.removed)
        ids = [node_id for group in groups for node_id in group]
        if len(ids) != len(set(ids)):
            raise ValueError(f"duplicate id in {self}")
        addresses = [*self.voters.values(), *self.learners.values()]
        if len(addresses) != len(set(addresses)):
            raise ValueError(f"duplicate address in {self}")
        if not set(self.replicas) <= self.learners.keys() or len(set(self.replicas)) != len(self.replicas):
            raise ValueError(f"duplicate replica, or one that is not a learner, in {self}")


def _without(addresses: Mapping[str, str], node_id: str) -> dict[str, str]:
    return {name: address for name, address in addresses.items() if name != node_id}


#: Stands before the command in the line of an entry. `}` and a newline follow the command.
_COMMAND_KEY = b'"command":'


class EntryKind(Enum):
    """The type of an entry."""

    #: A command for the state machine.
    COMMAND = "command"
    #: The empty first entry of every leader (Section 6.4).
    NOOP = "noop"
    #: A new configuration, in force as soon as it is appended (Section 4.1).
    CONFIGURATION = "configuration"


class EntryId(msgspec.Struct, frozen=True, order=True, gc=False):
    """Identifies an entry.

    Ordered as Section 3.6.1 compares logs: the log with the later last term is more up to date; in the same term, the longer log.
    """

    term: int
    index: int


#: The position before the first entry of every log.
ORIGIN = EntryId(term=0, index=0)


class Entry(msgspec.Struct, frozen=True, gc=False):
    """One entry of the log. `hraft.raft.codec.new_entry` creates it.

    `line` is its only encoding. The leader creates it, and all nodes send and store the same bytes. `configuration` is set for
    CONFIGURATION entries only. The class is a struct without garbage collection, because a full collection over a million
    entries would take a second.
    """

    index: int
    term: int
    kind: EntryKind
    line: bytes
    configuration: Configuration | None = None

    @property
    def id(self) -> EntryId:
        return EntryId(self.term, self.index)

    @property
    def command(self) -> bytes:
        """The command of a COMMAND entry, one JSON text that is opaque to Raft; otherwise empty."""
        if self.kind is not EntryKind.COMMAND:
            return b""
        return self.line[self.line.index(_COMMAND_KEY) + len(_COMMAND_KEY) : -2]

    @property
    def size_bytes(self) -> int:
        """The size of this entry on the wire and on disk."""
        return len(self.line)


def size_of(entries: Iterable[Entry]) -> int:
    """Return the sum of the entries' `size_bytes`."""
    return sum([len(entry.line) for entry in entries])


class HardState(msgspec.Struct, frozen=True):
    """The term and vote, which must be persisted before any message that depends on them is sent (Section 3.8)."""

    term: int = 0
    voted_for: str | None = None


#: The hard state of a new node.
INITIAL_HARD_STATE = HardState()


class Snapshot(msgspec.Struct, frozen=True):
    """The metadata of a snapshot: the last entry that it covers, and the configuration as of that entry."""

    index: int
    term: int
    configuration: Configuration

    @property
    def id(self) -> EntryId:
        return EntryId(self.term, self.index)


# --- messages ------------------------------------------------------------------------------------
#
# Named as in the dissertation, like their fields. Every message carries the sender's term (Section 3.3).


class PreVote(msgspec.Struct, frozen=True):
    """Ask whether the sender could win an election in `term`, before it raises its own term (Section 9.6)."""

    term: int
    last_log_index: int
    last_log_term: int


class PreVoteResponse(msgspec.Struct, frozen=True):
    """If granted, `term` is the requested term (E13); if refused, the term of the responding node."""

    term: int
    vote_granted: bool


class RequestVote(msgspec.Struct, frozen=True):
    """Ask for a vote (Section 3.4). `leadership_transfer` overrides leader stickiness (Sections 3.10, 4.2.3)."""

    term: int
    last_log_index: int
    last_log_term: int
    leadership_transfer: bool = False


class RequestVoteResponse(msgspec.Struct, frozen=True):
    term: int
    vote_granted: bool


class AppendEntries(msgspec.Struct, frozen=True):
    """Replicate entries (Section 3.5); without entries, a heartbeat. The response repeats `read_round` (Section 6.4)."""

    term: int
    prev_log_index: int
    prev_log_term: int
    entries: tuple[Entry, ...]
    leader_commit: int
    read_round: int = 0


class AppendEntriesResponse(msgspec.Struct, frozen=True):
    """The response to an AppendEntries.

    On success, `match_index` is the last entry that is equal to the leader's *and persisted*. On refusal it is 0, and
    `conflict_index` and `conflict_term` show the leader where to continue: at the first index of the conflicting term, or after
    the end of a log that is too short, with term 0. `prev_log_index` is that of the request. `last_log_index` is the end of the
    follower's log. `is_behind`: the follower could not serve clients as a leader, see `RaftNode.set_behind`.
    """

    term: int
    success: bool
    prev_log_index: int
    match_index: int = 0
    conflict_index: int = 0
    conflict_term: int = 0
    last_log_index: int = 0
    read_round: int = 0
    is_behind: bool = False


class InstallSnapshot(msgspec.Struct, frozen=True):
    """Replace the log with a snapshot (Section 5.1).

    This message is not sent as it is. On the leader it asks the caller to send the snapshot file to the follower. On the
    follower, the caller passes it to `RaftNode.step` once the file is complete, verified and on disk.
    """

    term: int
    snapshot: Snapshot


class InstallSnapshotResponse(msgspec.Struct, frozen=True):
    """`match_index` is the last persisted entry: that of the snapshot, or a later one."""

    term: int
    match_index: int


class TimeoutNow(msgspec.Struct, frozen=True):
    """Ask the target of a leadership transfer to campaign at once (Section 3.10)."""

    term: int


Message: TypeAlias = (
    PreVote
    | PreVoteResponse
    | RequestVote
    | RequestVoteResponse
    | AppendEntries
    | AppendEntriesResponse
    | InstallSnapshot
    | InstallSnapshotResponse
    | TimeoutNow
)


class Envelope(msgspec.Struct, frozen=True):
    """A message with its sender and its receiver."""

    sender: str
    to: str
    message: Message


# --- output --------------------------------------------------------------------------------------


class Role(Enum):
    """The role of a node (Section 3.3; pre-candidate: Section 9.6)."""

    FOLLOWER = "follower"
    PRE_CANDIDATE = "pre-candidate"
    CANDIDATE = "candidate"
    LEADER = "leader"


class Install(msgspec.Struct, frozen=True):
    """Replace the log up to the snapshot's last entry.

    `keep_suffix`: the log contains that entry, so the entries after it are kept (S4). Otherwise the whole log is dropped, and
    the next entry is `snapshot.index + 1`.
    """

    snapshot: Snapshot
    keep_suffix: bool


class Save(msgspec.Struct, frozen=True):
    """An atomic step to persist: first `install`, then `truncate_from`, then `entries`.

    Pass `number` to `RaftNode.saved` when the step is on disk. `hard_state` is always the current one.
    """

    number: int
    hard_state: HardState
    truncate_from: int | None = None
    entries: tuple[Entry, ...] = ()
    install: Install | None = None


class ReadReady(msgspec.Struct, frozen=True):
    """A read that may be served once `read_index` is applied. None: it was not confirmed, and must be repeated."""

    read_id: int
    read_index: int | None


class Ready(msgspec.Struct, frozen=True):
    """What the caller must do now. The package's documentation gives the order."""

    save: Save | None = None
    send: tuple[Envelope, ...] = ()
    restore: Snapshot | None = None
    committed: tuple[Entry, ...] = ()
    reads: tuple[ReadReady, ...] = ()


class FollowerStatus(msgspec.Struct, frozen=True):
    """(leader) The progress of one follower. `match_index` is a lower bound until the follower has answered this leader."""

    match_index: int
    next_index: int
    progress: str
    ticks_since_contact: int
    is_match_known: bool = True


class NodeStatus(msgspec.Struct, frozen=True):
    """The state of a node at one time. `followers` is empty unless it leads."""

    node_id: str
    role: Role
    term: int
    leader_id: str | None
    last: EntryId
    first_index: int
    snapshot_index: int
    persisted_index: int
    commit_index: int
    applied_index: int
    configuration: Configuration
    configuration_committed: bool
    followers: dict[str, FollowerStatus]
