"""Finds the memory limit of this process, and divides that memory among the store, the log and the client buffers."""

import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path, PurePosixPath

import msgspec

from hraft import limits
from hraft.operating_system.processes import memory_limits_bytes

_MIB = 1024 * 1024
#: The memory must hold this many times the size of the store. A follower holds two stores while it receives a snapshot, and the
#: third share covers freed memory that the allocator cannot return to the system.
_STORE_COPIES_COUNT = 3
#: The memory set aside for the interpreter, and for the store's history and sessions. It is a constant because the limits on
#: history and sessions are the same on all nodes.
_FIXED_BYTES = 160 * _MIB
#: The connection limit is one connection for every _CONNECTION_BYTES of memory beyond the first _SMALL_NODE_BYTES, but at least
#: `limits.HTTP_CONNECTIONS_LEAST_COUNT`.
_SMALL_NODE_BYTES, _CONNECTION_BYTES = 1024 * _MIB, 64 * 1024


class MemoryShares(msgspec.Struct, frozen=True):
    """Divides `memory_bytes` into upper bounds for the parts of a node that can grow.

    The log, the buffers and the connections also have limits of their own, which may be lower. --quota-mib overrides the bound
    for the store.
    """

    memory_bytes: int
    #: Whether the log and snapshot files are kept in memory instead of on disk (--inmem).
    has_files: bool = False

    @property
    def quota_bytes(self) -> int:
        """The largest size of the store that safely fits into memory, in bytes, rounded down to whole MiB."""
        rest_bytes = self.memory_bytes - _FIXED_BYTES - min(self.memory_bytes // 3, 1024 * _MIB)
        safe_bytes = max(rest_bytes // _STORE_COPIES_COUNT, self.memory_bytes // 32) // (4 if self.has_files else 1)
        return max(1, safe_bytes // _MIB) * _MIB

    @property
    def log_bytes(self) -> int:
        """The total size of new log entries at which the next snapshot is due at the latest.

        Regardless of --snapshot-entries, a node takes a snapshot when its log has grown by 64 MiB. If the store was larger than
        that at the last snapshot, the log may grow to the size of the store instead. This value, 1/24 of the memory, limits both
        cases. At a restart, the node has to apply all log entries since the last snapshot.
        """
        return self.memory_bytes // 24

    @property
    def buffer_bytes(self) -> int:
        """The limit on the buffered requests and responses of all clients. Small buffers do not count (`hraft.http.memory`)."""
        return self.memory_bytes // 12

    @property
    def connections_count(self) -> int:
        """The limit on the number of client connections."""
        return max(limits.HTTP_CONNECTIONS_LEAST_COUNT, (self.memory_bytes - _SMALL_NODE_BYTES) // _CONNECTION_BYTES)


def memory_limit_bytes(root: Path = Path("/")) -> int:
    """Return the lowest of the memory limits of the machine, the cgroups and the process (`ulimit -v` and `ulimit -d`).

    `root` is the directory in which to look for proc/ and sys/.
    """
    found = [sys.maxsize, *_cgroup_limits(root), *memory_limits_bytes()]
    return min(limit for limit in found if limit > 0)


def _cgroup_limits(root: Path) -> Iterator[int]:
    """Yield the memory limits of this process's cgroup and of its ancestors, for both cgroups v1 and v2.

    In a container, the path in /proc/self/cgroup may not exist, because the process's own cgroup is mounted as the root of the
    hierarchy. Its limit is still found, because the root is one of the ancestors.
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
