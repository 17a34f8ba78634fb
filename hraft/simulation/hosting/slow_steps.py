"""Simulated work takes no time, so long work would never pause. Here it pauses after each step, and the world goes on."""

from __future__ import annotations

from collections.abc import Callable
from random import Random
from typing import Any, cast

from twisted.internet.interfaces import IDelayedCall

from hraft.long_work import LongWork

#: Most pauses are short, so that watchers keep up. In a long one, entries are applied, and clients come and go.
_SHORT_SECONDS, _LONG_SECONDS, _LONG_SHARE = 0.0001, 0.02, 0.02


class _SlowClock:
    def __init__(self, work: LongWork, chance: Random, paused: Callable[[], object]) -> None:
        self._work, self._clock, self._chance, self._paused = work, work.clock, chance, paused
        self.seconds = work.clock.seconds

    def callLater(self, _: float, function: Callable[[], object]) -> IDelayedCall:
        is_long = self._chance.random() < _LONG_SHARE
        if is_long and self._work.jobs_count:
            self._paused()
        return self._clock.callLater(_LONG_SECONDS if is_long else _SHORT_SECONDS, function)


def pause_after_each_step(work: LongWork, chance: Random, paused: Callable[[], object]) -> None:
    """Let time pass between the steps of some work. `paused` is called for each long pause."""
    work.clock = cast(Any, _SlowClock(work, chance, paused))
    work.slice_seconds = 0.0
