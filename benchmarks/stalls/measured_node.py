"""`python -m benchmarks.stalls.measured_node DIRECTORY ...`: `twist ...` that records its long reactor turns in DIRECTORY/<pid>.

A turn is everything between two calls of `epoll_wait`: all that other clients and peers wait for. Its CPU time says what hraft
does in one go, and depends little on what else the machine does.
"""

import gc
import os
import select
import sys
import threading
import time
from pathlib import Path
from typing import Any, NamedTuple, TextIO

#: Shorter turns are not recorded.
RECORDED_SECONDS = 0.002


class Turn(NamedTuple):
    """One turn of a reactor; `ended_at` is a time of `time.monotonic`, which all processes of a machine share."""

    ended_at: float
    cpu_seconds: float
    #: The longest garbage collection in it, of any generation.
    collection_seconds: float


def read_turns(directory: Path, pid: int) -> list[Turn]:
    """Return the long turns that a process has recorded so far."""
    path = directory / str(pid)
    lines = path.read_text().split("\n")[:-1] if path.exists() else []
    return [Turn(*map(float, line.split())) for line in lines]


class _MeasuredPoller:
    """An epoll object that records how long its caller was busy between two polls."""

    def __init__(self, poller: select.epoll, record: TextIO) -> None:
        self._poller = poller
        self._record = record
        self._began_cpu = self._collection_seconds = self._collection_began = 0.0
        self._other_collections: list[Turn] = []
        gc.callbacks.append(self._collected)

    def _collected(self, phase: str, details: dict[str, int]) -> None:
        if phase == "start":
            self._collection_began = time.thread_time()
            return
        seconds = time.thread_time() - self._collection_began
        if threading.current_thread() is threading.main_thread():
            self._collection_seconds = max(self._collection_seconds, seconds)
        elif seconds >= RECORDED_SECONDS:  # The reactor waits for a collection in another thread, too.
            self._other_collections.append(Turn(time.monotonic(), seconds, seconds))

    def __getattr__(self, name: str) -> Any:
        return getattr(self._poller, name)

    def poll(self, timeout: float, maximum_count: int) -> list[tuple[int, int]]:
        """Wait for events, as `select.epoll.poll` does."""
        cpu_seconds = time.thread_time() - self._began_cpu
        if self._began_cpu and cpu_seconds >= RECORDED_SECONDS:
            print(*Turn(time.monotonic(), cpu_seconds, self._collection_seconds), file=self._record, flush=True)
        while self._other_collections:
            print(*self._other_collections.pop(), file=self._record, flush=True)
        events = self._poller.poll(timeout, maximum_count)
        self._began_cpu, self._collection_seconds = time.thread_time(), 0.0
        return events


def main(directory: str, *arguments: str) -> None:
    """Run `twist` on an epoll reactor that is measured."""
    from twisted.internet import epollreactor

    with Path(directory, str(os.getpid())).open("a") as record:
        epollreactor.epoll = lambda size: _MeasuredPoller(select.epoll(size), record)
        from twisted.application.twist._twist import Twist

        Twist.main(["twist", *arguments])


if __name__ == "__main__":
    main(*sys.argv[1:])
