"""Count calls of hraft's functions: a measure of cost that does not depend on the machine."""

import sys
from collections.abc import Callable
from pathlib import Path
from types import FrameType
from typing import Any

import hraft
from tests.support.paused_collector import paused_collector

_HRAFT = str(Path(hraft.__file__).parent)
_SIMULATION = str(Path(hraft.__file__).parent / "simulation")


def calls_in(work: Callable[[], object]) -> int:
    """Return the number of function calls of hraft, without the simulator, during some work."""
    count = 0

    def looked(frame: FrameType, event: str, argument: Any) -> None:
        nonlocal count
        if event == "call":
            name = frame.f_code.co_filename
            count += name.startswith(_HRAFT) and not name.startswith(_SIMULATION)

    before = sys.getprofile()
    sys.setprofile(looked)
    try:
        with paused_collector():
            work()
    finally:
        sys.setprofile(before)
    return count
