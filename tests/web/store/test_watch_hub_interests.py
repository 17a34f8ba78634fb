"""The lookup of the watchers of a key, against a model that checks every watcher."""

from __future__ import annotations

from unittest import TestCase

from hraft.kv.commands import prefix_end
from hraft.web.store.watch_hub import SubscriptionIndex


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
