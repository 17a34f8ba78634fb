"""The slow tests that belong to tests/web/store/test_watch_hub_pauses.py."""

from dataclasses import dataclass

from hypothesis import given, settings
from hypothesis import strategies as st

from hraft import limits
from hraft.web.store.watch_hub import WatchFilter
from tests.support.watch_doubles import ALL, FakeStream, WatchHarness, delete, expected, messages, put, put_many, told


@dataclass(frozen=True, slots=True)
class Shared(WatchFilter):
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
        self.hub.outlet_has_room(self)


class SharedStream:
    def __init__(self, outlet):
        self.outlet, self.read, self.data, self.ended_with = outlet, outlet.read, b"", None

    @property
    def is_full(self):
        return self.outlet.unread_count >= 2

    def send(self, data):
        self.data += data
        self.outlet.unread_count += 1


VIEWS = [ALL, ALL, WatchFilter(b"a", None), WatchFilter(b"", b"", True), Shared(b"", b""), Shared(b"a", b"c", number=1)]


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
