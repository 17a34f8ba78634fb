"""Downloads a backup from a running cluster, and verifies it."""

import os
from contextlib import closing, suppress
from io import BufferedReader, BytesIO, RawIOBase
from itertools import islice, pairwise
from typing import Any

from hraft.cli.backup.snapshot_files import has_store, opened
from hraft.cli.backup.store_copy import Copy, decode_store, read_copy
from hraft.cli.session import Session, is_without_leader
from hraft.client.client import Client
from hraft.client.drivers.blocking import run
from hraft.client.errors import Unavailable
from hraft.client.snapshot_download import SnapshotDownload
from hraft.errors import FormatUnknown, LogCorrupted
from hraft.raft.types import Snapshot
from hraft.storage.backup import BackupFile
from hraft.storage.files import DirectorySyncUnsupported, LocalFileSystem, sync_directory


def download_backup(session: Session, path: str) -> tuple[Snapshot, int, Copy | None]:
    """Download a backup to `path`, and return its snapshot metadata, its size in bytes, and its store if it has one.

    Raises LogCorrupted if verification shows that the backup could not be restored.
    """
    writing = BackupFile(LocalFileSystem(), path, is_shared=True)

    async def body(client: Client) -> Copy | None:
        with closing(await _begin_download(session, client)) as download:
            try:
                return _save_and_decode(download, writing)
            except Unavailable as error:
                session.fail(error, f"see the log of the node at {download.url}")

    try:
        copy = session.run(body)
        if copy is None and has_store(writing.temporary):
            # Decoding has failed. `read_copy` verifies the complete file first, so it raises a more accurate error.
            copy = read_copy(writing.temporary)
        return writing.complete(), writing.size_bytes, copy
    except BaseException:
        writing.abort()
        raise


async def _begin_download(session: Session, client: Client) -> SnapshotDownload:
    try:
        return await client._begin_snapshot()
    except Unavailable as error:
        # Check separately whether the cluster has no leader. The error does not show this, because the client times out before
        # the node stops waiting for a leader and rejects the request.
        if await is_without_leader(client, session):
            way_out = "start more of its nodes, or if they are lost, use `hraft recover` (docs/operate/backups.md#quorum-lost)"
            session.fail(error, f"the cluster has no leader: {way_out}")
        raise


def _save_and_decode(download: SnapshotDownload, writing: BackupFile) -> Copy | None:
    """Save the whole download, and return its store. Return None if it is invalid, or has the state of an application.

    The first lines are decoded while the node encodes the later ones.
    """
    file = BufferedReader(_SavingReader(download, writing))
    with suppress(LogCorrupted, FormatUnknown):
        # Skip the file's header and footer. The last line is never the first item of a pair.
        decoded = decode_store(line for line, _ in pairwise(islice(file, 1, None)))
        with opened(writing.temporary) as (_, layout):
            return Copy(layout.cluster_id, layout.snapshot.index, *decoded)
    while file.read1():
        pass
    return None


class _SavingReader(RawIOBase):
    """Reads a download, and appends each part to `writing` when it arrives."""

    def __init__(self, download: SnapshotDownload, writing: BackupFile) -> None:
        self._download = download
        self._writing = writing
        self._unread = BytesIO()

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any, /) -> int:
        if count := self._unread.readinto(buffer):
            return count
        part = run(self._download.read())
        self._writing.append(part)
        self._unread = BytesIO(part)
        return self._unread.readinto(buffer)


def sync_name(session: Session, file: str) -> None:
    """Make the name of a complete backup durable, or warn if its file system cannot do that."""
    try:
        sync_directory(LocalFileSystem(), os.path.dirname(file) or ".")
    except DirectorySyncUnsupported:
        session.warn(f"{file} is complete, but its file system cannot sync directories, so a power cut may still lose the file")
