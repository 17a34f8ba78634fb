"""Runs with a restore into the running cluster, and a mutation test for each promise. The client sweep has more such runs."""

from itertools import count, islice

import pytest

from hraft.cli.backup import restore_plan
from hraft.kv import restore
from hraft.kv.commands import TO_THE_LAST, BeginRestore
from hraft.kv.store import KeyValueStore
from tests.worlds.clients.plan import PROGRAMS_COUNT, Fault, Job, Plan, draw_plan
from tests.worlds.clients.run import run

pytestmark = pytest.mark.integration

JOBS = tuple(Job(program, kind) for kind in ("keys", "lock", "once", "mirror") for program in range(PROGRAMS_COUNT))
SWEEP_SEEDS = list(islice((seed for seed in count() if draw_plan(seed).has_live_restore), 20))


def run_with(kind, seed=0):
    return run(Plan(seed, 3, "all", (Fault(10, kind, 4, None, 0),), JOBS))


@pytest.mark.scenario("C24", "C25")
@pytest.mark.parametrize(
    ("kind", "point"),
    [("live_restore", "a lock had a waiter during a restore"), ("lost_disks", "the backup of a lost cluster had a lock")],
)
def test_a_restore_keeps_its_promises(kind, point):
    result = run_with(kind)

    assert result.rule == "", f"{result.last_events}\n{result.detail}"
    assert point in result.marks
    assert "a mirror has followed a live restore" in result.marks


@pytest.mark.long
@pytest.mark.parametrize("seed", SWEEP_SEEDS)
def test_a_restore_keeps_its_promises_under_other_faults(seed):
    result = run(draw_plan(seed))

    assert result.rule == "", f"{result.last_events}\n{result.detail}"


@pytest.mark.long
def test_a_call_that_has_waited_for_a_restored_cluster_to_grant_leases_is_not_overdue():
    """Joins wait 15 s for the cluster, and then 5 s more for an attempt that a silent proxy has swallowed."""
    result = run(draw_plan(600159))

    assert result.rule == "", f"{result.last_events}\n{result.detail}"


# --- mutations --------------------------------------------------------------------------------------


def show_the_upload(monkeypatch):
    apply_step = KeyValueStore._apply_restore_step

    def mutated(store, index, step):
        if store._restore is not None:
            for key, record in store._restore.upload.keyspace.table.range(b"data/", b"data0"):
                if not record.lease:
                    store._keyspace.table.place(key, record)
        return apply_step(store, index, step)

    monkeypatch.setattr(KeyValueStore, "_apply_restore_step", mutated)


def keep_present_data(monkeypatch):
    survives = restore.survives
    monkeypatch.setattr(restore, "survives", lambda *given, **options: not given[2].lease or survives(*given, **options))


def drop_lock_keys(monkeypatch):
    survives = restore.survives
    monkeypatch.setattr(restore, "survives", lambda *given, **options: not given[2].lease and survives(*given, **options))


def drop_new_checkpoints(monkeypatch):
    monkeypatch.setattr(restore, "is_checkpoint", lambda key, value: False)


def bring_back_users(monkeypatch):
    monkeypatch.setattr(
        restore_plan, "BeginRestore", lambda *given, **fields: BeginRestore(*given, **fields | {"replaces_users": True})
    )


def keep_old_revisions(monkeypatch):
    finished = restore.Restore.finished

    def with_old_revisions(*arguments):
        keyspace = finished(*arguments)
        for key, record in keyspace.found(b"", TO_THE_LAST):
            keyspace.table.place(key, restore.replace(record, mod_revision=record.create_revision + record.version - 1))
        return keyspace

    monkeypatch.setattr(restore.Restore, "finished", with_old_revisions)


def keep_old_tokens(monkeypatch):
    monkeypatch.setattr(restore_plan, "Record", lambda value, created, *rest: restore.Record(value, 1, *rest))


def open_the_gate(monkeypatch):
    monkeypatch.setattr(restore, "close_gate", lambda keyspace, lease_id: None)


def lose_progress_in_snapshots(monkeypatch):
    restored = KeyValueStore.restored

    def mutated(store, lines):
        copy = restored(store, lines)
        copy._restore = None
        return copy

    monkeypatch.setattr(KeyValueStore, "restored", mutated)


MUTATIONS = [
    (show_the_upload, "live_restore", "only the last entry of a restore changes the store"),
    (keep_present_data, "live_restore", "a restore brings the data of the backup"),
    (drop_lock_keys, "live_restore", "locks stay held"),
    (drop_new_checkpoints, "live_restore", "finished jobs stay finished"),
    (bring_back_users, "live_restore", "revoked access stays revoked"),
    (keep_old_revisions, "live_restore", "revisions only rise"),
    (lose_progress_in_snapshots, "live_restore", "equal states"),
    (keep_old_tokens, "lost_disks", "no fencing token of a lost cluster is valid"),
    (open_the_gate, "lost_disks", "a restored cluster waits for earlier holders"),
]


@pytest.mark.long
@pytest.mark.parametrize(("mutate", "kind", "rule"), MUTATIONS, ids=[mutate.__name__ for mutate, _, _ in MUTATIONS])
def test_a_broken_promise_is_found(mutate, kind, rule, monkeypatch):
    mutate(monkeypatch)

    assert rule in (run_with(kind, seed).rule for seed in (4, 0, 1, 2, 3, 5, 6, 7))
