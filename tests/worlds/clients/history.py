"""Records what has really happened in the store, as the reference for checking what clients see.

`History` has its own replica of the store, and applies each command as soon as the first node applies it.
"""

from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

from hraft.kv.history import Event
from hraft.kv.lost_locks import end_lost_locks
from hraft.kv.ranges import prefix_end
from hraft.kv.records import Record
from hraft.kv.store import KeyValueStore
from hraft.limits import StoreLimits
from hraft.simulation.machine.node import Observer, SimulatedNode
from hraft.simulation.machine.process import VirtualClock

#: The prefix of the keys that the simulated applications read, watch and mirror.
DATA = b"data/"
#: A restored cluster skips this many log indexes and revisions beyond those of the old cluster.
_RESTORE_GAP_COUNT = 1_000_000


class State(NamedTuple):
    """The records of all keys with the prefix `DATA`, as they are from `revision` until the next state.

    `events` are the changes that produced this state. They are empty if a restore from a backup produced the state.
    """

    revision: int
    at_seconds: float
    records: Mapping[bytes, Record]
    events: tuple[Event, ...]


class History(Observer):
    """A replica of the store, and the list of all states that the keys under `DATA` have had.

    The list includes states that were later undone by restoring an older backup.
    """

    def __init__(self, clock: VirtualClock, restore_slice_count: int = StoreLimits().restore_slice_count) -> None:
        self._limits = StoreLimits(restore_slice_count=restore_slice_count)
        self.store = KeyValueStore(self._limits)
        self.index = 0
        self.last_command = b""
        self.states = [State(0, 0.0, {}, ())]
        #: The last time at which the cluster was lost, or a backup took its place. Leases, locks and other work that a client
        #: began before this time may have ended or been rolled back.
        self.undone_at_seconds = float("-inf")
        #: The last time at which the keys were lost, or replaced by any kind of restore.
        self.replaced_at_seconds = float("-inf")
        #: The last time at which a restored cluster granted no leases.
        self.gate_closed_at_seconds = float("-inf")
        #: Whether all disks were lost, and no backup has been restored since.
        self.is_empty_cluster = False
        #: Called before each command is applied.
        self.preparers: list[Callable[[], None]] = []
        #: Called with the events of each command, after it was applied.
        self.listeners: list[Callable[[list[Event]], None]] = []
        self._clock = clock

    def applied(self, node: SimulatedNode, index: int, command: bytes, result: Any) -> None:
        if index <= self.index:
            return
        self.index, revision = index, self.store.revision
        self.last_command = command
        for prepare in self.preparers:
            prepare()
        keyspace = self.store._keyspace
        if keyspace.leases.is_gate_closed:
            self.gate_closed_at_seconds = self._clock.now
        self.store.apply(index, command)
        if self.store._keyspace is not keyspace:
            self._note_restore(has_ended_leases=self.is_empty_cluster)
            revision = self.store.revision
        changes = list(self.store.changes_after(revision))
        for change in changes:
            if events := tuple(event for event in change.events if event.key.startswith(DATA)):
                self._add_state(change.revision, events)
        for listener in self.listeners:
            listener([event for change in changes for event in change.events])

    def backup(self) -> tuple[int, list[bytes]]:
        """Return a backup for `restore`: the index of the last applied entry, and the lines of a snapshot."""
        return self.index, list(self.store.snapshot())

    def restore(self, lines: list[bytes]) -> None:
        """Continue as a new cluster with the state of a backup, as after a restore into a directory."""
        self.index += self.store._keyspace.origin.id_offset + _RESTORE_GAP_COUNT
        revision, self.store = self.store.revision, self.store.restored(lines)
        self.store.continue_as_new_cluster(revision - self.store.revision + _RESTORE_GAP_COUNT)
        end_lost_locks(self.store._keyspace, self.index)
        self._note_restore(has_ended_leases=True)

    def lose_data(self) -> None:
        """Continue as an unrelated, empty cluster. That adds no state, because no client may see it."""
        self.store = KeyValueStore(self._limits)
        self.index = 0
        self.is_empty_cluster = True
        self.replaced_at_seconds = self._clock.now
        self.undone_at_seconds = self._clock.now

    def _note_restore(self, has_ended_leases: bool) -> None:
        self.replaced_at_seconds = self._clock.now
        if has_ended_leases:
            self.undone_at_seconds = self._clock.now
        self._add_state(self.store.revision, ())

    def was_gate_closed_since(self, begin_seconds: float) -> bool:
        """Return whether the store has refused to grant leases at any time since `begin_seconds`."""
        return self.store._keyspace.leases.is_gate_closed or self.gate_closed_at_seconds >= begin_seconds

    @property
    def position(self) -> int:
        """The index of the current state in `states`."""
        return len(self.states) - 1

    def queue(self, prefix: bytes) -> list[Record]:
        """Return the records of the holders and waiters of the lock with this key prefix, oldest first."""
        records = (record for _, record in self.store.range(prefix, prefix_end(prefix)))
        return sorted(records, key=lambda record: record.create_revision)

    def _add_state(self, revision: int, events: tuple[Event, ...]) -> None:
        self.states.append(State(revision, self._clock.now, dict(self.store.range(DATA, prefix_end(DATA))), events))
