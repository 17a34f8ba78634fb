"""A simulated disk, on which a crash can lose, tear or reorder the writes that were not fsynced.

The disk can also be full, fail operations, or have missing files. For every file and directory, it stores the current content,
the content as of the last fsync, and the changes since that fsync.
"""

import errno
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from posixpath import dirname
from typing import TypeAlias

#: The size of a disk sector. A crash can tear a write only at a sector boundary.
SECTOR_BYTES = 512

#: Decides what survives a crash. `choose(low, high)` returns an integer from `low` to `high - 1`. The crash loses the most data
#: if the result is `low`, and the least if it is `high - 1`.
Choose: TypeAlias = Callable[[int, int], int]
#: A fault injection hook, which is called before a disk operation such as a read, a write or an fsync. It receives the name and
#: the path of the operation, and may raise OSError or PowerCut.
Fault: TypeAlias = Callable[[str, str], None]


class PowerCut(Exception):
    """The machine lost power. The process does nothing more, not even cleanup."""


@dataclass(slots=True)
class _Inode:
    """A file. Each item of `changes` is `(offset, data)` for a write, or `(size, None)` for a truncation."""

    current: bytearray = field(default_factory=bytearray)
    synced: bytearray = field(default_factory=bytearray)
    changes: list[tuple[int, bytes | None]] = field(default_factory=list)
    #: The number of items at the start of `changes` whose fsync failed. As on Linux, a later fsync does not write these changes.
    #: They may still survive a crash that happens before the next successful fsync.
    failed_count: int = 0

    def change(self, offset: int, data: bytes | None) -> None:
        _apply(self.current, offset, data)
        self.changes.append((offset, data))

    def sync(self) -> None:
        for offset, data in self.changes[self.failed_count :]:
            _apply(self.synced, offset, data)
        self.changes.clear()
        self.failed_count = 0

    def sync_failed(self) -> None:
        self.failed_count = len(self.changes)

    def after_crash(self, choose: Choose) -> bytearray:
        """Return the file's content after a crash.

        Each sector written since the last fsync is either lost, or intact, or, if it extends the file, filled with zeros.
        `choose` decides which.
        """
        found = bytearray(self.synced)
        for offset, data in self.changes:
            if data is None:
                if choose(0, 2):
                    _apply(found, offset, None)
                continue
            for start, part in _sectors(offset, data):
                choice = choose(0, 3)
                if choice == 2:
                    _apply(found, start, part)
                elif choice == 1 and start + len(part) > len(found):
                    found.extend(bytes(start + len(part) - len(found)))
        return found


@dataclass(slots=True)
class _Directory:
    """The files in a directory, by name. Each item of `changes` maps names to their new files, or to None for a removal."""

    current: dict[str, _Inode] = field(default_factory=dict)
    synced: dict[str, _Inode] = field(default_factory=dict)
    changes: list[dict[str, _Inode | None]] = field(default_factory=list)
    #: Whether an fsync of the parent has made this directory durable.
    is_durable: bool = False

    def change(self, names: dict[str, _Inode | None]) -> None:
        _rename(self.current, names)
        self.changes.append(names)

    def sync(self) -> None:
        for names in self.changes:
            _rename(self.synced, names)
        self.changes.clear()

    def after_crash(self, choose: Choose) -> dict[str, _Inode]:
        found = dict(self.synced)
        for names in self.changes:
            if choose(0, 2):
                _rename(found, names)
        return found


class SimulatedDisk:
    """Implements `hraft.storage.files.FileSystem`. The directory `root` exists from the beginning."""

    def __init__(self, root: str = "node", fault: Fault | None = None) -> None:
        self.root = root
        self.fault = fault
        #: Set by the fault injector when it has made a disk operation fail, or has removed log files from a running node. The
        #: node is then expected to stop. The flag is cleared by the crash, after which the disk works again.
        self.has_failed = False
        #: The maximum size of all files together; None for no limit.
        self.capacity_bytes: int | None = None
        self._directories = {root: _Directory(is_durable=True)}

    # --- FileSystem ------------------------------------------------------------------------------

    def make_directory(self, path: str) -> None:
        self._begin("make_directory", path)
        self._directory(dirname(path))
        self._directories.setdefault(path, _Directory())

    def listdir(self, path: str) -> list[str]:
        self._begin("listdir", path)
        return sorted(self._directory(path).current)

    def create(self, path: str) -> SimulatedFile:
        self._begin("create", path)
        directory = self._directory(dirname(path))
        inode = directory.current.get(path.rpartition("/")[2])
        if inode is None:
            inode = _Inode()
            directory.change({path.rpartition("/")[2]: inode})
        else:
            inode.change(0, None)
        return SimulatedFile(self, path, inode)

    def open(self, path: str) -> SimulatedFile:
        self._begin("open", path)
        return SimulatedFile(self, path, self._inode(path))

    def rename(self, old: str, new: str) -> None:
        self._begin("rename", new)
        if dirname(old) != dirname(new):
            raise OSError(errno.EXDEV, "renaming between directories is not simulated", new)
        inode = self._inode(old)
        self._directory(dirname(old)).change({old.rpartition("/")[2]: None, new.rpartition("/")[2]: inode})

    def remove(self, path: str) -> None:
        self._begin("remove", path)
        self._inode(path)
        self._directory(dirname(path)).change({path.rpartition("/")[2]: None})

    def fsync_directory(self, path: str) -> None:
        self._begin("fsync_directory", path)
        self._directory(path).sync()
        for name, directory in self._directories.items():
            if dirname(name) == path:
                directory.is_durable = True

    # --- for tests and the simulator -------------------------------------------------------------

    def after_crash(self, choose: Choose) -> SimulatedDisk:
        """Return a copy of the disk as it may be found after a power cut. This disk does not change."""
        copy = SimulatedDisk(self.root)
        survivors: dict[int, _Inode] = {}
        for path, directory in sorted(self._directories.items()):
            if not directory.is_durable and not choose(0, 2):
                continue
            names = {}
            for name, inode in sorted(directory.after_crash(choose).items()):
                if id(inode) not in survivors:
                    content = inode.after_crash(choose)
                    survivors[id(inode)] = _Inode(bytearray(content), content)
                names[name] = survivors[id(inode)]
            copy._directories[path] = _Directory(dict(names), names, is_durable=True)
        return copy

    def contents(self) -> dict[str, bytes]:
        """Return the current content of every file by path."""
        return {
            f"{path}/{name}": bytes(inode.current)
            for path, directory in sorted(self._directories.items())
            for name, inode in sorted(directory.current.items())
        }

    def put(self, path: str, data: bytes) -> None:
        """Create or replace a file, and make it durable at once. Tests use this to plant a damaged file, for example."""
        directory = self._directories.setdefault(dirname(path), _Directory(is_durable=True))
        directory.change({path.rpartition("/")[2]: _Inode(bytearray(data), bytearray(data))})
        directory.sync()

    def move_away(self, path: str) -> None:
        """Remove a file from its directory until the next crash, as if an operator moved it away and later moved it back.

        Open handles to the file keep working.
        """
        del self._directory(dirname(path)).current[path.rpartition("/")[2]]

    def _begin(self, operation: str, path: str) -> None:
        if self.fault is not None:
            self.fault(operation, path)

    def _directory(self, path: str) -> _Directory:
        if path not in self._directories:
            raise FileNotFoundError(errno.ENOENT, "no such directory", path)
        return self._directories[path]

    def _inode(self, path: str) -> _Inode:
        inode = self._directory(dirname(path)).current.get(path.rpartition("/")[2])
        if inode is None:
            raise FileNotFoundError(errno.ENOENT, "no such file", path)
        return inode

    def _possible_growth(self, inode: _Inode, end: int) -> int:
        """Return how many bytes a file can grow towards the size `end` without exceeding the disk's capacity."""
        growth = max(0, end - len(inode.current))
        if self.capacity_bytes is None:
            return growth
        used = sum(len(inode.current) for directory in self._directories.values() for inode in directory.current.values())
        return min(growth, max(0, self.capacity_bytes - used))


class SimulatedFile:
    """An open file. Implements `hraft.storage.files.File`."""

    def __init__(self, disk: SimulatedDisk, path: str, inode: _Inode) -> None:
        self.path = path
        self._disk = disk
        self._inode = inode

    def size(self) -> int:
        return len(self._inode.current)

    def is_at_path(self) -> bool:
        return self._disk._inode(self.path) is self._inode

    def read(self, offset: int, length: int) -> bytes:
        self._disk._begin("read", self.path)
        return bytes(self._inode.current[offset : offset + length])

    def write(self, offset: int, data: bytes | memoryview) -> int:
        self._disk._begin("write", self.path)
        end = min(offset + len(data), len(self._inode.current) + self._disk._possible_growth(self._inode, offset + len(data)))
        if data and end <= offset:
            raise OSError(errno.ENOSPC, "the simulated disk is full", self.path)
        self._inode.change(offset, bytes(data[: end - offset]))
        return end - offset

    def truncate(self, size: int) -> None:
        self._disk._begin("truncate", self.path)
        self._inode.change(size, None)

    def fdatasync(self) -> None:
        self._sync("fdatasync")

    def fsync(self) -> None:
        self._sync("fsync")

    def _sync(self, operation: str) -> None:
        try:
            self._disk._begin(operation, self.path)
        except OSError:
            self._inode.sync_failed()
            raise
        self._inode.sync()

    def close(self) -> None:
        """Do nothing: close does not imply fsync."""


def _apply(content: bytearray, offset: int, data: bytes | None) -> None:
    if data is None:
        del content[offset:]
        content.extend(bytes(offset - len(content)))
        return
    content.extend(bytes(max(0, offset - len(content))))
    content[offset : offset + len(data)] = data


def _rename(names: dict[str, _Inode], changes: dict[str, _Inode | None]) -> None:
    for name, inode in changes.items():
        if inode is None:
            names.pop(name, None)
        else:
            names[name] = inode


def _sectors(offset: int, data: bytes) -> Iterator[tuple[int, bytes]]:
    """Split a write into its sectors."""
    start = offset
    while start < offset + len(data):
        end = min(offset + len(data), (start // SECTOR_BYTES + 1) * SECTOR_BYTES)
        yield start, data[start - offset : end - offset]
        start = end
