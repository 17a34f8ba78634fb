"""Late ticks count as stalls of the reactor."""

from unittest import TestCase

import pytest
from twisted.internet.task import Clock

from hraft.server.process.stalls import ReactorStalls

TICK_SECONDS = 0.02


class ReactorStallsTests(TestCase):
    def setUp(self) -> None:
        self.clock = Clock()
        self.stalls = ReactorStalls(self.clock, TICK_SECONDS)

    def tick_after(self, seconds: float) -> None:
        self.clock.advance(seconds)
        self.stalls.ticked()

    def run_smoothly(self) -> None:
        for _ in range(20):
            self.tick_after(TICK_SECONDS)

    @pytest.mark.scenario("X2")
    def test_longest_stall_is_kept(self) -> None:
        """An operator looks long after it has happened."""
        self.run_smoothly()
        self.tick_after(0.3)
        self.run_smoothly()
        self.tick_after(0.1)
        self.run_smoothly()
        self.assertAlmostEqual(0.3 - TICK_SECONDS, self.stalls.longest_seconds)
        self.assertEqual(2, self.stalls.stalls_count)
        self.assertAlmostEqual(0.4 - 2 * TICK_SECONDS, self.stalls.stalled_seconds)

    def test_regular_ticks_are_no_stalls(self) -> None:
        self.run_smoothly()
        self.assertEqual(0, self.stalls.stalls_count)
        self.assertAlmostEqual(0.0, self.stalls.longest_seconds)

    def test_jumps_of_the_wall_clock_are_counted(self) -> None:
        """Forwards and backwards. A blocked reactor is no jump, because both clocks go on."""
        set_seconds = [0.0]
        self.stalls = ReactorStalls(self.clock, TICK_SECONDS, lambda: self.clock.seconds() + set_seconds[0])
        self.run_smoothly()
        self.clock.advance(60.0)
        self.run_smoothly()
        self.assertEqual(0, self.stalls.clock_jumps_count)
        for set_seconds[0] in (3600.0, 3601.0, 0.0):
            self.run_smoothly()
        self.assertEqual(2, self.stalls.clock_jumps_count)
