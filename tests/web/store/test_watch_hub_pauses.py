"""The hub pauses after each step while everything else goes on. The judge is a list of all changes that were made."""

import pytest

from hraft import limits
from hraft.kv.commands import DeleteRange, Transaction
from hraft.kv.store import KeyValueStore
from hraft.limits import StoreLimits
from hraft.web.store.watch_hub import WatchFilter
from tests.support.watch_doubles import WatchHarness, change, put, told


def test_a_watcher_joins_its_group_although_rounds_never_stop():
    watched = WatchHarness()
    watched.hub.delivering.slice_seconds = 0.0
    for _ in range(5):
        watched.watch()
    watched.change(put("a"))
    watched.clock.turn()
    late = watched.watch(since=0)
    for _ in range(100):
        watched.change(put("a"))
        watched.clock.turn()
    assert late.watcher.group is not None


def large_deletion():
    watched = WatchHarness(KeyValueStore(StoreLimits(history_bytes=10_000)))
    change(watched.store, *(put(f"large/{number}", "x" * 4000) for number in range(5)))
    return watched, Transaction((), (DeleteRange(b"large/", b"large0"),))


def test_a_deletion_that_empties_the_history_ends_no_current_watch():
    watched, deletion = large_deletion()
    other, same = watched.watch(WatchFilter(b"a", None)), watched.watch()
    watched.change(put("a"), deletion, put("a", "2"))
    watched.settle()
    assert [(6, ["a=1"]), (8, ["a=2"])] == told(other.data)
    assert [6, 7, 8] == [revision for revision, _ in told(same.data)]
    assert 7 == watched.store.oldest_revision == watched.store.kept_revision  # The deleted values are freed.


def test_previous_values_beyond_the_size_of_the_history_end_their_watch(monkeypatch):
    watched, deletion = large_deletion()
    monkeypatch.setattr(limits, "DEFAULTS", StoreLimits(history_bytes=10_000))
    stream = watched.watch(WatchFilter(b"", b"", True))
    watched.change(put("a"), deletion)
    watched.settle()
    assert ([(6, ["a=1"])], "compacted") == (told(stream.data), stream.reason)


@pytest.mark.parametrize("later_count", [0, 1, 5])
def test_watchers_do_not_change_the_replicated_history(later_count):
    (watched, deletion), (unwatched, _) = large_deletion(), large_deletion()
    stream = watched.watch()
    for each in (watched, unwatched):
        each.change(put("a"), deletion, *(put("b", "x" * 2000) for _ in range(later_count)))
    assert list(unwatched.store.snapshot()) == list(watched.store.snapshot())
    watched.settle()
    # The deletion fills the overflow, so the next change that leaves the history ends the watch.
    assert (later_count == 5) == (stream.ended_with is not None)


def test_the_hub_keeps_up_with_writers_of_large_values_that_nobody_watches():
    watched = WatchHarness(KeyValueStore(StoreLimits(history_bytes=2_000_000)))
    stream = watched.watch(WatchFilter(b"quiet", None))
    for _ in range(20):
        watched.change(*[put("large", "x" * 100_000)] * 8)
        watched.clock.turn()
    watched.change(put("quiet"))
    watched.settle()
    assert [(161, ["quiet=1"])] == told(stream.data)


@pytest.mark.parametrize(("writes_count", "has_ended"), [(25, False), (40, True)])
def test_writers_may_pass_the_history_while_a_change_is_sent_but_only_so_far(writes_count, has_ended):
    watched = WatchHarness(KeyValueStore(StoreLimits(history_events_count=10)))
    watched.hub.delivering.slice_seconds = 0.0
    streams = [watched.watch() for _ in range(5)]
    for _ in range(3):
        watched.change(put("a"))
        watched.clock.turn()
        watched.change(*[put("b")] * writes_count)
        watched.settle()
    assert [has_ended] * 5 == [stream.ended_with is not None for stream in streams]
    assert has_ended or list(range(1, watched.store.revision + 1)) == [revision for revision, _ in told(streams[4].data)]
