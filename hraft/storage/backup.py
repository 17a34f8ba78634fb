"""Write backups to a file, or to a directory that keeps the newest ones.

A backup has the format of a snapshot file (docs/disk-format.md).
"""

from __future__ import annotations

import os
import zlib
from codecs import BOM_UTF8, BOM_UTF16_BE, BOM_UTF16_LE
from collections.abc import Iterable
from contextlib import suppress
from gzip import BadGzipFile, GzipFile
from io import BufferedReader
from itertools import chain
from os.path import dirname
from typing import IO
from urllib.parse import quote

from hraft import limits
from hraft.errors import LogCorrupted
from hraft.raft.types import Snapshot
from hraft.storage.files import FileSystem, sync, sync_directory, write_all
from hraft.storage.snapshots import SNAPSHOT_NAME, snapshot_name, verified


class BackupFile:
    """Writes a backup to a file, which gets its final name only when it is complete, verified and durable.

    Methods raise OSError if a write fails and StorageFailed if fsync fails. The node does not have to stop, because its log is
    not affected.
    """

    def __init__(self, file_system: FileSystem, path: str) -> None:
        self.size_bytes = 0
        self._file_system = file_system
        self._path = path
        #: The path of the file until it is complete.
        self.temporary = f"{path}.writing"
        self._file = file_system.create(self.temporary)

    def append(self, data: bytes) -> None:
        """Append `data` to the file."""
        try:
            write_all(self._file, self.size_bytes, data)
        except OSError as error:
            # Errors of write(2) do not contain the file name.
            raise OSError(error.errno, error.strerror, self.temporary) from error
        self.size_bytes += len(data)

    def complete(self) -> Snapshot:
        """Verify the file and rename it, replacing an older one. Return its snapshot. Raises LogCorrupted if it is incomplete."""
        sync(self._file)
        self._file.close()
        snapshot = verified(self._file_system, self.temporary, None)
        self._file_system.rename(self.temporary, self._path)
        sync_directory(self._file_system, dirname(self._path) or ".")
        return snapshot

    def abort(self) -> None:
        """Remove the temporary file. Does nothing after `complete`."""
        self._file.close()
        with suppress(OSError):
            self._file_system.remove(self.temporary)


class BackupDirectory:
    """Writes backups of one node to a directory and keeps only the newest. Not thread-safe.

    The files are named `<cluster id>.<node id>.<index>-<term>.jsonl`, with both ids percent-encoded. Several nodes and clusters
    may share the directory: files of others are not touched. The name contains the cluster id because a new cluster may have
    lower indexes than an old one.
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
        self._prune()
        return path

    def _prune(self) -> None:
        names = self._names()
        for name in names[: max(0, len(names) - self._kept_count)]:
            self._file_system.remove(f"{self._path}/{name}")
        sync_directory(self._file_system, self._path)

    def _names(self) -> list[str]:
        """Return the file names of this node's backups, oldest first."""
        begin = self._begin
        names = self._file_system.listdir(self._path)
        return sorted(name for name in names if name.startswith(begin) and SNAPSHOT_NAME.fullmatch(name[len(begin) :]))

    def _remove_leftovers(self) -> None:
        """Remove temporary files of backups that were interrupted."""
        for name in self._file_system.listdir(self._path):
            if name.startswith(self._begin) and name.endswith(".writing"):
                self._file_system.remove(f"{self._path}/{name}")


# --- reading ----------------------------------------------------------------------------------------


_HEADER_START = b'{"format":'
_GZIP = b"\x1f\x8b"
#: The first bytes of files that are not read -> what they are, and the way out.
_FOREIGN = {
    b"\x28\xb5\x2f\xfd": "is compressed with zstd; decompress it first",
    b"\xfd7zXZ": "is compressed with xz; decompress it first",
    b"BZh": "is compressed with bzip2; decompress it first",
    b"PK\x03\x04": "is a zip file; unpack it first",
    BOM_UTF16_LE: "was saved as UTF-16; save it as UTF-8",
    BOM_UTF16_BE: "was saved as UTF-16; save it as UTF-8",
}


def is_original(path: str) -> bool:
    """Whether a file begins and ends like a backup. Otherwise it may have been compressed or edited: see `copy_original`."""
    with open(path, "rb") as file:
        begin = file.read(1)
        file.seek(-min(2, os.fstat(file.fileno()).st_size), os.SEEK_END)
        return begin == b"{" and file.read() == b"}\n"


def copy_original(source: BufferedReader | GzipFile, target: IO[bytes], name: str) -> None:
    """Copy a backup as it was before it was compressed with gzip, or before an editor changed its line ends.

    Byte order marks and empty lines are omitted, too. The checksum still covers the result. `name` is used in error messages.
    Raises LogCorrupted if the file cannot be read.
    """
    begin = source.peek(8)
    for signature, problem in _FOREIGN.items():
        if begin.startswith(signature):
            raise LogCorrupted(f"{name} {problem}")
    if begin.startswith(_GZIP):
        try:
            copy_original(GzipFile(fileobj=source), target, name)
        except (EOFError, BadGzipFile, zlib.error) as error:
            raise LogCorrupted(f"{name}: the compressed file is damaged or incomplete: {error}") from error
        return
    if begin.startswith(BOM_UTF8):
        source.read(len(BOM_UTF8))
    header = _read_header(source, name)
    for line in chain([header], source):
        kept = line.rstrip(b"\r\n")
        if kept:
            target.write(kept + b"\n")


def _read_header(source: BufferedReader | GzipFile, name: str) -> bytes:
    """Return the first line that is not empty, or no bytes if there is none. Raises LogCorrupted if it cannot be a header.

    A wrong file may be larger than the memory and have no line ends, so it must be refused before its lines are copied.
    """
    way_out = "pass a file that `hraft backup` wrote"
    while line := source.readline(limits.ENTRY_BYTES):
        if len(line) == limits.ENTRY_BYTES and not line.endswith(b"\n"):
            raise LogCorrupted(f"{name}: line 1 has no end within {limits.ENTRY_BYTES} bytes; {way_out}")
        if line.startswith(_HEADER_START):
            return line
        if line.rstrip(b"\r\n"):
            raise LogCorrupted(f"{name}: line 1 is not the header of a snapshot; {way_out}")
    return b""
