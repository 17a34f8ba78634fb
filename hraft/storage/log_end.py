"""The file log-end.json, which records how far the log has reached (docs/internals/disk-format.md).

A starting node uses the file to detect that the end of its log is missing. The log alone cannot show that: it still looks valid
if its newest segment file was deleted, or was replaced with an older copy.

The file refers to a batch (one write to the log) only after that batch is durable, and batch numbers only increase. So an
outdated version of the file is still a correct lower bound. It does no harm if a crash loses the last update of the file.

The file is overwritten in place. At startup, the node syncs the log before it updates the file.

The file is synced when the node starts or stops, or finds that a data file is lost. It is also synced when a new segment is
created, before the first batch in that segment is acknowledged. Routine updates are not synced. They happen together with each
write of `commit.json`, up to five times a second, and within about a second after any other change of the log.

So the node cannot detect the loss of entries that the file does not cover yet, or that an older copy replaces both the log and
this file (docs/operate/backups.md#damaged-files). The node then starts without these entries, and can help to elect a leader
that lacks acknowledged writes. A member that has applied such a write stops serving requests, keeps its files, and raises the
alarm `state_differs`. The alarm can be delayed by up to ten minutes. It is never raised if a snapshot from the leader replaces
the member's data first.

A crash or a power failure does not lose acknowledged writes by itself. But if a faulty disk or a script then destroys the last
entries, the node may not notice. This only affects entries from the second before a crash, or from about half a minute before a
power failure.
"""

from zlib import crc32

import msgspec

from hraft.storage.files import FileSystem, replace_file, sync, write_all

LOG_END_NAME = "log-end.json"
#: The file is padded to the size of one disk sector and overwritten in place. So an update needs neither free disk space nor a
#: sync of the directory.
_FILE_BYTES = 512


class LogEnd(msgspec.Struct, frozen=True):
    """The content of log-end.json: how far the log had reached when the file was written.

    `batch` is the number of the last batch (one write to the log), and `segment` is the name of the log file that contains it.
    `start` is the node's start counter at that time. The file names in `oldest_segment` and `newest_snapshot` are used only in
    error messages.
    """

    cluster_id: str
    batch: int = 0
    segment: str = ""
    oldest_segment: str = ""
    newest_snapshot: str = ""
    start: int = 0


def write_log_end(file_system: FileSystem, directory: str, end: LogEnd, is_durable: bool) -> None:
    """Write `end` to log-end.json, and sync the file if `is_durable` is true.

    The file is overwritten in place. If it is missing or has an unexpected size, it is replaced and always synced.
    """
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
    """Read log-end.json. Return None if the file is missing or damaged, or belongs to a cluster other than `cluster_id`.

    If `cluster_id` is None, any cluster is accepted.
    """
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
    except msgspec.DecodeError, UnicodeDecodeError, RecursionError:
        return None
    return end if data == _encode(end) and cluster_id in (None, end.cluster_id) else None


def _encode(end: LogEnd) -> bytes:
    head = msgspec.json.encode(end)[:-1]
    return (b'%b,"crc":"%08x"}\n' % (head, crc32(head))).ljust(_FILE_BYTES, b"\n")
