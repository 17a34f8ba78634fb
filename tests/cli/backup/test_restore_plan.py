"""What a restore into a running cluster announces and refuses. `test_recovery_numbers.py` tests its revisions and ids."""

import pytest

from hraft.cli.backup.restore_plan import RestoreOptions, RestorePlan
from hraft.kv.commands import Compact, Delete, EnableHistory, ExpireLeases, RemoveUser, SetMany
from hraft.node_status import MemberRoom
from tests.support.restored_stores import NOW_SECONDS, OTHER_ID, OWN_ID, Replicas

STAGING_ID = OWN_ID[:16] + "c" * 16
MIB = 2**20


@pytest.fixture
def cluster():
    return Replicas(restarts=False)


@pytest.fixture
def other():
    return Replicas(OTHER_ID, restarts=False)


def plan_of(source, cluster, **options):
    return RestorePlan(source.copy(), cluster.copy(), RestoreOptions(**options))


def refusal_of(source, cluster, *members, has_logins=True, **options):
    return plan_of(source, cluster, **options).refusal(has_logins, list(members))


# --- the summary ------------------------------------------------------------------------------------


def test_the_summary_describes_what_the_restore_then_does(cluster):
    source = Replicas()
    source.apply(SetMany(((b"same", b"1"), (b"changed", b"1"), (b"lost", b"1"), (b"job/once", b"1"), (b"idle/once", b"1"))))
    source.put(b"expiring", ttl_seconds=9)
    source.put(b"former/leader", b"", source.grant())
    cluster.apply(SetMany(((b"same", b"1"), (b"changed", b"2"), (b"junk", b""), (b"job/once", b"2"), (b"idle/once", b"1"))))
    cluster.put(b"db/leader", b"", cluster.grant())
    plan = plan_of(source, cluster)
    assert list(plan.summary()) == [
        "delete 1 key: junk",
        "change 1 key: changed",
        "add 2 keys: expiring, lost",
        "keep 1 key of locks and leases: db/leader",
        "keep 1 key with the later progress of a job: job/once",
        "leave the users as they are",
    ]
    cluster.restore(source.copy())
    assert list(cluster.values()) == [b"changed", b"db/leader", b"expiring", b"idle/once", b"job/once", b"lost", b"same"]
    assert plan.changes.size_bytes == cluster.store.size_bytes


def test_the_summary_names_only_the_first_keys(cluster):
    cluster.apply(SetMany(tuple((b"%d" % number, b"") for number in range(4))))
    assert list(plan_of(Replicas(), cluster).summary())[:3] == ["delete 4 keys: 0, 1, 2, ...", "change 0 keys", "add 0 keys"]


def test_the_summary_of_another_lineage_names_its_cluster_and_its_users(cluster, other):
    other.add_user("ada")
    *_, locks, users = plan_of(other, cluster).summary()
    assert locks == f"end all locks and leases, and take the place of cluster {OTHER_ID}"
    assert users == "take the users from the backup, including tokens that were revoked since: ada"
    assert list(plan_of(other, cluster, keeps_users=True).summary())[-1] == "leave the users as they are"


# --- the progress of jobs --------------------------------------------------------------------------


@pytest.mark.parametrize("damage", [Delete(b"bill/once"), SetMany(((b"bill/once", b"ruined"),))])
@pytest.mark.parametrize("has_run_before_backup", [True, False])
def test_a_job_stays_finished_although_the_script_has_destroyed_its_checkpoint(cluster, damage, has_run_before_backup):
    if has_run_before_backup:
        cluster.put(b"bill/once", b"2027-01")
    backup = cluster.copy()
    cluster.put(b"bill/once", b"2099-12")
    cluster.put(b"bill/once", b"2027-02")
    cluster.apply(damage)
    assert not any("may run again" in line for line in RestorePlan(backup, cluster.copy(), RestoreOptions()).summary())
    cluster.restore(backup)
    assert cluster.values() == {b"bill/once": b"2027-02"}


def test_a_checkpoint_that_was_deleted_before_the_backup_stays_deleted(cluster):
    cluster.put(b"bill/once", b"2027-02")
    cluster.apply(Delete(b"bill/once"))
    cluster.restore(cluster.copy())
    assert cluster.values() == {}


def test_a_setting_that_looked_like_a_checkpoint_comes_from_the_backup(cluster):
    cluster.put(b"retry/once", b"0")
    backup = cluster.copy()
    cluster.put(b"retry/once", b"1")
    cluster.apply(Delete(b"retry/once"))
    cluster.restore(backup)
    assert cluster.values() == {b"retry/once": b"0"}


def test_the_summary_names_a_checkpoint_whose_last_value_is_lost(cluster):
    cluster.put(b"bill/once", b"2027-01")
    backup = cluster.copy()
    cluster.put(b"bill/once", b"2027-02")
    cluster.apply(Delete(b"bill/once"))
    cluster.put(b"later")
    cluster.apply(Compact(cluster.store.revision))
    summary = RestorePlan(backup, cluster.copy(), RestoreOptions()).summary()
    assert "take 1 key with a job's progress from the backup, so the job may run again: bill/once" in summary


@pytest.mark.parametrize("wrong_id", [OTHER_ID, STAGING_ID], ids=["other", "staging"])
@pytest.mark.parametrize("restores_count", [1, 2])
def test_undoing_the_wrong_file_takes_back_its_checkpoints_but_not_those_of_this_cluster(wrong_id, restores_count):
    cluster, wrong = Replicas(), Replicas(wrong_id)
    wrong.apply(SetMany(((b"bill/once", b"2027-12"), (b"test/once", b"2027-12"))))
    cluster.apply(SetMany(((b"bill/once", b"2027-01"), (b"mail/once", b"2027-01"))))
    saved = cluster.copy()
    for _ in range(restores_count):
        cluster.restore(wrong.copy())
        cluster.apply(ExpireLeases(tuple(cluster.gates())))
    cluster.put(b"mail/once", b"2027-02")
    cluster.restore(saved)
    assert cluster.values() == {b"bill/once": b"2027-01", b"mail/once": b"2027-02"}


# --- other clusters and users -----------------------------------------------------------------------


@pytest.mark.parametrize("backup_id", [OTHER_ID, STAGING_ID], ids=["other", "staging"])
def test_the_backup_of_another_cluster_needs_an_unused_cluster_or_the_option(cluster, backup_id):
    source = Replicas(backup_id)
    assert refusal_of(source, cluster) == ""
    cluster.put(b"a")
    assert "pass --other-cluster" in refusal_of(source, cluster)
    assert refusal_of(source, cluster, accepts_other_cluster=True) == ""


def test_the_own_backup_is_accepted_and_brings_no_users(cluster):
    cluster.put(b"a")
    cluster.add_user("ada")
    assert refusal_of(cluster, cluster, has_logins=False) == ""
    _, data = cluster.prepare(cluster.copy())
    assert b"ada" not in data


def test_the_users_of_the_cluster_are_not_replaced(cluster, other):
    cluster.add_user("ada")
    assert "would replace the users" in refusal_of(other, cluster)
    assert refusal_of(other, cluster, keeps_users=True) == ""


def test_the_users_of_a_backup_need_a_cluster_with_logins(cluster, other):
    other.add_user("ada")
    assert "requires no login" in refusal_of(other, cluster, has_logins=False)
    assert refusal_of(other, cluster, has_logins=False, keeps_users=True) == ""
    assert refusal_of(other, cluster) == ""


def test_the_users_of_an_older_backup_do_not_stay_when_the_right_one_is_restored(cluster, other):
    other.add_user("revoked")
    cluster.restore(other.copy())
    cluster.apply(ExpireLeases(tuple(cluster.gates())))
    assert refusal_of(other, cluster, accepts_other_cluster=True) == ""
    other.apply(RemoveUser("revoked"))
    other.add_user("ada")
    assert "would replace the users of this cluster (revoked)" in refusal_of(other, cluster, accepts_other_cluster=True)
    cluster.apply(RemoveUser("revoked"))
    assert refusal_of(other, cluster, accepts_other_cluster=True) == ""
    cluster.restore(other.copy())
    assert list(cluster.store.users) == ["ada"]


def test_a_restore_that_has_brought_users_can_be_undone(cluster, other):
    other.add_user("ada")
    other.put(b"a")
    saved = cluster.copy()
    cluster.restore(other.copy())
    assert RestorePlan(saved, cluster.copy(), RestoreOptions()).refusal(True, []) == ""
    cluster.apply(ExpireLeases(tuple(cluster.gates())))
    cluster.restore(saved, NOW_SECONDS + 60)
    assert cluster.values() == {}
    assert cluster.store.users == {}
    assert cluster.copy().lineage == saved.lineage


# --- room -------------------------------------------------------------------------------------------


def test_the_restored_and_the_surviving_keys_must_fit_into_every_quota(cluster):
    source = Replicas(restarts=False)
    source.put(b"saved", bytes(MIB))
    cluster.put(b"deleted", bytes(MIB))
    cluster.put(b"surviving", bytes(MIB), cluster.grant())
    size_bytes = plan_of(source, cluster).changes.size_bytes
    assert 2 * MIB < size_bytes < 2.01 * MIB
    enough = MemberRoom("a", None, None), MemberRoom("b", size_bytes, None)
    assert refusal_of(source, cluster, *enough) == ""
    refusal = refusal_of(source, cluster, *enough, MemberRoom("c", 2 * MIB, None))
    assert refusal == "needs 2.0 MiB, but the quota of c is 2 MiB; restart the nodes with a higher --quota-mib"


def test_the_backup_with_its_journals_must_fit_into_memory_beside_the_present_data(cluster):
    source = Replicas(restarts=False)
    source.apply(EnableHistory("saved", 1, 2 * MIB))
    source.put(b"saved", bytes(MIB))
    cluster.put(b"present", bytes(MIB))
    refusal = refusal_of(source, cluster, MemberRoom("a", None, 2 * MIB))
    assert refusal.startswith("and the present data have 3.0 MiB together, but the memory of a has room for 3 MiB")
    assert refusal_of(source, cluster, MemberRoom("a", None, 2 * MIB + 10_000)) == ""
