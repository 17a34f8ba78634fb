"""Avoids long garbage collection pauses on a node with many clients.

A garbage collection pauses the process, and visits up to 90 objects for each connection. With 7,000 gRPC clients, a full
collection takes longer than the election timeout.

Tuning Python's collection thresholds cannot prevent such pauses. The thresholds count allocations minus deallocations, so while
clients connect and disconnect, the young generation can grow until it contains the objects of all clients. In addition, Python
3.14.0 to 3.14.4 visits old objects in every automatic collection.

So while a node has more than FEW_CLIENTS_COUNT connections and watches, it collects only the youngest generation, ten times a
second. As a fallback, it runs a full collection when Python has allocated more than twice the expected number of memory blocks.
The expected number is the number of blocks that remained after the previous fallback collection, plus an allowance that grows
with the peak number of clients.

The fallback has two limits:

- It counts blocks and not bytes. Before Twisted 26.10, only a garbage collection frees the memory of a closed TLS connection.
  With those versions, aborted downloads of large responses can occupy hundreds of MiB before the fallback runs.
- It does not work with PYTHONMALLOC=malloc, because Python then counts no blocks.
"""

import gc
import sys
import sysconfig
from collections.abc import Callable
from math import inf
from typing import Final

from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger

_log = Logger("hraft.server.garbage")

#: Automatic garbage collection is disabled while the node has more clients (connections plus watches) than this.
FEW_CLIENTS_COUNT: Final = 500
#: How often the clients are counted. With many clients, each count is followed by a collection of the young generation (except in
#: free-threaded Python), which visits only the objects that were created during the last interval.
INTERVAL_SECONDS: Final = 0.1
#: How often the allocated memory blocks are counted. The more memory the process uses, the longer the count takes.
MEMORY_INTERVAL_SECONDS: Final = 10.0
#: The approximate number of memory blocks for each connection or watch.
CLIENT_BLOCKS_COUNT: Final = 150
#: A full collection runs when the number of allocated memory blocks exceeds the expected number by this factor.
GROWTH_FACTOR: Final = 2
#: False in free-threaded Python, where every garbage collection is a full collection.
_HAS_GENERATIONS = not sysconfig.get_config_var("Py_GIL_DISABLED")


class CollectionSchedule:
    """Decides when this process collects garbage. Use it only in a process that runs nothing but a node.

    With few clients, Python's automatic collection is enabled. With many clients, only the young generation is collected. That is
    enough, because closed connections are freed by reference counting. If memory usage grows nevertheless, a full collection
    runs, even though it may cause a long pause.
    """

    def __init__(self, clock: IReactorTime, clients_count: Callable[[], int]) -> None:
        self._clock = clock
        self._clients_count = clients_count
        #: The highest number of clients so far. The expected memory usage is based on this peak, so that clients that disconnect
        #: and return are not mistaken for memory growth.
        self._most_clients_count = 0
        #: The number of allocated memory blocks at startup, or after the last full collection that this object ran.
        self._live_blocks_count = 0
        self._memory_checked_at = 0.0
        #: The time from which `ticked` runs the next check. It is infinite before `start`, and while a timer runs the checks.
        self._due_at = inf

    def start(self) -> None:
        """Start the periodic checks, which continue until the process exits.

        There is no `stop`: a node that is shutting down still has its clients, and must avoid long pauses as well.
        """
        self._live_blocks_count = sys.getallocatedblocks()
        self._memory_checked_at = self._clock.seconds()
        self._due_at = self._memory_checked_at + INTERVAL_SECONDS

    def ticked(self) -> None:
        """Run the next check if it is due. Call this on every Raft tick.

        With few clients, the ticks trigger the checks, because a separate timer would wake an idle process. With many clients, a
        timer takes over. The ticks end when the node stops or is removed, and that must not leave the collector disabled.
        """
        if self._clock.seconds() >= self._due_at:
            self._check()

    def _check(self) -> None:
        clients_count = self._clients_count()
        self._most_clients_count = max(self._most_clients_count, clients_count)
        if clients_count <= FEW_CLIENTS_COUNT:
            self._due_at = self._clock.seconds() + INTERVAL_SECONDS
            gc.enable()
        else:
            self._due_at = inf
            self._clock.callLater(INTERVAL_SECONDS, self._check)
            gc.disable()
            if _HAS_GENERATIONS:
                gc.collect(0)
        now = self._clock.seconds()
        if now - self._memory_checked_at >= MEMORY_INTERVAL_SECONDS:
            self._memory_checked_at = now
            self._collect_if_grown(clients_count)

    def _collect_if_grown(self, clients_count: int) -> None:
        # This check runs even with few clients. A full collection is short then, and it updates `_live_blocks_count`, so that the
        # memory of the stored keys counts as expected usage from then on.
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
                "(clients={clients_count}, blocks_before={before}, blocks_after={after}): "
                "docs/reference/performance.md#garbage-collection",
                pause_ms=round(1000 * (self._clock.seconds() - began_at)),
                clients_count=clients_count,
                before=blocks_count,
                after=self._live_blocks_count,
            )
