"""Functions of `os` as storage needs them on Windows: threads share a file, which may be renamed or removed while it is open."""

from __future__ import annotations

import errno
import msvcrt
import os
import sys
import time
from collections import defaultdict
from contextlib import suppress
from threading import Lock

assert sys.platform == "win32"  # For the type checker.

#: A removed file can keep its name until it is closed. So it first gets a name with this end.
_REMOVED = ".hraft-removed"
#: Other programs, such as virus scanners, open files in a way that prevents a renaming. The node waits as for a slow disk.
_RETRY_SECONDS = (0.01, 0.03, 0.1, 0.3, *[0.5] * 60)
#: One for the position of each descriptor.
_position_locks: defaultdict[int, Lock] = defaultdict(Lock)


def open(path: str, flags: int, mode: int) -> int:  # noqa: A001
    """Open an existing file, or with O_CREAT a new one. It has the access list of its directory, and not `mode`."""
    import win32file

    access = win32file.GENERIC_READ | (win32file.GENERIC_WRITE if flags & (os.O_RDWR | os.O_WRONLY) else 0)
    sharing = win32file.FILE_SHARE_READ | win32file.FILE_SHARE_WRITE | win32file.FILE_SHARE_DELETE
    creation = win32file.CREATE_NEW if flags & os.O_CREAT else win32file.OPEN_EXISTING
    try:
        handle = win32file.CreateFile(os.fspath(path), access, sharing, None, creation, 0, None)
    except win32file.error as error:
        number = OSError(0, "", None, error.winerror).errno
        raise OSError(number, error.strerror if number == errno.EINVAL else os.strerror(number), path) from None
    return msvcrt.open_osfhandle(handle.Detach(), os.O_NOINHERIT)


def pread(descriptor: int, length: int, offset: int) -> bytes:
    with _position_locks[descriptor]:
        os.lseek(descriptor, offset, os.SEEK_SET)
        return os.read(descriptor, length)


def pwrite(descriptor: int, data: bytes | memoryview, offset: int) -> int:
    with _position_locks[descriptor]:
        os.lseek(descriptor, offset, os.SEEK_SET)
        return os.write(descriptor, data)


def listdir(path: str) -> list[str]:
    names = os.listdir(path)
    for name in names:
        if name.endswith(_REMOVED):  # It is still open, or a process was killed in `remove`.
            with suppress(OSError):
                os.remove(os.path.join(path, name))
    return [name for name in names if not name.endswith(_REMOVED)]


def remove(path: str) -> None:
    """The name is free at once, even if the file is open."""
    if not os.path.isfile(path):
        os.remove(path)
        return
    aside = os.path.join(os.path.dirname(path), os.urandom(8).hex() + _REMOVED)
    replace(path, aside)
    with suppress(FileNotFoundError, PermissionError):  # `listdir` in another thread may have been faster.
        os.remove(aside)


def replace(old: str, new: str) -> None:
    """`old` may be open. This fails if `new` stays open."""
    for seconds in _RETRY_SECONDS:
        try:
            return os.replace(old, new)
        except PermissionError:
            if os.path.isdir(new):
                raise
        time.sleep(seconds)
    raise PermissionError(errno.EACCES, "another program keeps the file open, or it is protected", old, None, new)


def lock(descriptor: int) -> None:
    """Lock a file until the descriptor is closed, or raise BlockingIOError."""
    try:
        msvcrt.locking(descriptor, msvcrt.LK_NBLCK, 1)
    except OSError as error:  # Wine sets no number.
        raise BlockingIOError(errno.EAGAIN, "the file is locked") from error
