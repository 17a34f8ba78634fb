"""Keeps long garbage collections away from a node with many clients.

A collection stops the process, and visits up to 90 objects for each connection. With 7,000 gRPC clients, a full collection takes
longer than the election timeout.

Python's thresholds cannot prevent that. They count allocations minus deallocations, so while clients come and go, the young
generation can grow to contain all clients. And Python 3.14.0 to 3.14.4 visits old objects in each automatic collection.
"""

from __future__ import annotations

import gc
import sys
import sysconfig
from collections.abc import Callable
from typing import Final

from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger

_log = Logger()

#: With more connections and watches than this, automatic collections are off.
FEW_CLIENTS_COUNT: Final = 500
#: How often the clients are counted. A young collection visits only the objects that were created in this time.
INTERVAL_SECONDS: Final = 0.1
#: How often the allocated memory blocks are counted, which takes longer with more memory.
MEMORY_INTERVAL_SECONDS: Final = 10.0
#: The approximate number of memory blocks for each connection or watch.
CLIENT_BLOCKS_COUNT: Final = 150
#: A full collection is due when the node has this many times the expected blocks.
GROWTH_FACTOR: Final = 2
#: In free-threaded Python, each collection is a full one.
_HAS_GENERATIONS = not sysconfig.get_config_var("Py_GIL_DISABLED")


class CollectionSchedule:
    """Decides when this process collects garbage. Only for a process that runs nothing but a node.

    With few clients, Python decides. With many, only young objects are collected, because closed connections are freed by
    reference counting. If the memory still grows, a full collection follows, even if it causes a long pause.
    """

    def __init__(self, clock: IReactorTime, clients_count: Callable[[], int]) -> None:
        self._clock = clock
        self._clients_count = clients_count
        #: The highest number so far, so that clients that leave and return do not look like growth.
        self._most_clients_count = 0
        #: The blocks at the start, or after the last full collection of this schedule.
        self._live_blocks_count = 0
        self._memory_checked_at = 0.0

    def start(self) -> None:
        """Follow the schedule until the process ends. A node that stops still has its clients, and must not pause either."""
        self._live_blocks_count = sys.getallocatedblocks()
        self._memory_checked_at = self._clock.seconds()
        self._clock.callLater(INTERVAL_SECONDS, self._check)

    def _check(self) -> None:
        self._clock.callLater(INTERVAL_SECONDS, self._check)
        clients_count = self._clients_count()
        self._most_clients_count = max(self._most_clients_count, clients_count)
        if clients_count <= FEW_CLIENTS_COUNT:
            gc.enable()
        else:
            gc.disable()
            if _HAS_GENERATIONS:
                gc.collect(0)
        now = self._clock.seconds()
        if now - self._memory_checked_at >= MEMORY_INTERVAL_SECONDS:
            self._memory_checked_at = now
            self._collect_if_grown(clients_count)

    def _collect_if_grown(self, clients_count: int) -> None:
        # This also runs with few clients. The collection is short then, and records the blocks of the keys as expected ones.
        blocks_count = sys.getallocatedblocks()
        expected_count = self._live_blocks_count + CLIENT_BLOCKS_COUNT * self._most_clients_count
        if blocks_count <= GROWTH_FACTOR * expected_count:
            return
        began_at = self._clock.seconds()
        gc.collect()
        self._live_blocks_count = sys.getallocatedblocks()
        if clients_count > FEW_CLIENTS_COUNT:
            _log.warn(
                "paused for {pause_ms} ms to collect garbage, because the memory has grown "
                "(clients={clients_count}, blocks_before={before}, blocks_after={after}): docs/operating.md#garbage-collection",
                pause_ms=round(1000 * (self._clock.seconds() - began_at)),
                clients_count=clients_count,
                before=blocks_count,
                after=self._live_blocks_count,
            )
