"""The slow tests that belong to tests/cli/backup/test_recovery_numbers.py."""

from __future__ import annotations

from hypothesis import example, given
from hypothesis import strategies as st

from tests.cli.backup.recovery_numbers_cases import (
    ANY_RAISE,
    BACK_UP,
    FEW,
    HIGHEST_SAFE_RAISE,
    HOUR,
    NOW,
    RESTORE_FIRST,
    RESTORE_LAST,
    STEP,
    assert_increasing,
    histories,
    started,
)


@FEW
@given(histories(st.sampled_from((50, 3_000_000_000, 10**13))))
@example([("raise_to", 3_000_000_000), BACK_UP, RESTORE_LAST, BACK_UP, RESTORE_LAST, RESTORE_LAST])
@example([("raise_to", 3_000_000_000), BACK_UP, RESTORE_LAST, RESTORE_FIRST])
@example([("open", 3_000_000_000), BACK_UP, RESTORE_LAST, RESTORE_FIRST])
def test_all_numbers_increase_with_revisions_like_those_of_etcd(steps):
    """These raises may come at any time, also after the backup that is restored."""
    history = started()
    history.run(steps)
    assert_increasing(history.revisions)
    assert_increasing(history.ids)


@FEW
@given(ANY_RAISE, histories())
@example(10**15, [RESTORE_FIRST, RESTORE_FIRST])
@example(10**15, [RESTORE_FIRST, BACK_UP, RESTORE_LAST, RESTORE_FIRST])
@example(NOW + HOUR, [RESTORE_FIRST, ("wait", 9 * HOUR), RESTORE_FIRST])
@example(NOW + HOUR, [("write", 3_000_000_000), RESTORE_FIRST])
@example(HIGHEST_SAFE_RAISE + STEP - 5, [("write", 1000), BACK_UP, RESTORE_LAST, RESTORE_FIRST])
def test_nothing_is_repeated_after_any_raise_before_the_backups(raised_revision, steps):
    """Revisions also increase, unless the writes of the first cluster pass the end of a step."""
    history = started(raised_revision)
    history.run(steps)
    assert_increasing(history.ids)
    assert len(set(history.revisions)) == len(history.revisions)
    if (HIGHEST_SAFE_RAISE - raised_revision) % STEP > 10**11:
        assert_increasing(history.revisions)
