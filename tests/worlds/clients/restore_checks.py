"""Checks the promises of a restore into the running cluster, by comparing the store before and after each of its entries.

- Only the last entry changes what readers see. Afterwards, the data is that of the backup.
- In the same lineage, the granted leases, their keys and the users stay.
- In another lineage, no earlier lease and no earlier fencing token is valid. No lease is granted until the holders in the lost
  cluster have stopped.
- No finished job loses its checkpoint.
- Revisions, and with them fencing tokens, only rise. So do the ids of leases.
- All nodes have the same state after the same entry, whether they have loaded a snapshot or not.

The other checks of a run stay in force. They cover what the clients see: reads, mirrors, locks, waiters and jobs.
"""

from collections import Counter
from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

from hraft.kv.commands import FinishRestore, RestoreStep, decode_command
from hraft.kv.history import Event
from hraft.kv.records import Record
from hraft.kv.store import KeyValueStore
from hraft.kv.users import User
from hraft.simulation.checks.restore_check import first_difference
from hraft.simulation.machine.node import Observer, SimulatedNode
from hraft.simulation.machine.process import DelayedCall, VirtualClock
from hraft.simulation.machine.trace import Violation
from tests.worlds.clients.history import DATA, History

#: Besides each step of a restore, the states of the nodes are compared at every index that is a multiple of this number.
_COMPARISON_INTERVAL_COUNT = 10
#: The default time to live of a lock, which a holder in a lost cluster may need to notice the loss.
_LOCK_TTL_SECONDS = 15


class _Contents(NamedTuple):
    revision: int
    records: Mapping[bytes, Record]
    granted_leases: frozenset[int]
    users: Mapping[str, User]

    @classmethod
    def of(cls, store: KeyValueStore) -> _Contents:
        return cls(store.revision, dict(store.range()), frozenset(store._keyspace.leases.granted), store.users)

    def data(self) -> dict[bytes, bytes]:
        """Return the values of the keys under `DATA` that belong to no granted lease."""
        records = self.records.items()
        return {key: each.value for key, each in records if key.startswith(DATA) and each.lease not in self.granted_leases}

    def checkpoints(self) -> set[bytes]:
        return {key for key in self.records if key.endswith(b"/once")}


class RestoreChecks(Observer):
    """Add this object to the observers only in a run with such a restore, because the comparisons are slow."""

    def __init__(self, clock: VirtualClock, history: History, report: Callable[[Violation], None], marks: Counter[str]) -> None:
        #: The backup of each restore, by the id of the restore's lease.
        self.backups: dict[int, KeyValueStore] = {}
        self.finished_count = 0
        self._clock = clock
        self._history = history
        self._report = report
        self._marks = marks
        #: The highest numbers that any cluster of this run has used.
        self._highest_revision = 0
        self._highest_lease = 0
        self._before = _Contents.of(history.store)
        self._no_grant_until_seconds = 0.0
        #: The lines of the state after some entries, by cluster id and index, from the first node that applied the entry.
        self._states: dict[tuple[str, int], list[bytes]] = {}
        #: The store of each node. A node replaces its store when it loads a snapshot.
        self._stores: dict[str, KeyValueStore] = {}

    def start(self) -> None:
        self._history.preparers.append(self._remember_contents)
        self._history.listeners.append(self._check_entry)

    def _expect(self, rule: str, found: object, expected: object) -> None:
        if found != expected:
            self._report(Violation(rule, f"found {found}, but expected {expected}"))

    # --- the promises ----------------------------------------------------------------------------

    def _remember_contents(self) -> None:
        self._before = _Contents.of(self._history.store)

    def _check_entry(self, events: list[Event]) -> None:
        store, before = self._history.store, self._before
        command = decode_command(self._history.last_command)
        after = _Contents.of(store)
        if isinstance(command, FinishRestore) and after.revision != before.revision:
            self._check_restore(before, after, _Contents.of(self.backups[command.lease]))
        elif isinstance(command, RestoreStep):
            self._expect("only the last entry of a restore changes the store", after, before)
            self._marks["a restore needed several finishing entries"] += isinstance(command, FinishRestore)
        elif store._restore is not None:
            self._marks["a job first finished during an upload"] += bool(after.checkpoints() - before.checkpoints())
            self._marks["a key changed between the finishing entries"] += bool(events and store._restore.progress.next_key)
        if self._history.is_empty_cluster:
            return
        new_leases = after.granted_leases - before.granted_leases
        self._expect("the ids of leases only rise", {lease for lease in new_leases if lease <= self._highest_lease}, set())
        if new_leases and not isinstance(command, FinishRestore) and self._clock.now < self._no_grant_until_seconds:
            self._report(Violation("a restored cluster waits for earlier holders", f"it has granted {set(new_leases)}"))
        self._highest_lease = max([self._highest_lease, *new_leases])
        self._highest_revision = max(self._highest_revision, after.revision)

    def _check_restore(self, before: _Contents, after: _Contents, backup: _Contents) -> None:
        self.finished_count += 1
        highest_revision = max(self._highest_revision, before.revision)
        changed = {key: record for key, record in after.records.items() if record != before.records.get(key)}
        old_keys = [key for key, record in changed.items() if record.mod_revision <= highest_revision]
        self._expect("revisions only rise", (after.revision > highest_revision, old_keys), (True, []))
        self._expect("a restore brings the data of the backup", after.data(), backup.data())
        self._expect("finished jobs stay finished", (before.checkpoints() | backup.checkpoints()) - after.checkpoints(), set())
        if self._history.is_empty_cluster:
            self._history.is_empty_cluster = False
            self._no_grant_until_seconds = self._clock.now + _LOCK_TTL_SECONDS
            self._check_other_lineage(after, backup, highest_revision)
        else:
            self._check_same_lineage(before, after, backup)

    def _check_same_lineage(self, before: _Contents, after: _Contents, backup: _Contents) -> None:
        self._expect("granted leases stay", after.granted_leases, before.granted_leases)
        leased = {key: record for key, record in before.records.items() if record.lease in before.granted_leases}
        kept = {key: record for key, record in after.records.items() if record.lease in after.granted_leases}
        self._expect("locks stay held", kept, leased)
        self._expect("revoked access stays revoked", after.users, before.users)
        queues = Counter(key.rpartition(b"-")[0] for key in leased if not key.startswith(DATA))
        self._marks["a restore has replaced the data"] += 1
        self._marks["a lock had a waiter during a restore"] += any(count > 1 for count in queues.values())
        self._marks["a backup had a user who was removed since"] += bool(backup.users.keys() - after.users.keys())

    def _check_other_lineage(self, after: _Contents, backup: _Contents, highest_revision: int) -> None:
        leased = {key: record for key, record in after.records.items() if record.lease in after.granted_leases}
        valid_keys = [key for key, record in leased.items() if record.create_revision <= highest_revision]
        self._expect("no fencing token of a lost cluster is valid", valid_keys, [])
        self._expect("the users of a lost cluster return", after.users, backup.users)
        self._marks["a restore has filled an empty cluster"] += 1
        self._marks["the backup of a lost cluster had a lock"] += any(not key.startswith(DATA) for key in leased)

    # --- equal states ----------------------------------------------------------------------------

    def applied(self, node: SimulatedNode, index: int, command: bytes, result: Any) -> None:
        if index % _COMPARISON_INTERVAL_COUNT and not isinstance(decode_command(command), RestoreStep):
            return
        lines = list(node.state_machine.canonical_lines())
        expected = self._states.setdefault((node.service.cluster_id, index), lines)
        if difference := first_difference(lines, expected):
            self._report(Violation("equal states", f"{node.node_id} after entry {index}: {difference}"))

    def started(self, node: SimulatedNode) -> None:
        store = self._stores[node.node_id] = node.state_machine
        self._marks["a node restarted from a snapshot with an upload"] += store._restore is not None

    def after_event(self, node: SimulatedNode, event: DelayedCall) -> None:
        store = node.state_machine
        if store is not self._stores[node.node_id]:
            self._stores[node.node_id] = store
            self._marks["a follower received a snapshot with an upload"] += store._restore is not None
