"""A file outside the log that records how far the log has reached, so that a start notices a missing end (docs/disk-format.md).

A log whose newest segment is gone, or is an earlier copy, is valid in itself. Only this file shows that it was longer.

The file names a batch only after that batch is durable, and the numbers of batches only grow. So every version of the file stays
true: it does no harm if a crash loses its last change, or if an earlier release continues the log without changing it.

The file is changed in place. A start syncs the log before it changes the file. The file is synced at each start and stop, and
when a new segment is created, before its first batch is acknowledged. Otherwise it is written without a sync: with
`commit.json`, up to five times a second, and a second after any other change.
"""

from __future__ import annotations

from zlib import crc32

import msgspec

from hraft.storage.files import FileSystem, replace_file, sync, write_all

LOG_END_NAME = "log-end.json"
#: The file is padded to one sector and changed in place, so that a change needs no free space and no sync of the directory.
_FILE_BYTES = 512


class LogEnd(msgspec.Struct, frozen=True):
    """The log of a node of this cluster had `batch` in `segment`, during the `start` with this number.

    The names of the other files are only for messages.
    """

    cluster_id: str
    batch: int = 0
    segment: str = ""
    oldest_segment: str = ""
    newest_snapshot: str = ""
    start: int = 0


def write_log_end(file_system: FileSystem, directory: str, end: LogEnd, is_durable: bool) -> None:
    """Bring the file up to date. A file that is missing, or has another size, is always replaced durably."""
    data = _encode(end)
    try:
        file = file_system.open(f"{directory}/{LOG_END_NAME}")
    except FileNotFoundError:
        pass
    else:
        try:
            found = file.read(0, len(data) + 1)
            if len(found) == len(data):
                if found != data:
                    write_all(file, 0, data)
                if is_durable:
                    sync(file)
                return
        finally:
            file.close()
    replace_file(file_system, directory, LOG_END_NAME, data)


def read_log_end(file_system: FileSystem, directory: str, cluster_id: str | None) -> LogEnd | None:
    """Return None if the file is missing or damaged, or belongs to another cluster than the given one."""
    try:
        file = file_system.open(f"{directory}/{LOG_END_NAME}")
    except FileNotFoundError:
        return None
    try:
        data = file.read(0, 2 * _FILE_BYTES)
    finally:
        file.close()
    try:
        end = msgspec.json.decode(data, type=LogEnd)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
        return None
    return end if data == _encode(end) and cluster_id in (None, end.cluster_id) else None


def _encode(end: LogEnd) -> bytes:
    head = msgspec.json.encode(end)[:-1]
    return (b'%b,"crc":"%08x"}\n' % (head, crc32(head))).ljust(_FILE_BYTES, b"\n")
