"""The lookup of the watchers of a key, against a model that checks every watcher."""

from unittest import TestCase

import pytest
from hypothesis import given
from hypothesis import strategies as st

from hraft.execution.watch_hub import SubscriptionIndex
from hraft.kv.commands import is_within, prefix_end

keys = st.lists(st.sampled_from([0, 97, 98, 254, 255]), max_size=3).map(bytes)


ranges = st.one_of(
    st.tuples(keys, st.none()),
    st.tuples(keys, st.just(b"")),
    keys.map(lambda key: (key, prefix_end(key))),
    st.tuples(keys, keys).filter(lambda pair: pair[0] < pair[1]),
)


class InterestsTests(TestCase):
    """Finding, and forgetting."""

    def test_unrelated_watchers_cost_nothing(self) -> None:
        """A thousand watchers of other keys and prefixes do not slow a write down."""
        interests: SubscriptionIndex[int] = SubscriptionIndex()
        for number in range(1000):
            interests.add(b"key%d" % number, None, number)
            interests.add(b"prefix%d/" % number, prefix_end(b"prefix%d/" % number), -number)
        self.assertEqual([7], list(interests.at(b"key7")))
        self.assertEqual([-7], list(interests.at(b"prefix7/x")))
        self.assertLessEqual(max(map(len, interests._ranges.values())), 1)

    def test_overlapping_ranges_are_kept_once(self) -> None:
        """Memory grows with their number, not with its square."""
        interests: SubscriptionIndex[int] = SubscriptionIndex()
        for number in range(1000):
            interests.add(b"%04d" % number, b"", number)
        self.assertEqual((1000, 8), (sum(map(len, interests._ranges.values())), len(list(interests.at(b"0007")))))

    @pytest.mark.slow
    @given(st.lists(ranges, max_size=12), st.data())
    def test_finds_the_watchers_of_a_key(self, added: list[tuple[bytes, bytes | None]], data: st.DataObject) -> None:
        """A missed watcher loses changes, and a wrong match may reveal keys without permission."""
        interests: SubscriptionIndex[int] = SubscriptionIndex()
        for number, (start, end) in enumerate(added):
            interests.add(start, end, number)
        gone = data.draw(st.sets(st.sampled_from(range(len(added))))) if added else set()
        for number in gone:
            interests.remove(*added[number], number)
        for key in data.draw(st.lists(keys, min_size=1, max_size=10)):
            there = {number for number, (start, end) in enumerate(added) if number not in gone and is_within(key, start, end)}
            self.assertEqual((key, sorted(there)), (key, sorted(interests.at(key))))

    @pytest.mark.slow
    @given(st.lists(ranges, max_size=12), st.randoms(use_true_random=False))
    def test_removed_watchers_leave_no_state(self, added: list[tuple[bytes, bytes | None]], chance: object) -> None:
        """Watchers come and go for as long as a node runs."""
        interests: SubscriptionIndex[int] = SubscriptionIndex()
        for number, (start, end) in enumerate(added):
            interests.add(start, end, number)
        order = list(range(len(added)))
        chance.shuffle(order)  # type: ignore[attr-defined]
        for number in order:
            interests.remove(*added[number], number)
        self.assertEqual(({}, {}, {}), (interests._keys, interests._ranges, dict(interests._lengths)))
