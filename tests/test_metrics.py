"""The durations of the last minute."""

from contextlib import closing

from hraft.metrics import DiskCounters, Durations, RecentDurations
from hraft.storage.files import LocalFileSystem


def test_durations_are_forgotten_after_a_minute():
    recent = RecentDurations()
    recent.observe(2.0, now=0.0)
    for tenth in range(10, 600):
        recent.observe(0.001, now=tenth / 10)
    assert Durations(591, 1, 2.0, 2.0) == recent.summary(now=60.0)
    assert Durations(590, 0, 0.0, 0.001) == recent.summary(now=60.5)
    assert Durations() == recent.summary(now=121.0)


def test_only_the_syncs_of_the_log_count_for_the_last_minute(tmp_path):
    counters = DiskCounters(lambda: 0.0, f"{tmp_path}/log")
    for folder in ("log", "snapshots"):
        (tmp_path / folder).mkdir()
        with closing(LocalFileSystem(counters).create(f"{tmp_path}/{folder}/file")) as file:
            file.fdatasync()
    assert (2, 1) == (counters.syncs.count, counters.recent_log_syncs().count)
