"""Write backups to a file, or to a directory that keeps the newest ones.

A backup has the format of a snapshot file (docs/internals/disk-format.md).
"""

import secrets
from collections.abc import Iterable
from contextlib import suppress
from urllib.parse import quote

from hraft.raft.types import Snapshot
from hraft.storage.files import FileSystem, sync, sync_directory, write_all
from hraft.storage.snapshots import SNAPSHOT_NAME, snapshot_name, verified

#: The suffix of a backup that is not complete.
_WRITING = ".writing"


class BackupFile:
    """Writes a backup to a file, which gets its final name only when it is complete, verified and durable.

    Methods raise OSError if a write fails, and StorageFailed if fsync fails. Neither error has to stop the node, because a failed
    backup does not affect the Raft log.
    """

    def __init__(self, file_system: FileSystem, path: str, is_shared: bool = False) -> None:
        """Create the temporary file. If other processes may write to `path`, too, set `is_shared` to get a unique one."""
        self.size_bytes = 0
        self._file_system = file_system
        self._path = path
        #: The path of the file until it is complete.
        self.temporary = f"{path}.{secrets.token_hex(4)}{_WRITING}" if is_shared else f"{path}{_WRITING}"
        self._file = file_system.create(self.temporary)

    def append(self, data: bytes) -> None:
        """Append `data` to the file."""
        try:
            write_all(self._file, self.size_bytes, data)
        except OSError as error:
            # Add the file name, which an error from write(2) does not contain.
            raise OSError(error.errno, error.strerror, self.temporary) from error
        self.size_bytes += len(data)

    def complete(self) -> Snapshot:
        """Verify the temporary file and give it its final name, replacing any existing file.

        Return the metadata of the snapshot in the file. Raises LogCorrupted if the file is incomplete. The new name is
        durable only after the caller has synced the directory.
        """
        sync(self._file)
        self._file.close()
        snapshot = verified(self._file_system, self.temporary, None)
        self._file_system.rename(self.temporary, self._path)
        return snapshot

    def abort(self) -> None:
        """Remove the temporary file. Does nothing after `complete`."""
        self._file.close()
        with suppress(OSError):
            self._file_system.remove(self.temporary)


class BackupDirectory:
    """Writes backups of one node to a directory, and keeps only the newest `kept_count` of them. Not thread-safe.

    The files are named `<cluster id>.<node id>.<index>-<term>.jsonl`, with both ids percent-encoded. Several nodes and clusters
    may share the directory, because each node touches only its own files. The name contains the cluster id because a new cluster
    may have lower indexes than an old one, and its backups would otherwise be deleted as the oldest.
    """

    def __init__(self, file_system: FileSystem, path: str, cluster_id: str, node_id: str, kept_count: int) -> None:
        self._file_system = file_system
        self._path = path
        self._begin = f"{quote(cluster_id, safe='')}.{quote(node_id, safe='')}."
        self._kept_count = kept_count

    def write(self, snapshot: Snapshot, parts: Iterable[bytes]) -> str:
        """Write a backup, remove the oldest ones above the limit and return the path of the new one.

        Raises OSError, StorageFailed or LogCorrupted. No older backup is removed if the new one could not be written.
        """
        self._file_system.make_directory(self._path)
        self._remove_leftovers()
        path = f"{self._path}/{self._begin}{snapshot_name(snapshot.id)}"
        file = BackupFile(self._file_system, path)
        try:
            for part in parts:
                file.append(part)
            file.complete()
        except BaseException:
            file.abort()
            raise
        sync_directory(self._file_system, self._path)
        self._prune()
        return path

    def _prune(self) -> None:
        names = self._names()
        for name in names[: max(0, len(names) - self._kept_count)]:
            self._file_system.remove(f"{self._path}/{name}")
        sync_directory(self._file_system, self._path)

    def _names(self) -> list[str]:
        """Return the file names of this node's backups, oldest first."""
        return sorted(filter(self._is_own, self._file_system.listdir(self._path)))

    def _is_own(self, name: str) -> bool:
        """Return whether `name` is that of a backup of this node. The id of another node may begin with this node's id."""
        return name.startswith(self._begin) and SNAPSHOT_NAME.fullmatch(name[len(self._begin) :]) is not None

    def _remove_leftovers(self) -> None:
        """Remove temporary files of backups that were interrupted."""
        for name in self._file_system.listdir(self._path):
            if name.endswith(_WRITING) and self._is_own(name.removesuffix(_WRITING)):
                self._file_system.remove(f"{self._path}/{name}")
