"""Ends the locks of a cluster that was lost, without letting anyone take them too early.

A copy of the data does not show who held a lock when the cluster was lost. The holder in the copy may have released the lock, so
its fencing token must not become valid again. The last holder may be unable to reach the new cluster, so it may keep working
until its lease would have expired. Two measures cover both:

- Each lock key moves to a new lease whose id no client has, and gets a new name or value. It blocks the lock for one time to
  live.
- For a lock that the copy lacks, a further lease, the *gate*, makes the store refuse all new leases and locks for `GATE_SECONDS`.
"""

from typing import Final

from hraft.errors import ProposalDropped
from hraft.kv.commands import GrantLease, Put, Simple, Transaction, operations_of
from hraft.kv.keyspace import Keyspace
from hraft.kv.leases import GATE_OWNER, Lease
from hraft.kv.results import NotDone
from hraft.lock_keys import lock_of

#: This is the default time to live of a lock. It determines the result of `FinishRestore`, so it must never change.
GATE_SECONDS: Final = 15
GATE_REFUSAL: Final = NotDone(
    ProposalDropped.code,
    f"a restored cluster grants no lease or lock in its first {GATE_SECONDS} seconds, while earlier holders stop; try again",
)
_UNKNOWN_HOLDER: Final = b"(unknown after a restore)"


def end_lost_locks(keyspace: Keyspace, first_id: int) -> None:
    """End the leases that may have held or awaited a lock, and close the gate. New leases get ids from `first_id` on."""
    leases = keyspace.leases
    for old_id, old in list(leases.granted.items()):
        # A lease without keys ends too, because an etcd session may have taken a lock with it after the copy was made.
        if old.keys and not has_lock(old_id, old):
            continue
        new_id = leases.create(first_id, Lease(old.ttl_seconds, old.owner)) if old.keys else 0
        for key in list(old.keys):
            record = keyspace.table.get(key)
            assert record is not None
            new_key, new_value = disowned(key, record.value, old_id, new_id)
            keyspace.delete(key, None)
            keyspace.put(new_key, new_value, new_id)
        leases.end(old_id)
    keyspace.commit()
    close_gate(keyspace, first_id)


def has_lock(lease_id: int, lease: Lease) -> bool:
    """Return whether a lease holds or awaits a lock or an election."""
    return any(lock_of(key, lease_id) for key in lease.keys)


def disowned(key: bytes, value: bytes, old_id: int, new_id: int) -> tuple[bytes, bytes]:
    """Return the name and value that a key gets when it moves to the lease `new_id`. Only a lock key changes.

    A new revision alone would not do, because a waiting etcd client would find its own key, and no other key ahead of it.
    """
    if lock_of(key, old_id) is None:
        return key, value
    for ending in (b"-%016x", b"/%x"):
        if key.endswith(ending % old_id):
            return key.removesuffix(ending % old_id) + ending % new_id, value
    return key, _UNKNOWN_HOLDER  # Patroni and python-etcd3 recognize their own lock by its value.


def close_gate(keyspace: Keyspace, lease_id: int) -> None:
    keyspace.leases.create(lease_id, Lease(GATE_SECONDS, GATE_OWNER))


def waits_at_gate(command: Simple) -> bool:
    """Return whether a command asks for a new lease, or could take a lock with a lease that has survived."""
    if not isinstance(command, Transaction):
        return isinstance(command, GrantLease)
    puts = (each for each in operations_of(command) if isinstance(each, Put) and each.lease)
    return command.join is not None or any(lock_of(put.key, put.lease) for put in puts)
