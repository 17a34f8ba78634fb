"""Files with the rules of POSIX, as far as each system can have them. All functions raise OSError."""

from __future__ import annotations

import errno
import os
import shutil
import stat
import sys
from typing import NamedTuple

from hraft.operating_system import IS_POSIX

#: Windows cannot sync the names in a directory.
SURVIVES_POWER_CUT = IS_POSIX
#: On Windows, access lists say who may use a file, and hraft neither sets nor checks them.
HAS_MODES = IS_POSIX
#: Flags of `os.open` that only some systems have.
O_BINARY, O_NOFOLLOW, O_NONBLOCK = (getattr(os, name, 0) for name in ("O_BINARY", "O_NOFOLLOW", "O_NONBLOCK"))

if sys.platform == "win32":
    from hraft.operating_system import windows_files

    #: Has `open`, `pread`, `pwrite`, `listdir`, `replace` and `remove`.
    posix_calls = windows_files
    lock_for_descriptor = lock_for_process = windows_files.lock
else:
    import fcntl

    posix_calls = os

    def lock_for_descriptor(descriptor: int) -> None:
        """Lock a file until the descriptor is closed, or raise BlockingIOError."""
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)

    def lock_for_process(descriptor: int) -> None:
        """Lock a file, or raise BlockingIOError or PermissionError. A forked child does not share this lock."""
        fcntl.lockf(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)


def permissions_of(found: os.stat_result) -> int:
    """Return the permission bits of a file. Windows reports 666 for all, whatever their access lists say; there it is 600."""
    return stat.S_IMODE(found.st_mode) if HAS_MODES else 0o600


def fsync(descriptor: int) -> None:
    """Make a file or directory durable. On macOS, `os.fsync` leaves the data in the cache of the drive."""
    if IS_POSIX and (command := getattr(fcntl, "F_FULLFSYNC", None)) is not None:
        try:
            fcntl.fcntl(descriptor, command)
            return
        except OSError as error:
            # Some file systems lack it. After any other error, a second sync could report success for lost data.
            if error.errno not in (errno.ENOTSUP, errno.EINVAL, errno.ENOTTY):
                raise
    os.fsync(descriptor)


#: Only Linux has it.
fdatasync = getattr(os, "fdatasync", fsync)


def fsync_directory(path: str) -> None:
    """Make the names in a directory durable, if the system can."""
    if SURVIVES_POWER_CUT:
        descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
        try:
            fsync(descriptor)
        finally:
            os.close(descriptor)


def user_id() -> int:
    """Return the user of this process. On Windows it is 0, as is the owner of each file."""
    return os.geteuid() if IS_POSIX else 0


def copy_owner(found: os.stat_result, descriptor: int) -> None:
    """Give an open file the owner and the group of another one."""
    if IS_POSIX:
        os.fchown(descriptor, found.st_uid, found.st_gid)


class DiskSpace(NamedTuple):
    total_bytes: int
    #: What is available to this user.
    free_bytes: int
    has_free_inodes: bool


def disk_space(path: str) -> DiskSpace:
    """Return the space of the file system with this path."""
    if not IS_POSIX:
        usage = shutil.disk_usage(path)
        return DiskSpace(usage.total, usage.free, True)
    found = os.statvfs(path)
    return DiskSpace(found.f_blocks * found.f_frsize, found.f_bavail * found.f_frsize, bool(found.f_favail or not found.f_files))
