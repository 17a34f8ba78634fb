"""A clock that advances with the calls of hraft's functions, so that the length of a turn does not depend on the machine."""

import sys
from collections.abc import Callable
from pathlib import Path
from types import FrameType
from typing import Any

import hraft
from tests.support.paused_collector import paused_collector
from tests.support.watch_doubles import SteppingClock

_HRAFT = str(Path(hraft.__file__).parent)


class CallClock(SteppingClock):
    """Time only passes within `turns`: `call_seconds` for each call."""

    call_seconds = 0.00002

    def turns(self, event: Callable[[], object] = lambda: None) -> list[float]:
        """Return how long an event takes, and each following turn until nothing is due."""
        turns = [self._measured(event)]
        while any(call.getTime() <= self.seconds() for call in self.calls):
            turns.append(self._measured(self.turn))
            assert len(turns) < 100_000, "the work does not end"
        return turns

    def _measured(self, work: Callable[[], object]) -> float:
        def looked(frame: FrameType, event: str, argument: Any) -> None:
            if event == "call" and frame.f_code.co_filename.startswith(_HRAFT):
                self.rightNow += self.call_seconds

        began_seconds, before = self.rightNow, sys.getprofile()
        sys.setprofile(looked)
        try:
            with paused_collector():
                work()
        finally:
            sys.setprofile(before)
        return self.rightNow - began_seconds
