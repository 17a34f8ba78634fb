"""A restore repeats no revision, lease id or session id, in any history of writes, raises, backups and restores."""

from __future__ import annotations

import pytest
from hypothesis import given

from hraft.cli.backup.recovery import continue_at_time
from hraft.kv.commands import HIGHEST_RAISED_REVISION
from hraft.kv.store import KeyValueStore
from hraft.storage.storage import INDEX_NANOSECONDS
from tests.cli.backup.recovery_numbers_cases import (
    ANY_RAISE,
    BACK_UP,
    FEW,
    HOUR,
    NOW,
    RESTORE_LAST,
    assert_increasing,
    histories,
    started,
)


@FEW
@given(histories(ANY_RAISE))
def test_ids_increase_whatever_is_raised_and_restored(steps):
    """Two clients with the same lease or session would both hold a lock."""
    history = started()
    history.run(steps)
    assert_increasing(history.ids)


@FEW
@given(histories(ANY_RAISE))
def test_revisions_increase_if_each_restore_takes_a_new_backup(steps):
    """No raise is lost then."""
    history = started()
    for name, argument in steps:
        history.run([BACK_UP, ("write", 1000), RESTORE_LAST] if name == "restore" else [(name, argument)])
    assert_increasing(history.revisions)


def test_many_restores_of_the_highest_revision_stay_exact_in_json():
    """Numbers of JavaScript are exact up to 2**53."""
    history = started(HIGHEST_RAISED_REVISION)
    history.run([RESTORE_LAST, BACK_UP, ("wait", 24 * HOUR)] * 50)
    assert history.revisions[-1] < 2**53


@pytest.mark.parametrize(("last_index", "time"), [(20, 6_000_000), (NOW + 8 * HOUR, NOW)], ids=["1970", "index ahead"])
def test_two_restores_differ_with_a_clock_that_is_behind(last_index, time):
    """A backup of a cluster that hraft 0.3 has restored can have an index ahead of the clock."""
    stores = KeyValueStore(), KeyValueStore()
    first = continue_at_time(stores[0], last_index, time * INDEX_NANOSECONDS)
    second = continue_at_time(stores[1], last_index, (time + 1000) * INDEX_NANOSECONDS)
    assert first >= last_index + 1_000_000_000
    assert first + 1000 == second
    assert stores[0].revision + 1000 == stores[1].revision
