"""The slow tests that belong to tests/web/store/test_watch_hub.py."""

from __future__ import annotations

from typing import Any
from unittest.mock import patch

from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from hraft import limits
from hraft.kv.commands import Command
from hraft.kv.history import Event
from hraft.web.store.watch_hub import WATCH_ROUND_EVENTS_COUNT, WatchFilter
from tests.support.watch_doubles import ALL, FakeStream, WatchHarness, change, delete, expected, messages, put, put_many, told
from tests.web.store.watch_hub_cases import A_KEY, HubTestCase


class SlowTests(HubTestCase):
    def slow(self, encode: Any) -> Any:
        """Return the function, for which a millisecond passes with each call."""

        def encode_slowly(view: WatchFilter, event: Event) -> bytes:
            self.watched.clock.rightNow += 0.001
            encoded: bytes = encode(view, event)
            return encoded

        return encode_slowly

    def test_large_values_take_many_turns(self) -> None:
        """Encoding large values takes time even for few changes, so the work is spread over several reactor iterations."""
        clock, value = self.watched.clock, "x" * 100_000
        changes = [put(f"k{number}", value) for number in range(30)]
        change(self.watched.store, *changes)
        behind = [self.watched.watch(since=29) for _ in range(30)]
        follower = self.watched.watch()
        with patch.object(WatchFilter, "event", self.slow(WatchFilter.event)):
            clock.turn()
            self.assertLess(0, len([stream for stream in behind if told(stream.data)]))
            self.assertGreater(10, len([stream for stream in behind if told(stream.data)]))
            self.watched.settle()
            self.watched.change(*changes)
            clock.turn()
            self.assertTrue(0 < len(told(follower.data)) < 10)
            self.watched.change(put_many(**{f"k{number}": value for number in range(30)}))
            turns = []
            for _ in range(100):
                began_seconds = clock.seconds()
                clock.turn()
                turns.append(clock.seconds() - began_seconds)
                clock.rightNow += 0.01
            self.assertLess(max(turns), 0.02)
        for stream in behind:
            self.assertEqual([*range(30, 62)], [revision for revision, _ in told(stream.data)])
        self.assertEqual([*range(31, 62)], [revision for revision, _ in told(follower.data)])

    def test_the_history_is_sent_in_portions(self) -> None:
        """Of a long history no more is sent at once than a portion, and a turn of the reactor is not spent on one client."""
        change(self.watched.store, *(put("a", "x" * 1000) for _ in range(3000)))
        self.watched.hub.catching_up.slice_seconds = 0.0
        stream = self.watched.watch(since=0)
        sizes, sent, send = [0], [0], stream.send
        self.patch(stream, "send", lambda data: [sent.append(len(data)), send(data)])
        while stream.watcher is not None and stream.watcher.group is None:
            self.watched.clock.turn()
            sizes.append(len(stream.data))
            self.assertLess(sizes[-1] - sizes[-2], WATCH_ROUND_EVENTS_COUNT * 1200)
        self.assertLess(max(sent), limits.WATCH_PORTION_BYTES + 2000)
        self.assertEqual(list(range(1, 3001)), [revision for revision, _ in told(stream.data)])


commands = st.one_of(
    st.sampled_from("abcd").map(put),
    st.sampled_from("abcd").map(delete),
    st.dictionaries(st.sampled_from("abcd"), st.sampled_from("xyz"), min_size=2).map(lambda pairs: put_many(**pairs)),
)


views = st.sampled_from([ALL, A_KEY, WatchFilter(b"b", b"d"), WatchFilter(b"c", b"")])


steps = st.lists(
    st.one_of(
        st.tuples(st.just("change"), st.lists(commands, min_size=1, max_size=4)),
        st.tuples(st.just("settle"), st.none()),
        st.tuples(st.just("turn"), st.none()),
        st.tuples(st.just("read"), st.integers(0, 2)),
        st.tuples(st.just("cut"), st.integers(0, 2)),
        st.tuples(st.just("restore"), st.none()),
    ),
    max_size=40,
)


class ResumingTests(SynchronousTestCase):
    """The guarantee holds for any sequence of events."""

    @settings(max_examples=300)
    @given(st.lists(st.tuples(views, st.sampled_from([None, 1, 300])), min_size=3, max_size=3), steps)
    def test_every_change_once_and_in_order(
        self, clients: list[tuple[WatchFilter, int | None]], happens: list[tuple[str, list[Command] | int | None]]
    ) -> None:
        """Clients are cut off at any moment and go on from the last revision that they heard of: nothing is missing, or twice."""
        watched = WatchHarness()
        streams = [watched.watch(view, 0, room) for view, room in clients]
        heard = [b"" for _ in clients]

        def resume(number: int) -> None:
            stream, (view, room) = streams[number], clients[number]
            assert stream.watcher is not None
            watched.hub.remove(stream.watcher)
            heard[number] += stream.data
            streams[number] = watched.watch(view, messages(heard[number])[-1]["revision"], room)

        for what, how in happens:
            if what == "change":
                assert isinstance(how, list)
                watched.change(*how)
            elif what == "settle":
                watched.settle()
            elif what == "turn":
                watched.clock.turn()
            elif what == "restore":
                watched.store = watched.store.restored(list(watched.store.snapshot()))
                watched.hub.applied()
            elif what == "read":
                assert isinstance(how, int)
                streams[how].read()
            else:
                assert isinstance(how, int)
                resume(how)
        self.finish(watched, streams)
        for (view, _), before, stream in zip(clients, heard, streams, strict=True):
            self.assertEqual(expected(list(watched.store.changes_after(0)), view.sees), told(before + stream.data))

    def finish(self, watched: WatchHarness, streams: list[FakeStream]) -> None:
        for _ in range(1000):
            watched.settle()
            if not any(stream.is_full for stream in streams):
                return
            for stream in streams:
                stream.read()
        self.fail("some never catch up")
