"""Locks after the loss of a cluster, whose backup is restored into a directory or into a running cluster."""

import pytest

from hraft.errors import ProposalDropped
from hraft.kv.commands import Compare, ExpireLeases, GrantLease, Join, Once, OpenSession, Put, RenewLease, Set, Transaction
from hraft.kv.lost_locks import GATE_REFUSAL
from hraft.kv.results import NotDone
from hraft.lock_keys import lock_of
from tests.support.restored_stores import NOW_SECONDS, OTHER_ID, Replicas, restored_offline

LOCK_KEYS = {
    "hraft lock": lambda lease: b"db/lock-%016x" % lease,
    "hraft election": lambda lease: b"db/leader-%016x" % lease,
    "etcd": lambda lease: b"db/%x" % lease,
    "Patroni": lambda lease: b"/service/db/leader",
    "python-etcd3": lambda lease: b"/locks/db",
}
ALL_STYLES = pytest.mark.parametrize("style", LOCK_KEYS)
GATED_COMMANDS = pytest.mark.parametrize(
    "command", [GrantLease(15), Transaction(then=(Join(b"db/lock-", b"", 15),))], ids=["grant", "join"]
)


@pytest.fixture
def lost():
    return Replicas(OTHER_ID)


@pytest.fixture(params=["directory", "running"])
def restored(request, tmp_path):
    """Return a function that returns the successor of a lost cluster."""

    def restore(lost):
        if request.param == "directory":
            return restored_offline(lost.copy(), tmp_path / "new")
        cluster = Replicas()
        cluster.restore(lost.copy())
        return cluster

    return restore


def acquire(cluster, style):
    lease = cluster.grant(60)
    key = LOCK_KEYS[style](lease)
    cluster.put(key, b"holder", lease)
    return key, cluster.store.get(key)


@ALL_STYLES
@pytest.mark.parametrize("target", ["create_revision", "mod_revision", "lease", "value"])
def test_the_holder_in_the_backup_fails_every_check_of_its_lock(lost, restored, style, target):
    key, record = acquire(lost, style)
    fenced = Transaction((Compare(key, target, "=", getattr(record, target)),))
    assert lost.apply(fenced).succeeded
    assert not restored(lost).apply(fenced).succeeded


@ALL_STYLES
def test_the_holder_in_the_backup_cannot_renew_its_lease(lost, restored, style):
    _, record = acquire(lost, style)
    assert restored(lost).apply(RenewLease(record.lease)).code == "lease_not_found"


@ALL_STYLES
def test_a_lock_stays_blocked_for_its_time_to_live(lost, restored, style):
    old_key, old = acquire(lost, style)
    cluster = restored(lost)
    cluster.apply(ExpireLeases(tuple(cluster.gates())))
    [(key, record)] = cluster.store.range()
    assert lock_of(key, record.lease) == lock_of(old_key, old.lease)
    assert cluster.store.lease(record.lease).ttl_seconds == 60
    cluster.apply(ExpireLeases((record.lease,)))
    assert cluster.values() == {}


@ALL_STYLES
def test_a_holder_in_the_running_cluster_loses_its_lock_and_still_blocks_it(lost, style):
    cluster = Replicas()
    old_key, old = acquire(cluster, style)
    cluster.restore(lost.copy())
    [(key, record)] = cluster.store.range()
    assert cluster.store.lease(old.lease) is None
    assert (key, record.value) != (old_key, old.value)
    assert lock_of(key, record.lease) == lock_of(old_key, old.lease)


@ALL_STYLES
def test_both_clusters_can_have_the_same_lock_key(lost, style):
    cluster = Replicas()
    old_key, old = acquire(cluster, style)
    acquire(lost, style)
    cluster.restore(lost.copy())
    assert {lock_of(key, record.lease) for key, record in cluster.store.range()} == {lock_of(old_key, old.lease)}


def test_all_waiters_get_leases_of_their_own(lost, restored):
    old_keys = {acquire(lost, "etcd")[0] for _ in range(5)}
    cluster = restored(lost)
    assert not old_keys & cluster.values().keys()
    assert len({record.lease for _, record in cluster.store.range()}) == 5
    highest_id = max(cluster.store.leases_after(0))
    cluster.apply(ExpireLeases(tuple(cluster.gates())))
    assert cluster.grant() > highest_id


def test_the_other_keys_of_a_holder_keep_their_names_and_values(lost, restored):
    _, record = acquire(lost, "etcd")
    lost.put(b"address", b"host", record.lease)
    moved = restored(lost).store.get(b"address")
    assert moved.value == b"host"
    assert moved.lease not in (0, record.lease)


def test_a_lease_without_keys_ends(lost, restored):
    lost.grant()
    cluster = restored(lost)
    assert cluster.store.leases_after(0) == cluster.gates()


def test_a_registration_keeps_its_lease_in_a_directory(lost, tmp_path):
    lease = lost.grant()
    lost.put(b"services/web", b"host", lease)
    cluster = restored_offline(lost.copy(), tmp_path / "new")
    assert cluster.store.range() == lost.store.range()
    assert cluster.store.lease(lease) is not None


# --- the gate ---------------------------------------------------------------------------------------


@GATED_COMMANDS
def test_no_lock_is_granted_for_15_seconds(lost, restored, command):
    cluster = restored(lost)
    [gate] = cluster.gates()
    assert cluster.store.lease(gate).ttl_seconds == 15
    assert cluster.apply(command) == GATE_REFUSAL
    assert cluster.store.leases_after(0) == [gate]
    cluster.apply(ExpireLeases((gate,)))
    assert not isinstance(cluster.apply(command), NotDone)


@GATED_COMMANDS
def test_a_session_does_not_store_the_refusal(lost, restored, command):
    cluster = restored(lost)
    once = Once(cluster.apply(OpenSession()).client, 1, command)
    assert cluster.apply(once) == GATE_REFUSAL
    cluster.apply(ExpireLeases(tuple(cluster.gates())))
    assert not isinstance(cluster.apply(once), NotDone)


@pytest.mark.parametrize("name", [b"l/%x", b"l/lock-%016x", b"l/leader-%016x"])
def test_a_lease_that_has_survived_takes_no_lock_at_the_gate(lost, tmp_path, name):
    lease = lost.grant()
    lost.put(b"services/web", b"host", lease)
    cluster = restored_offline(lost.copy(), tmp_path / "new")
    lock = Transaction(then=(Put(name % lease, b"", lease),))
    assert cluster.apply(lock) == GATE_REFUSAL
    cluster.put(b"services/web", b"other host", lease)
    cluster.apply(ExpireLeases(tuple(cluster.gates())))
    assert cluster.apply(lock).succeeded


def test_a_restore_of_a_restored_directory_keeps_the_revision_near_the_clock(lost, tmp_path):
    acquire(lost, "etcd")
    first = restored_offline(lost.copy(), tmp_path / "first", NOW_SECONDS - 60)
    second = restored_offline(first.copy(), tmp_path / "second")
    assert second.store.revision // 100_000 == NOW_SECONDS


def test_the_refusal_makes_a_client_retry():
    assert isinstance(GATE_REFUSAL.error(), ProposalDropped)


def test_the_gate_stops_no_other_write(lost, restored):
    cluster = restored(lost)
    cluster.apply(Set(b"plain", b""))
    cluster.put(b"expiring", ttl_seconds=5)
    assert list(cluster.values()) == [b"expiring", b"plain"]


def test_a_backup_with_a_gate_gets_one_new_gate(lost, restored, tmp_path):
    first = restored_offline(lost.copy(), tmp_path / "first", NOW_SECONDS - 60)
    [gate] = restored(first).gates()
    assert gate not in first.gates()
