"""Makes a `CooperativeScheduler` pause between the steps of a queued job, so that other simulated events can happen.

A `CooperativeScheduler` pauses when it has used up its time slice. In a simulation that would never happen, because
computation takes no simulated time.
"""

from collections.abc import Callable
from random import Random
from typing import Any, cast

from twisted.internet.interfaces import IDelayedCall

from hraft.cooperative_scheduler import CooperativeScheduler

#: The lengths of a short and a long pause, and the fraction of pauses that are long. Most pauses are short, so that watchers do
#: not fall behind. A long pause leaves time for the node to apply entries, and for clients to connect and disconnect.
_SHORT_SECONDS, _LONG_SECONDS, _LONG_SHARE = 0.0001, 0.02, 0.02


class _SlowClock:
    def __init__(self, work: CooperativeScheduler, chance: Random, paused: Callable[[], object]) -> None:
        self._work, self._clock, self._chance, self._paused = work, work.clock, chance, paused
        self.seconds = work.clock.seconds

    def callLater(self, _: float, function: Callable[[], object]) -> IDelayedCall:
        is_long = self._chance.random() < _LONG_SHARE
        if is_long and self._work.jobs_count:
            self._paused()
        return self._clock.callLater(_LONG_SECONDS if is_long else _SHORT_SECONDS, function)


def pause_after_each_step(work: CooperativeScheduler, chance: Random, paused: Callable[[], object]) -> None:
    """Make simulated time pass between the steps of `work`. `paused` is called for each long pause with work pending."""
    work.clock = cast(Any, _SlowClock(work, chance, paused))
    work.slice_seconds = 0.0
