"""The data types of the Raft core: settings, configurations, log entries, messages between nodes, and `Ready`."""

from collections.abc import Iterable, Mapping
from enum import Enum
from typing import TypeAlias

import msgspec

from hraft import limits
from hraft.errors import ChangeRefused

#: The most bytes of entries in one AppendEntries message. A single larger entry is sent in a message of its own.
APPEND_BYTES = 512 * 1024
#: The most entries in one AppendEntries message.
APPEND_ENTRIES_COUNT = 2048
#: The most bytes of entries in a probe, the AppendEntries with which the leader searches for the point where a follower's log
#: matches its own. The limit is small, because each heartbeat resends the probe, and the follower may reject it.
PROBE_BYTES = 1024
#: The most messages with entries that the leader sends to one follower without an acknowledgement.
INFLIGHT_MESSAGES_COUNT = 64
#: The leader stops sending entries to a follower while this many bytes are unacknowledged.
INFLIGHT_BYTES = 8 * 1024 * 1024
#: The leader rejects new commands while its uncommitted entries have this many bytes.
UNCOMMITTED_BYTES = 64 * 1024 * 1024
#: The leader rejects new commands while this many entries are uncommitted.
UNCOMMITTED_ENTRIES_COUNT = 50_000
#: The leader rejects new linearizable reads while this many reads wait for a majority to confirm its leadership.
WAITING_READS_COUNT = 50_000
#: The most ids of removed members that a configuration stores. Beyond this number, the oldest ids are dropped.
REMOVED_IDS_COUNT = 1000


class InvariantBroken(AssertionError):
    """An internal invariant does not hold, because hraft has a bug or the disk returns wrong data. The node must stop."""


def require(holds: bool, what: str) -> None:
    """Raise InvariantBroken with the message `what` if `holds` is false. Unlike `assert`, this also runs under `python -O`."""
    if not holds:
        raise InvariantBroken(what)


class Settings(msgspec.Struct, frozen=True):
    """The timeouts and limits of one node. Time is measured in ticks: one tick is one call of `RaftNode.tick`.

    The code that calls `RaftNode.tick` decides how long a tick is. Raises ValueError if a setting is below 1, which could prevent
    the node from sending anything. Also raises it if the election timeout is shorter than two heartbeat intervals, because
    one late heartbeat could then depose a healthy leader.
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
    #: The ten seconds in the rules of `hraft.raft.avoidance`, after which a term or a ready voter counts as steady.
    steady_ticks: int = 500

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
    """The members of a cluster: their ids, and the Raft address of each.

    A new member starts as a learner, which receives the log but does not vote (Section 4.2.1). The leader promotes a learner to a
    voter when it has caught up, except for the learners that are listed in `replicas`.

    An id must never be reused, so `removed` lists the ids of removed members. It keeps only the last REMOVED_IDS_COUNT ids,
    because every configuration entry contains the whole list.

    `feature_level` determines what the members may write into the log, such as newer commands and fields (see
    `hraft.feature_level`). It never decreases.

    Invariants: no id is in more than one of `voters`, `learners` and `removed`; no two members have the same address; each id in
    `replicas` is a learner.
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
        """Return a copy in which `node_id` has this address. If the node is not a member yet, it is added as a learner.

        `is_replica` marks a learner as a replica, which is not promoted automatically. A voter cannot become a replica.

        The caller has checked that the node responds at `address`. So if another member is listed with that address, that member
        must have moved away. The two members then swap addresses, until the other member's real address is known. This lets any
        number of members exchange their addresses.

        Raises ChangeRefused if the id was removed, if a new node has the address of a member, if a voter would become a replica,
        or if the cluster would have too many members.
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
        """Return a copy with new addresses for some members. `changed` maps their ids to the new addresses."""
        voters = {name: changed.get(name, address) for name, address in self.voters.items()}
        learners = {name: changed.get(name, address) for name, address in self.learners.items()}
        return msgspec.structs.replace(self, voters=voters, learners=learners)

    def with_voter(self, node_id: str) -> Configuration:
        """Return a copy in which the learner `node_id` is a voter. Raises ChangeRefused if the node is not a learner."""
        if node_id not in self.learners:
            raise ChangeRefused(f"{node_id!r} is not a learner, so it cannot be promoted")
        return msgspec.structs.replace(
            self,
            voters={**self.voters, node_id: self.learners[node_id]},
            learners=_without(self.learners, node_id),
            replicas=tuple(replica for replica in self.replicas if replica != node_id),
        )

    def without(self, node_id: str) -> Configuration:
        """Return a copy with a member permanently removed. Raises ChangeRefused for a non-member, and for the only voter."""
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
        """Return whether the two configurations differ by at most one voter.

        If they do, every majority of one configuration overlaps with every majority of the other (Section 4.1).
        """
        return len(self.voters.keys() ^ other.voters.keys()) <= 1

    def check(self) -> None:
        """Raise ValueError if an id, an address or a replica occurs twice, or if a replica is not a learner.

        Use this to validate a configuration that was read from a file or received from a peer.
        """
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


#: In the JSON line of an entry, the command begins right after these bytes. Only `}` and a newline follow the command.
_COMMAND_KEY = b'"command":'


class EntryKind(Enum):
    """The type of an entry."""

    #: A command for the state machine.
    COMMAND = "command"
    #: The empty entry that each leader appends at the start of its term (Section 6.4).
    NOOP = "noop"
    #: A new cluster configuration. It takes effect as soon as it is appended, before it is committed (Section 4.1).
    CONFIGURATION = "configuration"


class EntryId(msgspec.Struct, frozen=True, order=True, gc=False):
    """The term and index that identify a log entry.

    Comparing the ids of the last entries of two logs shows which log is more up to date (Section 3.6.1): the log with the later
    term, or the longer log if the terms are equal.
    """

    term: int
    index: int


#: The position before the first entry of every log.
ORIGIN = EntryId(term=0, index=0)


class Entry(msgspec.Struct, frozen=True, gc=False):
    """One entry of the log. Create it with `hraft.raft.codec.new_entry`.

    `line` is the entry encoded as a line of JSON. The leader encodes it once, and all nodes send and store the same bytes.
    `configuration` is set for CONFIGURATION entries only.

    The garbage collector does not track entries (`gc=False`), because a full collection over a million entries would take a
    second.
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
        """The command of a COMMAND entry: a JSON document that Raft does not interpret. Empty for other kinds of entries."""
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
    """The metadata of a snapshot: the last log entry that it covers, and the cluster configuration at that entry."""

    index: int
    term: int
    configuration: Configuration

    @property
    def id(self) -> EntryId:
        return EntryId(self.term, self.index)


# --- messages ------------------------------------------------------------------------------------
#
# The messages and their fields are mostly named as in Ongaro's dissertation. Every message carries the sender's term
# (Section 3.3), except that a PreVote and a granted PreVoteResponse carry the term of the proposed election.


class PreVote(msgspec.Struct, frozen=True):
    """Asks whether the receiver would vote for the sender in `term`, before the sender increments its own term (Section 9.6)."""

    term: int
    last_log_index: int
    last_log_term: int


class PreVoteResponse(msgspec.Struct, frozen=True):
    """The response to a PreVote. `term` is the requested term if the pre-vote is granted, and otherwise the responder's term."""

    term: int
    vote_granted: bool


class RequestVote(msgspec.Struct, frozen=True):
    """Asks for a vote (Section 3.4).

    A node ignores this request if it has recently had contact with a leader (Section 4.2.3). `leadership_transfer`
    overrides that rule, because the leader itself has requested the election (Section 3.10).
    """

    term: int
    last_log_index: int
    last_log_term: int
    leadership_transfer: bool = False


class RequestVoteResponse(msgspec.Struct, frozen=True):
    term: int
    vote_granted: bool


class AppendEntries(msgspec.Struct, frozen=True):
    """Replicates log entries to a follower (Section 3.5). Without entries, it is a heartbeat.

    `read_round` is the number of the leader's latest heartbeat round. The response echoes it, which lets the leader confirm its
    leadership for linearizable reads (Section 6.4).
    """

    term: int
    prev_log_index: int
    prev_log_term: int
    entries: tuple[Entry, ...]
    leader_commit: int
    read_round: int = 0


class AppendEntriesResponse(msgspec.Struct, frozen=True):
    """A follower's response to an AppendEntries.

    On success, the follower's log matches the leader's log *and is persisted* up to `match_index`. On rejection that index is 0.

    There is one exception. The follower cannot compare entries that its snapshot covers, and acknowledges them anyway. They can
    differ only from those of a deposed leader, which cannot reach a majority for them (docs/internals/raft-deviations.md).

    On rejection, `conflict_index` and `conflict_term` show the leader from where to resend. If the follower has a conflicting
    entry, they are that entry's term and the follower's first index of that term. If the follower's log is too short,
    `conflict_index` is the index after its last entry, and `conflict_term` is 0.

    `prev_log_index` and `read_round` are copied from the request. `last_log_index` is the follower's last entry. `is_behind` is
    true if the follower could not serve clients as a leader (see `RaftNode.set_behind`).

    The rejection of a request from an earlier term sets neither the conflict fields, nor `read_round`, nor `is_behind`.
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
    """Makes a follower replace its log with a snapshot (Section 5.1).

    This message holds only the metadata, and is not sent over the network like the other messages. When the leader's `RaftNode`
    returns it, the caller must transfer the snapshot file to the follower. On the follower, the caller passes the message to
    `RaftNode.step` once the file is complete, verified and on disk.
    """

    term: int
    snapshot: Snapshot


class InstallSnapshotResponse(msgspec.Struct, frozen=True):
    """A follower's response to an InstallSnapshot.

    The follower has persisted everything up to `match_index`, which is the snapshot's last entry or a later entry. These entries
    are committed, so they match the leader's log, with the exception that `AppendEntriesResponse` describes.
    """

    term: int
    match_index: int


class TimeoutNow(msgspec.Struct, frozen=True):
    """Asks the target of a leadership transfer to start an election immediately (Section 3.10)."""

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
    """An instruction to the storage layer: replace the log on disk with a snapshot, up to the snapshot's last entry.

    `keep_suffix` is true if the log on disk contains that entry. The entries after it are then kept. Otherwise the whole log on
    disk is dropped, and the next entry has the index `snapshot.index + 1`.
    """

    snapshot: Snapshot
    keep_suffix: bool


class Save(msgspec.Struct, frozen=True):
    """A batch of changes to persist, in this order: `install`, then `truncate_from`, then `entries`.

    The truncation and the entries are persisted atomically.

    Pass `number` to `RaftNode.saved` when the batch is on disk. `hard_state` always holds the current term and vote, even if they
    have not changed.
    """

    number: int
    hard_state: HardState
    truncate_from: int | None = None
    entries: tuple[Entry, ...] = ()
    install: Install | None = None


class ReadReady(msgspec.Struct, frozen=True):
    """The result of `RaftNode.read_index`: the read may be served once the entry at `read_index` is applied.

    If `read_index` is None, the node could not confirm its leadership, and the read must be retried.
    """

    read_id: int
    read_index: int | None


class Ready(msgspec.Struct, frozen=True):
    """The work that the caller of `RaftNode.ready` must do now. The docstring of `hraft.raft` lists the steps in order."""

    save: Save | None = None
    send: tuple[Envelope, ...] = ()
    restore: Snapshot | None = None
    committed: tuple[Entry, ...] = ()
    reads: tuple[ReadReady, ...] = ()


class FollowerStatus(msgspec.Struct, frozen=True):
    """The replication progress of one follower, as the leader reports it.

    `match_index` is only a lower bound while `is_match_known` is false.
    """

    match_index: int
    next_index: int
    progress: str
    ticks_since_contact: int
    is_match_known: bool = True


class NodeStatus(msgspec.Struct, frozen=True):
    """The state of a node at one moment. `followers` is empty unless the node is the leader."""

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
