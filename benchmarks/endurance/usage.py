"""What processes and connections have used. Only for Linux."""

import gc
import os
import socket
import struct
import sys
from contextlib import suppress
from typing import NamedTuple

from benchmarks.processes import resident_mib

#: `tcpi_bytes_acked` and `tcpi_bytes_received` of `struct tcp_info`.
_TCP_INFO = struct.Struct("120xQQ")


class Usage(NamedTuple):
    memory_mib: float
    files_count: int

    def __str__(self) -> str:
        return f"{self.memory_mib:.0f} MiB and {self.files_count} files"


class Traffic(NamedTuple):
    sent_bytes: int = 0
    received_bytes: int = 0


def usage_of(pid: int) -> Usage:
    return Usage(resident_mib(pid), len(os.listdir(f"/proc/{pid}/fd")))


def own_usage() -> Usage:
    """Return the open files of this process, and the size of its Python objects.

    The memory of the process grows without a leak in hraft's clients: each thread of a crowd leaves freed memory in its arena,
    and the native threads of gRPC, which aetcd uses, keep most of a MiB in each round.
    """
    gc.collect()  # This also closes the sockets of abandoned responses.
    waiting: list[object] = gc.get_objects()
    sizes: dict[int, int] = {}
    while waiting:  # The collector lists only containers, and not all of them.
        found = waiting.pop()
        if id(found) not in sizes and found is not waiting and found is not sizes:
            sizes[id(found)] = 0 if isinstance(found, type) else sys.getsizeof(found, 0)
            waiting += gc.get_referents(found)
    return usage_of(os.getpid())._replace(memory_mib=sum(sizes.values()) / 2**20)


def traffic() -> dict[int, Traffic]:
    """Return the traffic of each open TCP connection of this process, by its inode."""
    found = {}
    for name in os.listdir("/proc/self/fd"):
        with suppress(OSError, struct.error):  # It is no TCP socket, or another thread has closed it.
            if os.readlink(f"/proc/self/fd/{name}").startswith("socket:"):
                with socket.fromfd(int(name), socket.AF_INET, socket.SOCK_STREAM) as copy:
                    info = copy.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _TCP_INFO.size)
                    found[os.fstat(copy.fileno()).st_ino] = Traffic(*_TCP_INFO.unpack(info))
    return found


def busiest_since(before: dict[int, Traffic]) -> Traffic:
    """For each direction, return the whole traffic of the connection that was busiest since an earlier call of `traffic`."""
    pairs = [(before.get(inode, Traffic()), now) for inode, now in traffic().items()] or [(Traffic(), Traffic())]
    _, sender = max(pairs, key=lambda pair: pair[1].sent_bytes - pair[0].sent_bytes)
    _, receiver = max(pairs, key=lambda pair: pair[1].received_bytes - pair[0].received_bytes)
    return Traffic(sender.sent_bytes, receiver.received_bytes)
