"""Reserve ports for nodes on this machine, also against other test processes.

The port of a stopped node is free, but must not be given to another test or chaos command.
"""

import os
import random
import socket
import tempfile
from functools import cache
from itertools import chain
from pathlib import Path

from hraft.operating_system import IS_POSIX
from hraft.operating_system.files import lock_for_process, user_id
from hraft.operating_system.network import allow_address_reuse

#: Below the range of ports for outgoing connections.
PORTS = range(20_000, 30_000)
#: Blocks have their own range, because the single ports of a long test run leave no gap for a block in `PORTS`.
BLOCK_PORTS = range(30_000, 32_000)

_claimed: set[int] = set()


def free_ports(count: int) -> list[int]:
    """Return this number of free ports."""
    return [free_port_block(1) for _ in range(count)]


def free_port_block(count: int) -> int:
    """Return the first of a block of consecutive ports. Raises RuntimeError if no such block is free."""
    ports = PORTS if count == 1 else BLOCK_PORTS
    starts = range(ports.start, ports.stop - count + 1, count)
    offset = random.SystemRandom().randrange(len(starts))
    for first in chain(starts[offset:], starts[:offset]):
        if all(_claim(port) and _is_free(port) for port in range(first, first + count)):
            return first
    raise RuntimeError(f"no block of {count} ports is free between {ports[0]} and {ports[-1]}")


def _claim(port: int) -> bool:
    """Reserve ports until this process ends. File locks do not work within a process, so it also remembers its own ports."""
    if port in _claimed:
        return False
    try:
        os.lseek(_claims(), port, os.SEEK_SET)
        if IS_POSIX:
            os.lockf(_claims(), os.F_TLOCK, 1)
        else:
            lock_for_process(_claims())
    except OSError:
        return False
    _claimed.add(port)
    return True


@cache
def _claims() -> int:
    """An empty file in which the lock of byte n reserves port n."""
    path = Path(tempfile.gettempdir(), f"hraft-ports-{user_id()}")
    return os.open(path, os.O_RDWR | os.O_CREAT, 0o600)


def _is_free(port: int) -> bool:
    try:
        for family, host in ((socket.AF_INET, "127.0.0.1"), (socket.AF_INET, "0.0.0.0"), (socket.AF_INET6, "::")):
            with socket.socket(family) as probe:
                allow_address_reuse(probe)
                probe.bind((host, port))
    except OSError:
        return False
    return True
