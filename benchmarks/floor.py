"""Measure the physical lower limit of the write latency: the disk, and the round trip to another process.

A Raft write must be durable on a majority before it is acknowledged. This takes at least one `fdatasync` and one round trip.
"""

import os
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

#: Size of a batch with one small write.
_BATCH = b"x" * 240
_TIMES_COUNT = 500
_ECHO = """
import socket, sys
echo = socket.socket(fileno=int(sys.argv[1]))
peer, _ = echo.accept()
peer.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
while data := peer.recv(4096):
    peer.sendall(data)
"""


@dataclass(frozen=True)
class Floor:
    """Medians, in milliseconds."""

    fdatasync_ms: float
    round_trip_ms: float

    @property
    def total_ms(self) -> float:
        return self.fdatasync_ms + self.round_trip_ms

    def share(self, latency_ms: float) -> float:
        """Return the share of this limit in a latency, from 0 to 1."""
        return self.total_ms / latency_ms if latency_ms else 0.0

    def __str__(self) -> str:
        return f"one fdatasync {self.fdatasync_ms:.3f} ms, one round trip on loopback {self.round_trip_ms:.3f} ms"


def measure_floor(directory: str | None) -> Floor:
    """Measure the disk of `directory`; by default that of temporary files, which benchmarks use for data directories."""
    return Floor(_fdatasync_ms(directory), measure_round_trip_ms())


def _fdatasync_ms(directory: str | None) -> float:
    """Write small batches to a preallocated file, like the log."""
    with tempfile.TemporaryDirectory(dir=directory) as folder, (Path(folder) / "log").open("wb", buffering=0) as file:
        file.write(bytes(len(_BATCH) * _TIMES_COUNT))
        os.fsync(file.fileno())
        times = []
        for number in range(_TIMES_COUNT):
            began = time.perf_counter()
            os.pwrite(file.fileno(), _BATCH, number * len(_BATCH))
            os.fdatasync(file.fileno())
            times.append(1000 * (time.perf_counter() - began))
    return statistics.median(times)


def measure_round_trip_ms(expose: Callable[[int], int] = lambda port: port, count: int = _TIMES_COUNT) -> float:
    """Measure the round trip to a process that does nothing else. `expose` can put a proxy in front of its port."""
    with socket.create_server(("127.0.0.1", 0)) as listening:
        handle = listening.fileno()
        host, port = listening.getsockname()
        address = host, expose(port)
        command = [sys.executable, "-c", _ECHO, str(handle)]
        with subprocess.Popen(command, pass_fds=[handle]), socket.create_connection(address) as client:
            client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            times = []
            for _ in range(count):
                began = time.perf_counter()
                client.sendall(_BATCH)
                client.recv(4096)
                times.append(1000 * (time.perf_counter() - began))
    return statistics.median(times)
