"""Checks of the invariants that the key-value store must satisfy after every command."""

from collections import defaultdict

from hraft.kv.deadlines import NOT_STARTED
from hraft.kv.leases import EXPIRING_LEASE_BYTES
from hraft.kv.store import KeyValueStore
from hraft.kv.table import KEY_OVERHEAD_BYTES
from hraft.simulation.machine.trace import Violation

#: The store's counters, which it derives from its contents and updates with each command.
_COUNTS = ("size_bytes", "leases_count", "ended_keys_count", "sessions_count", "history_events_count")


def check_invariants(store: KeyValueStore, level: int) -> None:
    """Check that a store's keys, leases and size are consistent with each other. Raises Violation.

    `level` is the feature level that the store uses.
    """
    keys_by_lease: defaultdict[int, set[bytes]] = defaultdict(set)
    size_bytes = 0
    for key, record in store.range():
        size_bytes += KEY_OVERHEAD_BYTES + len(key) + len(record.value)
        if record.lease:
            keys_by_lease[record.lease].add(key)
    size_bytes += EXPIRING_LEASE_BYTES * (store.leases_count - store.granted_leases_count)
    if size_bytes != store.size_bytes:
        raise Violation("the size of the store is that of its keys", f"{store.size_bytes}, and not {size_bytes}")
    deadlines_ms = set()
    for lease_id in store.leases_after(0):
        lease, keys = store.lease(lease_id), keys_by_lease.pop(lease_id, set())
        if lease is None or keys != set(lease.keys):
            raise Violation("a lease has the keys that refer to it", f"lease {lease_id} does not have exactly {sorted(keys)}")
        if lease.ends_without_keys and not keys:
            raise Violation("the lease of keys with a time to live ends with its last key", f"lease {lease_id} has none")
        deadlines_ms |= {lease.deadline_ms} if lease.ends_without_keys else set()
    expected = NOT_STARTED in deadlines_ms, min(deadlines_ms - {NOT_STARTED}, default=None)
    if expected != (store.deadlines.has_unstarted, store.deadlines.next_ms):
        raise Violation("the store knows its next deadline", f"{store.deadlines.next_ms}, of {sorted(deadlines_ms)}")
    # `keys_by_lease` now holds only keys whose lease has ended, and all of them must be queued for deletion. Feature level 1 is
    # exempt, because a log of that level can leave such keys behind until the level is raised.
    if level != 1 and sum(map(len, keys_by_lease.values())) != store.ended_keys_count:
        detail = f"{store.ended_keys_count} keys wait for their deletion, but these have no lease: {dict(keys_by_lease)}"
        raise Violation("the lease of each key exists", detail)


def check_restored(store: KeyValueStore, level: int) -> KeyValueStore:
    """Restore a copy of `store` from its snapshot, as a node does, and return the copy. Raises Violation if they differ."""
    lines = list(store.snapshot())
    replica = store.restored(lines)
    differences = replica.use_feature_level(level)
    differences += [name for name in _COUNTS if getattr(store, name) != getattr(replica, name)]
    differences += [f"{old!r} is {new!r}" for old, new in zip(lines, replica.snapshot(), strict=False) if old != new]
    if differences:
        raise Violation("a replica that is restored from a snapshot is equal", "; ".join(differences[:5]))
    return replica
