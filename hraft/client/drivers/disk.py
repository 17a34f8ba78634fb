"""`RealDisk`: access to the cache files of mirrors, which several threads and processes may read and replace at once."""

import errno
import os
import stat
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from time import monotonic, sleep

from hraft.client.drivers.descriptors import refers_to
from hraft.client.drivers.forks import delaying_forks
from hraft.operating_system import IS_LINUX
from hraft.operating_system.files import (
    O_BINARY,
    O_NOFOLLOW,
    fsync,
    lock_for_process,
)

#: The longest time that a writer waits for another writer's lock. It also limits how long a fork waits for a read or write in
#: progress.
PATIENCE_SECONDS = 1.0
_LOOK_SECONDS = 0.005
_MODE = 0o600
_FLAGS = os.O_WRONLY | os.O_CREAT | O_BINARY | O_NOFOLLOW
#: A thread lock for each process id and lock file. A file lock belongs to the whole process, so it does not exclude that
#: process's other threads. The process id is in the key so that a forked child does not use its parent's locks.
_thread_locks: dict[tuple[int, str], threading.Lock] = {}


class RealDisk:
    """See `hraft.client.drivers.interface.Disk`."""

    def read(self, path: str) -> bytes | None:
        with delaying_forks(PATIENCE_SECONDS):
            return _read(path)

    def update(self, path: str, change: Callable[[bytes | None], bytes | None]) -> None:
        path = os.path.realpath(path)
        with suppress(FileNotFoundError):
            _check_regular(path)
        with _locked(f"{path}.lock") as check_lock, delaying_forks(PATIENCE_SECONDS):
            if (content := change(_read(path))) is not None:
                check_lock()
                _replace(path, content)


def _check_regular(path: str) -> None:
    """Raise OSError unless `path` is a regular file. A device must not be replaced, and reading a pipe would block."""
    if not stat.S_ISREG(os.stat(path).st_mode):
        raise OSError(errno.EINVAL, "it is not a regular file")


def _read(path: str) -> bytes | None:
    try:
        _check_regular(path)
        with open(path, "rb", buffering=0) as file:
            return file.readall()
    except FileNotFoundError:
        return None


@contextmanager
def _created(path: str, flags: int = 0) -> Iterator[Callable[[], int]]:
    """Open or create a file for writing, and yield a function that checks and returns its file descriptor.

    An application that daemonizes can close the descriptor while a writer waits for the lock or the disk (see `descriptors`).
    The function then raises OSError, so that a new file of the application with the same number is not written or closed.

    The file is unbuffered, because a forked child would inherit a buffer and could flush it a second time.
    """

    def checked_descriptor() -> int:
        if identity is not None and not refers_to(descriptor, identity):
            raise OSError(errno.EBADF, "the program has closed the file")
        return descriptor

    identity: os.stat_result | None = None
    with delaying_forks(PATIENCE_SECONDS):
        descriptor = os.open(path, _FLAGS | flags, _MODE)
    try:
        if IS_LINUX:  # Other systems do not promise stable inode numbers on file systems such as FAT.
            identity = os.fstat(descriptor)
        # Set the mode again, because the umask may have removed bits. This can fail on file systems without modes.
        with suppress(OSError):
            os.fchmod(descriptor, _MODE)
        yield checked_descriptor
    finally:
        os.close(checked_descriptor())


@contextmanager
def _locked(path: str) -> Iterator[Callable[[], object]]:
    """Lock a file, and yield a function that raises OSError if the application has closed the file, and so released the lock."""
    deadline, busy = monotonic() + PATIENCE_SECONDS, OSError(errno.EBUSY, "another writer holds its lock")
    thread_lock = _thread_locks.setdefault((os.getpid(), path), threading.Lock())
    if not thread_lock.acquire(timeout=PATIENCE_SECONDS):
        raise busy
    try:
        with _created(path) as checked_descriptor:
            while True:
                try:
                    lock_for_process(checked_descriptor())
                    break
                except BlockingIOError, PermissionError:
                    if monotonic() >= deadline:
                        raise busy from None
                    sleep(_LOOK_SECONDS)
            yield checked_descriptor
    finally:
        thread_lock.release()


def _replace(path: str, content: bytes) -> None:
    # All writers use the same temporary name, so a file left by a killed writer is removed at the next replacement.
    temporary = f"{path}.new"
    with suppress(FileNotFoundError):
        os.unlink(temporary)
    try:
        with _created(temporary, os.O_EXCL) as checked_descriptor:
            rest = memoryview(content)
            while rest:
                rest = rest[os.write(checked_descriptor(), rest) :]
            fsync(checked_descriptor())
        os.replace(temporary, path)
    except BaseException:
        with suppress(OSError):
            os.unlink(temporary)
        raise
