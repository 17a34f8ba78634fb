"""When a backup has the format that hraft 0.2 cannot restore, as CHANGELOG.md says."""

import json

from hraft.kv.commands import Delete, GrantLease, Put, Transaction, encode_command
from hraft.kv.store import KeyValueStore


def test_different_ttls_leave_format_4_until_a_later_lease():
    """Dropping `ahead_id` earlier would replay a log to other snapshots than hraft 0.3 does."""
    store = KeyValueStore()
    puts = Transaction(then=(Put(b"a", b"", ttl_seconds=1), Put(b"b", b"", ttl_seconds=2)))
    for index, command in enumerate((puts, Delete(b"a"), Delete(b"b")), 1):
        store.apply(index, encode_command(command, 2))
    assert 0 == store.leases_count
    assert 4 == json.loads(next(iter(store.snapshot())))["store"]
    store.apply(4, encode_command(GrantLease(10)))
    assert 2 == json.loads(next(iter(store.snapshot())))["store"]
