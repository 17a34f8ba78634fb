"""Windows replacements for the `os` functions that the storage code uses.

They provide the POSIX behaviour that storage relies on: several threads can share an open file, and a file can be renamed or
removed while it is open.
"""

import errno
import msvcrt
import os
import sys
import time
from collections import defaultdict
from contextlib import suppress
from threading import Lock

assert sys.platform == "win32"  # For the type checker.

#: On Windows, a deleted file can keep its name until it is closed. So `remove` first renames the file to a random name with this
#: suffix, which frees the original name.
_REMOVED = ".hraft-removed"
#: The delays between attempts to rename a file. Other programs, such as virus scanners, open files in a way that blocks renaming.
#: To the rest of the node, the wait looks like a slow disk.
_RETRY_SECONDS = (0.01, 0.03, 0.1, 0.3, *[0.5] * 60)
#: One lock per file descriptor, so that no other thread moves the file position between a seek and its read or write.
_position_locks: defaultdict[int, Lock] = defaultdict(Lock)


def open(path: str, flags: int, mode: int) -> int:  # noqa: A001
    """Open an existing file, or create a new file if `flags` contains O_CREAT. Return the file descriptor.

    `mode` is ignored: a new file inherits the access control list of its directory.
    """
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
        # Delete the files that `remove` has left behind, because they were still open or because the process was killed.
        if name.endswith(_REMOVED):
            with suppress(OSError):
                os.remove(os.path.join(path, name))
    return [name for name in names if not name.endswith(_REMOVED)]


def remove(path: str) -> None:
    """Remove a file. Its name can be reused immediately, even if the file is still open."""
    if not os.path.isfile(path):
        os.remove(path)
        return
    aside = os.path.join(os.path.dirname(path), os.urandom(8).hex() + _REMOVED)
    replace(path, aside)
    with suppress(FileNotFoundError, PermissionError):  # `listdir` in another thread may have deleted the renamed file already.
        os.remove(aside)


def replace(old: str, new: str) -> None:
    """Rename `old` to `new`, replacing any existing file.

    `old` may be open. If `new` is open, retry for about 30 seconds, and raise PermissionError if it stays open. A node stops
    after that error, and its data is not damaged.
    """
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
    except OSError as error:  # Catch every OSError, because Wine sets no errno when the file is locked.
        raise BlockingIOError(errno.EAGAIN, "the file is locked") from error
