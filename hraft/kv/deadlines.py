"""The deadlines at which keys with a time to live (TTL) expire, from feature level 2 on.

The store has no clock. Its time is the value in the last `AdvanceTime` command, which the leader writes to the log (see
`hraft.server.key_expiry`). So the store's time is the same on all nodes and after a restart. While there are no deadlines, the
time is 0.

While any key has a TTL, the leader writes an `AdvanceTime` at least every 2 s, and at most ten times a second. Each such key has
its own lease, which ends when it has no keys left. Renewing such a lease costs one write.

A put command contains no timestamp. The deadline of its key is therefore 0 until the next `AdvanceTime` starts the countdown. One
`AdvanceTime` starts only a limited number of countdowns, so after many puts, a key may wait for a later one. The TTL counts from
the time in that command. This way, a key never expires too early.
"""

from collections.abc import Iterable
from itertools import islice
from typing import Final

from sortedcontainers import SortedList

from hraft.kv.commands import AdvanceTime

#: The placeholder deadline of a lease whose countdown has not started yet.
NOT_STARTED: Final = 0
#: A deadline and its lease id are packed into one integer: `deadline_ms * _IDS + lease`. With tuples, the garbage collector could
#: have to visit a million objects.
_IDS: Final = 2**64
_NO_TIME: Final = AdvanceTime(0)


class Deadlines:
    """Lease ids, sorted by deadline. Each operation takes about the same time with one lease as with a million."""

    def __init__(self) -> None:
        #: The store's time, as the last applied `AdvanceTime` command. Each command is a new object, so observers can detect it
        #: by identity. While there are no deadlines, the time is 0, so that snapshots need not contain it.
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
        """The earliest deadline among the leases whose countdown has started, or None if there is no such lease."""
        first: int | None = next(self._order.irange(_IDS), None)
        return None if first is None else first // _IDS

    def unstarted(self, count: int) -> list[int]:
        """Return the ids of up to `count` leases whose countdown has not started, lowest id first."""
        return _leases(self._order.irange(0, _IDS - 1), count)

    def expired(self, count: int) -> list[int]:
        """Return the ids of up to `count` leases whose deadline is before the store's time, earliest deadline first."""
        return _leases(self._order.irange(_IDS, self.time.time_ms * _IDS - 1), count)


def _leases(numbers: Iterable[int], count: int) -> list[int]:
    return [number % _IDS for number in islice(numbers, count)]
