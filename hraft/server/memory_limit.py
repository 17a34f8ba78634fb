"""How much memory this process may use, and how a node divides it among the store, the log and the buffers of clients."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path, PurePosixPath

import msgspec

from hraft import limits
from hraft.operating_system.processes import memory_limits_bytes

_MIB = 1024 * 1024
#: A follower that receives a snapshot has two stores. The third share is for what the allocator cannot return.
_STORE_COPIES_COUNT = 3
#: The interpreter, and the history and the sessions of the store, whose limits are the same on all nodes.
_FIXED_BYTES = 160 * _MIB
#: Beyond the memory of a small node, there is one connection for each of these amounts.
_SMALL_NODE_BYTES, _CONNECTION_BYTES = 1024 * _MIB, 64 * 1024


class MemoryShares(msgspec.Struct, frozen=True):
    """Upper bounds for the parts of a node that grow. Each part also has a limit of its own, which may be lower."""

    memory_bytes: int
    #: Whether the files of the log and the snapshots are in memory, too (--inmem).
    has_files: bool = False

    @property
    def quota_bytes(self) -> int:
        """The largest store that is safe, in whole MiB."""
        rest_bytes = self.memory_bytes - _FIXED_BYTES - min(self.memory_bytes // 3, 1024 * _MIB)
        safe_bytes = max(rest_bytes // _STORE_COPIES_COUNT, self.memory_bytes // 32) // (4 if self.has_files else 1)
        return max(1, safe_bytes // _MIB) * _MIB

    @property
    def log_bytes(self) -> int:
        """The entries between two snapshots."""
        return self.memory_bytes // 24

    @property
    def buffer_bytes(self) -> int:
        """The requests and responses of all clients."""
        return self.memory_bytes // 12

    @property
    def connections_count(self) -> int:
        """The connections of clients."""
        return max(limits.HTTP_CONNECTIONS_LEAST_COUNT, (self.memory_bytes - _SMALL_NODE_BYTES) // _CONNECTION_BYTES)


def memory_limit_bytes(root: Path = Path("/")) -> int:
    """Return the lowest limit of the machine, the control groups and the process. `root` contains proc and sys."""
    found = [sys.maxsize, *_cgroup_limits(root), *memory_limits_bytes()]
    return min(limit for limit in found if limit > 0)


def _cgroup_limits(root: Path) -> Iterator[int]:
    """Yield the limits of this process's control group and of its parents, in cgroups v1 and v2.

    In a container, the root of the hierarchy may be the own group, under a path that does not exist there.
    """
    try:
        lines = (root / "proc/self/cgroup").read_text("utf-8", "surrogateescape").splitlines()
    except OSError:
        return
    for line in lines:
        controllers, _, path = line.partition(":")[2].partition(":")
        if controllers and "memory" not in controllers.split(","):
            continue
        mount, name = ("sys/fs/cgroup/memory", "memory.limit_in_bytes") if controllers else ("sys/fs/cgroup", "memory.max")
        group = PurePosixPath(path.lstrip("/"))
        for folder in (group, *group.parents):
            with suppress(OSError, ValueError):  # Without a limit, the file is missing or contains "max".
                yield int((root / mount / folder / name).read_text("ascii"))
