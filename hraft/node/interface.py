"""The interfaces that an application implements to use a node, and the node's settings."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from enum import Enum
from typing import Any, Protocol

import msgspec

from hraft import limits
from hraft.peers.interface import SNAPSHOT_CHUNK_BYTES
from hraft.storage.files import DiskUse

#: Size of the log entries that are kept before a snapshot, for followers that are slightly behind.
KEPT_BYTES = 16 * 1024 * 1024
#: Size of those that are kept in addition while a follower needs them to catch up.
NEEDED_BYTES = 256 * 1024 * 1024


# In hraft's own state machines, `check` may return the feature level that a command needs, and `apply` raises FormatUnknown for a
# command of a later version. A state machine that contains a `KeyValueStore` passes `use_feature_level` on to it.
class StateMachine(Protocol):
    """A deterministic state machine. All methods but `restored` are called in the reactor thread.

    It may also have a method `canonical_lines()`, which is used like `snapshot` but returns the same lines in the same order for
    equal states. Then the members compare their states (docs/errors.md#state_differs). Often, `canonical_lines = snapshot` is
    enough.

    With a method `check(command)`, which raises BadCommand for a command that `apply` does not support, such commands never reach
    the log. The leader calls it, and during an upgrade of hraft a follower does, too.
    """

    def apply(self, index: int, command: bytes) -> Any:
        """Carry out one committed command and return its result.

        Must not raise for an invalid command: return an error as its result. An exception stops this node. Must be deterministic,
        so that all nodes reach the same state: do not use the clock, random numbers, hash order or environment variables.
        """

    def snapshot(self) -> Iterable[bytes]:
        """Return the current state as JSON texts, one per line, without newlines.

        Must return quickly, for example with a shallow copy. The result is consumed in *another thread*, while `apply` is
        called for further commands.
        """

    def restored(self, lines: Iterable[bytes]) -> StateMachine:
        """Return a new state machine with the state of a snapshot, and do not change this one. Called in another thread.

        Raise LogCorrupted for invalid lines.
        """


class Observer(Protocol):
    """Is notified of changes of a node. Its methods must return quickly."""

    def applied(self) -> None:
        """Called after entries were applied, or after a snapshot replaced the state machine."""

    def leading(self, term: int | None) -> None:
        """Called when this node leads a term and has applied everything acknowledged before; with None when it stops leading."""


class ReadLevel(Enum):
    """The consistency of a read.

    `LINEARIZABLE` asks a majority. `LEASE` is faster, and relies on clocks (docs/http-api.md#consistency-of-reads).
    """

    #: Linearizable: a majority confirms the leader (Section 6.4).
    LINEARIZABLE = "linearizable"
    #: Linearizable if the rates of the clocks in the cluster differ by less than a quarter (Section 6.4.1).
    LEASE = "lease"


class Timing(msgspec.Struct, frozen=True):
    """The timing of a node. All nodes of a cluster should use the same."""

    tick_seconds: float = 0.02
    heartbeat_interval_ticks: int = 5
    election_timeout_ticks: int = 20

    @property
    def election_timeout_seconds(self) -> float:
        """The election timeout in seconds instead of ticks."""
        return self.tick_seconds * self.election_timeout_ticks


class SnapshotPolicy(msgspec.Struct, frozen=True):
    """When a node takes a snapshot, how much log it keeps behind it, and in what parts it sends one.

    With the default of `log_bytes`, the log of a large key-value store may grow to the size of the store. `chunk_bytes` must not
    exceed its default.
    """

    entries_count: int = limits.SNAPSHOT_ENTRIES_COUNT
    log_bytes: int = limits.SNAPSHOT_LOG_BYTES
    kept_entries_count: int = limits.KEPT_ENTRIES_COUNT
    kept_bytes: int = KEPT_BYTES
    chunk_bytes: int = SNAPSHOT_CHUNK_BYTES


class Quota(msgspec.Struct, frozen=True):
    """The size of the state machine at which this node is full, and how to measure it. See `hraft.node.capacity`."""

    limit_bytes: int
    size_bytes: Callable[[Any], int]
    #: Return an upper bound for the growth by a command. This is called for each one.
    most_growth_bytes: Callable[[bytes], int]
    #: Return whether a command may make this state machine larger.
    may_grow: Callable[[Any, bytes], bool]
    #: Called once with the size of the state machine, when the log that the node had at its start is applied.
    when_replayed: Callable[[int], None] = lambda size_bytes: None


class Precautions(msgspec.Struct, frozen=True):
    """The background checks of a node. All are off by default.

    A leader removes members that have not responded for `reap_after_seconds`. Members of the same `release` compare the hashes of
    their states every `check_interval_seconds`. `disk_use` blocks, and may raise OSError. While less than the reserve is free, a
    node accepts only commands for which `frees_room` returns true.
    """

    check_interval_seconds: float | None = None
    release: str = ""
    disk_reserve_bytes: int = 0
    disk_use: Callable[[], DiskUse] | None = None
    frees_room: Callable[[bytes], bool] = lambda command: False
    reap_after_seconds: float | None = None
    quota: Quota | None = None
    needed_log_bytes: int = NEEDED_BYTES
    #: Writes wait when the log has grown by this much while a snapshot is written or loaded.
    log_growth_bytes: int | None = None
    #: Up to this size, the log between two snapshots may be as large as the state, which `quota` measures.
    longest_log_bytes: int = 0
    #: During an upgrade, a node checks these commands only after it has applied all acknowledged writes.
    level_depends_on_state: Callable[[bytes], bool] = lambda command: False
    #: Checks the files of the data directory that are no part of the storage. Blocks. Raises StorageFailed.
    check_directory: Callable[[], None] | None = None
