"""When keys with a time to live expire, by the time of the store.

The store has no clock. Its time is what the last `AdvanceTime` of a leader said (`hraft.server.key_expiry`), so it is the same on
all nodes and after a restart. A put does not contain the time. So its deadline is 0 until the next `AdvanceTime`, from which its
time to live counts: that is never too early.
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import islice
from typing import Final

from sortedcontainers import SortedList

from hraft.kv.commands import AdvanceTime

#: The deadline of a lease whose time has not begun.
NOT_STARTED: Final = 0
#: A deadline and the id of its lease are one number, because the garbage collector would visit a million tuples.
_IDS: Final = 2**64
_NO_TIME: Final = AdvanceTime(0)


class Deadlines:
    """Leases in the order of their deadlines. Each operation takes about the same time with one lease and with a million."""

    def __init__(self) -> None:
        #: The last time. Each one is another object. Without deadlines it is 0, so that snapshots need not contain it.
        self.time = _NO_TIME
        self._order = SortedList()

    def add(self, lease: int, deadline_ms: int) -> None:
        self._order.add(deadline_ms * _IDS + lease)

    def remove(self, lease: int, deadline_ms: int) -> None:
        self._order.remove(deadline_ms * _IDS + lease)
        if not self._order:
            self.time = _NO_TIME

    def advance(self, time: AdvanceTime) -> None:
        self.time = time if self._order else _NO_TIME

    @property
    def has_unstarted(self) -> bool:
        return bool(self._order) and self._order[0] < _IDS

    @property
    def next_ms(self) -> int | None:
        """The first deadline of a lease whose time has begun, or None."""
        first: int | None = next(self._order.irange(_IDS), None)
        return None if first is None else first // _IDS

    def unstarted(self, count: int) -> list[int]:
        """Return the first leases whose time has not begun."""
        return _leases(self._order.irange(0, _IDS - 1), count)

    def expired(self, count: int) -> list[int]:
        """Return the first leases whose deadline is before the time."""
        return _leases(self._order.irange(_IDS, self.time.time_ms * _IDS - 1), count)


def _leases(numbers: Iterable[int], count: int) -> list[int]:
    return [number % _IDS for number in islice(numbers, count)]
