"""A typed mirror that is behind converts once for all revisions that have arrived."""

from dataclasses import dataclass

from hraft.client.mirrors.typed_synchronizer import LOOK_BACK_COUNT
from hraft.kv.commands import Delete, Set
from tests.client.client_cases import ClientTestCase


class BehindTests(ClientTestCase):
    """Each conversion takes 80 ms."""

    def setUp(self):
        super().setUp()
        clock = self.cluster.clock

        @dataclass
        class Settings:
            first: int = 0
            second: int = 0

        self.changes, self.conversions_count = [], 0
        self.settings = self.client.mirror("web/", model=Settings, on_change=self.changes.append)
        self.addCleanup(self.settings.close)
        read = self.settings._slot.synchronizer._reader.read

        def slow_read(*arguments):
            self.conversions_count += 1
            clock.rightNow += 0.08
            return read(*arguments)

        self.settings._slot.synchronizer._reader.read = slow_read
        self.done(self.settings.__aenter__())
        self.conversions_count = 0

    def put(self, name, *values):
        for value in values:
            self.cluster.apply(Set(b"web/" + name.encode(), str(value).encode()))

    def shown(self):
        return self.settings.value.first, self.settings.value.second

    def reported(self):
        return [
            (change.revision, [(e.previous and e.previous.text, e.record and e.record.text) for e in change.events])
            for change in self.changes
        ]

    def test_a_mirror_that_keeps_up_reports_each_revision_at_once(self):
        for number in (1, 2, 3):
            self.cluster.advance(0.03)
            self.put("first", number)
            self.assertEqual((number, 0), self.shown())
        self.assertEqual([1, 2, 3], [change.revision for change in self.changes])

    def test_what_arrives_during_a_conversion_is_converted_once(self):
        self.put("first", *range(1, 101))
        self.cluster.advance(0.03)
        self.assertEqual((100, 0), self.shown())
        self.assertEqual(1, self.conversions_count)
        self.assertEqual([(100, [(None, "100")])], self.reported())

    def test_what_arrives_in_one_piece_is_converted_once(self):
        self.cluster.advance(1)
        protocol, pieces = self.cluster.streams[0].protocol, []
        receive, protocol.dataReceived = protocol.dataReceived, pieces.append
        self.put("first", 1, 2, 3)
        receive(b"".join(pieces))
        self.assertEqual((3, 0), self.shown())
        self.assertEqual(1, self.conversions_count)

    def test_sync_does_not_leave_a_revision_unconverted(self):
        self.put("first", 1, 2)
        self.done(self.settings.sync())
        self.assertEqual((2, 0), self.shown())

    def test_the_last_good_revision_among_them_becomes_the_value(self):
        self.put("first", 1, 2)
        self.put("second", 5)
        self.cluster.apply(Delete(b"web/second"))
        self.put("second", "wrong")
        self.put("first", 3)
        self.cluster.advance(0.03)
        self.assertEqual((2, 0), self.shown())
        self.assertEqual(("web/second",), self.settings.error.keys)
        self.put("second", 6)
        self.cluster.advance(1)
        self.assertEqual([(4, [(None, "2")]), (7, [(None, "6"), ("2", "3")])], self.reported())

    def test_the_last_good_revision_is_found_among_many(self):
        self.put("first", *range(1, 51))
        self.put("second", "wrong")
        self.put("first", *range(51, 101))
        self.cluster.advance(0.03)
        self.assertEqual((50, 0), self.shown())
        self.assertEqual(2, self.conversions_count)

    def test_a_key_that_stays_wrong_does_not_cost_a_conversion_for_each_revision(self):
        self.put("second", "wrong")
        self.cluster.advance(0.03)
        self.put("first", *range(100))
        self.cluster.advance(0.03)
        self.assertEqual(2, self.conversions_count)

    def test_the_search_for_a_good_revision_has_a_limit(self):
        self.put("first", *(f"wrong {number}" for number in range(100)))
        self.cluster.advance(0.03)
        self.assertEqual(1 + LOOK_BACK_COUNT, self.conversions_count)
        self.assertEqual((0, 0), self.shown())
