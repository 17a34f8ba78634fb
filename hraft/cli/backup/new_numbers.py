"""Chooses the ids and the revision with which a store continues after a restore or a recovery."""

from hraft.storage.storage import INDEX_NANOSECONDS, PAST_TIME_INDEX

#: If the wall clock is too far behind to supply new indexes and revisions, a restored cluster skips at least this many instead.
NEW_CLUSTER_GAP_COUNT = 1_000_000_000
#: If the old cluster's revision was raised above the clock, the restored cluster's revision is set ahead of the clock by a
#: multiple of this number. The clock, which counts in units of `INDEX_NANOSECONDS`, needs 178 years to advance that far.
_LEAD_STEP_COUNT = 2**49


def new_numbers(last_index: int, revision: int, now_nanoseconds: int) -> tuple[int, int]:
    """Return the index after which a new cluster's log begins, and its revision, given those of the old cluster's data.

    The new cluster must not reuse indexes or revisions. But the old cluster, or another cluster restored from any of its backups,
    may have used higher numbers than `last_index` and `revision`. So both numbers jump to the current time, counted in
    units of `INDEX_NANOSECONDS` (10 µs). That is high enough, because no cluster writes more than once per unit. The exceptions
    are listed in docs/operate/backups.md#limits-of-a-restore.
    """
    index = new_index(last_index, now_nanoseconds)
    if _is_clock_behind(last_index, now_nanoseconds):
        return index, revision + index - last_index
    # The revision may have been raised above the clock. In that case, keep it ahead of the clock, by a lead that is rounded up to
    # a multiple of `_LEAD_STEP_COUNT` and does not depend on the current time. The backups of a cluster, and of the clusters
    # restored from them, then get the same lead, so the latest restore has the highest revisions. The exception is a revision
    # that was raised again, or whose lead is close to such a multiple.
    steps_count = -((_passed_time(last_index) - revision) // _LEAD_STEP_COUNT)
    return index, index + max(0, steps_count) * _LEAD_STEP_COUNT


def new_index(last_index: int, now_nanoseconds: int) -> int:
    """Return the index after which a new cluster's log begins. This is normally the current time (see `new_numbers`)."""
    time = now_nanoseconds // INDEX_NANOSECONDS
    if _is_clock_behind(last_index, now_nanoseconds):
        # The clock is behind, so skip a fixed gap instead. Part of the time is added, so that two restores still get different
        # numbers. Adding the whole time would soon exhaust the numbers below 2**53.
        return last_index + NEW_CLUSTER_GAP_COUNT + time % NEW_CLUSTER_GAP_COUNT
    return time


def _passed_time(last_index: int) -> int:
    """Return a lower bound for the time at which the entry `last_index` was saved, in units of `INDEX_NANOSECONDS`."""
    return max(last_index, PAST_TIME_INDEX)


def _is_clock_behind(last_index: int, now_nanoseconds: int) -> bool:
    return now_nanoseconds // INDEX_NANOSECONDS <= _passed_time(last_index)


def known_time_seconds(last_index: int, now_nanoseconds: int) -> int | None:
    """Return the Unix time, or None if the old cluster's `last_index` shows that the clock is behind."""
    if _is_clock_behind(last_index, now_nanoseconds):
        return None
    return now_nanoseconds // 1_000_000_000
