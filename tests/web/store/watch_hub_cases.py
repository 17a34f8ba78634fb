"""What test_watch_hub.py shares with its slow tests in tests/slow/edges/web/store."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from hraft.kv.commands import prefix_end
from hraft.web.store.watch_hub import WatchFilter
from tests.support.watch_doubles import WatchHarness

A_KEY, PREFIX = WatchFilter(b"a", None), WatchFilter(b"b/", prefix_end(b"b/"))


class HubTestCase(SynchronousTestCase):
    """Checks after each test that the hub has no timers left once all watchers are removed."""

    def setUp(self) -> None:
        self.watched = WatchHarness()
        self.addCleanup(lambda: self.assertEqual([], self.left_over()))

    def left_over(self) -> list[object]:
        for watcher in list(self.watched.hub._watchers):
            self.watched.hub.remove(watcher)
        return [*self.watched.clock.getDelayedCalls(), *self.watched.hub._groups, *self.watched.hub._full]
