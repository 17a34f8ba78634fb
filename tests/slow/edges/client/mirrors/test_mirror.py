"""The slow tests that belong to tests/client/mirrors/test_mirror.py."""

from __future__ import annotations

from twisted.internet.defer import Deferred

from hraft.client.mirrors import change_queue
from hraft.client.results import Change
from hraft.kv.commands import Delete, Set
from tests.client.mirrors.mirror_cases import MirrorCase, texts


class MirrorTests(MirrorCase):
    def test_an_outage(self) -> None:
        """While no node responds, the content stays and its age grows. Then the mirror continues, with one warning in the log."""
        self.cluster.apply(Set(b"flags/a", b"1"))
        mirror = self.begun()
        self.cluster.streams[0].send({"type": "progress", "revision": 1})
        self.assertLess(mirror.age_seconds, 1)
        with self.assertLogs("hraft", "WARNING") as caught:
            for number in range(3):
                self.cluster.kill(number)
            self.cluster.advance(50)
        self.assertEqual(1, len(caught.output))
        self.assertIn("no node serves requests: http://node0:11000: ", caught.output[0])
        self.cluster.advance(3600)
        self.assertEqual({"a": "1"}, texts(mirror))
        self.assertAlmostEqual(3650, mirror.age_seconds, delta=1)
        self.cluster.apply(Set(b"flags/a", b"2"))
        self.cluster.down.clear()
        self.cluster.advance(5, step=0.05)
        self.assertEqual({"a": "2"}, texts(mirror))
        self.assertLess(mirror.age_seconds, 6)

    def test_a_callback_that_hangs(self) -> None:
        """The mirror goes on, and the waiting changes become one before they use up the memory."""
        self.patch(change_queue, "WAITING_BYTES", 10_000)
        changes: list[Change] = []
        release: Deferred[None] = Deferred()
        mirror = self.begun(on_change=lambda change: changes.append(change) or (release if len(changes) == 1 else None))
        for number in range(1000):
            self.cluster.apply(Set(b"flags/a", b"%d" % number))
            self.cluster.apply(Set(b"flags/brief%d" % number, b""))
            self.cluster.apply(Delete(b"flags/brief%d" % number))
        self.assertEqual({"a": "999"}, texts(mirror))
        release.callback(None)
        self.assertLess(len(changes), 25)
        replayed = {}
        for event in (event for change in changes for event in change.events):
            self.assertEqual(replayed.pop(event.key, None), event.previous)
            replayed.update({event.key: event.record} if event.record else {})
        self.assertEqual(list(mirror.values()), list(replayed.values()))
