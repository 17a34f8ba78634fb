"""The hub pauses after each step while everything else goes on. The judge is a list of all changes that were made."""

from dataclasses import dataclass

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from hraft import limits
from hraft.kv.commands import DeleteRange, Transaction
from hraft.kv.store import KeyValueStore
from hraft.limits import StoreLimits
from hraft.web.store.watch_messages import JsonWatch
from tests.support.watch_doubles import ALL, FakeStream, WatchHarness, change, delete, expected, messages, put, put_many, told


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
    other, same = watched.watch(JsonWatch(b"a", None)), watched.watch()
    watched.change(put("a"), deletion, put("a", "2"))
    watched.settle()
    assert [(6, ["a=1"]), (8, ["a=2"])] == told(other.data)
    assert [6, 7, 8] == [revision for revision, _ in told(same.data)]
    assert 7 == watched.store.oldest_revision == watched.store.kept_revision  # The deleted values are freed.


def test_previous_values_beyond_the_size_of_the_history_end_their_watch(monkeypatch):
    watched, deletion = large_deletion()
    monkeypatch.setattr(limits, "DEFAULTS", StoreLimits(history_bytes=10_000))
    stream = watched.watch(JsonWatch(b"", b"", True))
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
    stream = watched.watch(JsonWatch(b"quiet", None))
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


@dataclass(frozen=True, slots=True)
class Shared(JsonWatch):
    """A watch that shares its connection with others, as in gRPC."""

    number: int = 0

    @property
    def shares_outlet(self):
        return True


class Outlet:
    def __init__(self, hub):
        self.hub, self.unread_count = hub, 0

    def read(self):
        self.unread_count = 0
        self.hub.resume_outlet(self)


class SharedStream:
    def __init__(self, outlet):
        self.outlet, self.read, self.data, self.ended_with = outlet, outlet.read, b"", None

    @property
    def is_full(self):
        return self.outlet.unread_count >= 2

    def send(self, data):
        self.data += data
        self.outlet.unread_count += 1


VIEWS = [ALL, ALL, JsonWatch(b"a", None), JsonWatch(b"", b"", True), Shared(b"", b""), Shared(b"a", b"c", number=1)]


KEYS = st.sampled_from("abc")


# A large value is sent before the end of its round.
COMMANDS = st.one_of(
    KEYS.map(put), KEYS.map(delete), st.just(put_many(a="x", c="y")), st.just(put("a", "x" * limits.WATCH_PORTION_BYTES))
)


CLIENTS = st.integers(0, 3)


HAPPENINGS = st.lists(
    st.one_of(
        st.tuples(st.just("change"), st.lists(COMMANDS, min_size=1, max_size=3)),
        *[st.tuples(st.just("turns"), st.integers(1, 12))] * 2,
        st.tuples(st.sampled_from(["read", "resume", "ask"]), CLIENTS),
        st.tuples(st.sampled_from(["restore", "silence"]), st.none()),
    ),
    min_size=10,
    max_size=40,
)


@pytest.mark.slow
@settings(max_examples=250)
@given(st.lists(st.tuples(st.sampled_from(VIEWS), st.sampled_from([None, 1, 300])), min_size=4, max_size=4), HAPPENINGS)
def test_every_change_once_and_in_order(clients, happenings):
    watched = WatchHarness()
    hub, outlet = watched.hub, Outlet(watched.hub)
    hub.delivering.slice_seconds = hub.catching_up.slice_seconds = 0.0

    def watch(number, since):
        view, room_bytes = clients[number]
        stream = SharedStream(outlet) if view.shares_outlet else FakeStream(hub, room_bytes)
        stream.watcher = hub.add(view, since, stream, outlet if view.shares_outlet else None)
        return stream

    def revisions(number):
        return [each["revision"] for each in messages(heard[number] + streams[number].data)]

    def check_has_all_up_to(number, revision):
        changes = [each for each in watched.store.changes_after(0) if each.revision <= revision]
        assert expected(changes, clients[number][0].sees) == told(heard[number] + streams[number].data)

    streams, heard = [watch(number, 0) for number in range(4)], [b""] * 4
    has_waited = False
    for what, how in happenings:
        if what == "change":
            watched.change(*how)
        elif what == "turns":
            for _ in range(how):
                watched.clock.turn()
        elif what == "read":
            streams[how].read()
        elif what == "resume":
            hub.remove(streams[how].watcher)
            since, heard[how] = revisions(how)[-1], heard[how] + streams[how].data
            streams[how] = watch(how, since)
        elif what == "ask" and (revision := hub.delivered([streams[how].watcher])) is not None:
            check_has_all_up_to(how, revision)
        elif what == "restore":
            watched.store = watched.store.restored(list(watched.store.snapshot()))
            hub.applied()
        elif what == "silence" and not has_waited:
            watched.clock.rightNow, has_waited = watched.clock.rightNow + limits.WATCH_SILENCE_SECONDS, True
    while watched.clock.calls[0].getTime() < watched.clock.seconds() + 0.1 or any(each.is_full for each in streams):
        for stream in streams:
            stream.read()
        watched.clock.rightNow += 0.0001
        watched.clock.turn()
    for number, stream in enumerate(streams):
        check_has_all_up_to(number, watched.store.revision)
        assert sorted(revisions(number)) == revisions(number)
        assert stream.watcher.group is not None
