"""Cheap operations stay cheap, however much else the store contains."""

import gc

from hraft.kv.commands import ExpireLeases, GrantLease, Put, SetMany, Transaction, encode_command
from hraft.kv.store import KeyValueStore
from hraft.limits import StoreLimits
from tests.support.counted_calls import calls_in


def with_ended_leases(count):
    store = KeyValueStore(StoreLimits(lease_slice_keys_count=1))
    for lease in range(1, count + 1):
        store.apply(lease, encode_command(GrantLease(10)))
        store.apply(lease, encode_command(Transaction((), tuple(Put(b"%d/%d" % (lease, each), b"", lease) for each in (0, 1)))))
    store.apply(count + 1, encode_command(ExpireLeases(tuple(range(1, count + 1)))))
    return store


def test_ended_leases_cost_nothing_until_it_is_their_turn():
    def cost(store):
        return calls_in(lambda: (store.ended_keys_count, store.apply(999, encode_command(ExpireLeases(())))))

    assert cost(with_ended_leases(300)) <= cost(with_ended_leases(30))


def test_the_keys_of_ended_leases_are_counted_also_after_a_snapshot():
    store = with_ended_leases(30)
    assert store.ended_keys_count == store.restored(store.snapshot()).ended_keys_count == 59


def test_a_page_of_leases_has_only_its_own():
    store = KeyValueStore()
    for lease in range(1, 10):
        store.apply(lease, encode_command(GrantLease(10)))
    assert store.leases_after(2, granted_count=3) == [3, 4, 5]


def filled():
    store = KeyValueStore()
    for part in range(5):
        store.apply(1, encode_command(SetMany(tuple((b"%d/%04d" % (part, number), b"") for number in range(2_000)))))
    return store


def test_a_count_does_not_visit_other_leaves():
    added = []

    class Count(int):
        def __radd__(self, other):
            added.append(self)
            return other + int(self)

    store = filled()
    table = store._keyspace.table
    table._counts = list(map(Count, table._counts))
    assert (store.count(b"4/1980", b"4/1990"), store.count(), len(table)) == (10, 10_000, 10_000)
    assert len(added) <= 2


def test_the_garbage_collector_does_not_visit_keys_and_records():
    store = filled()
    for each in (store, store.restored(store.snapshot())):
        assert not any(gc.is_tracked(leaf.keys) or gc.is_tracked(leaf.records) for leaf in each._keyspace.table._leaves)
