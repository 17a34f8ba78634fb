"""What processes and connections have used. Only for Linux."""

from __future__ import annotations

import ctypes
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
#: An estimate of the size of a small object. Python only counts them.
_BLOCK_BYTES = 100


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


class _MallocInfo(ctypes.Structure):
    """`struct mallinfo2` of glibc."""

    _fields_ = (
        ("unused_first", 4 * ctypes.c_size_t),
        ("mapped_bytes", ctypes.c_size_t),
        ("unused_middle", 2 * ctypes.c_size_t),
        ("allocated_bytes", ctypes.c_size_t),
        ("unused_last", 2 * ctypes.c_size_t),
    )


def own_usage() -> Usage:
    """Return the memory that this process has allocated and not freed. Without glibc, return the resident memory.

    The resident memory grows for a long time without any leak: each thread of a crowd leaves freed memory in its arena.
    """
    gc.collect()  # This also closes the sockets of abandoned responses.
    usage, read_info = usage_of(os.getpid()), getattr(ctypes.CDLL(None), "mallinfo2", None)
    if read_info is None:
        return usage
    read_info.restype = _MallocInfo
    info = read_info()
    return usage._replace(memory_mib=(info.allocated_bytes + info.mapped_bytes + sys.getallocatedblocks() * _BLOCK_BYTES) / 2**20)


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
