"""Downloads a backup from a running cluster, and verifies it."""

import os

from hraft.cli.backup.snapshot_files import has_store
from hraft.cli.backup.store_copy import Copy, read_copy
from hraft.cli.session import Session, is_without_leader
from hraft.client.client import Client
from hraft.client.drivers.interface import NoResponse
from hraft.client.errors import Unavailable
from hraft.raft.types import Snapshot
from hraft.storage.backup import BackupFile
from hraft.storage.files import DirectorySyncUnsupported, LocalFileSystem, sync_directory


def download_backup(session: Session, path: str) -> tuple[Snapshot, int, Copy | None]:
    """Download a backup to `path`, and return its snapshot metadata, its size in bytes, and its store if it has one.

    Raises LogCorrupted if verification shows that the backup could not be restored.
    """
    writing = BackupFile(LocalFileSystem(), path, is_shared=True)

    async def body(client: Client) -> None:
        try:
            await client.snapshot(writing.append)
        except Unavailable as error:
            # Check separately whether the cluster has no leader. The error does not show this, because the client times out
            # before the node stops waiting for a leader and rejects the request.
            if await is_without_leader(client, session):
                way_out = (
                    "start more of its nodes, or if they are lost, use `hraft recover` (docs/operate/backups.md#quorum-lost)"
                )
                session.fail(error, f"the cluster has no leader: {way_out}")
            if isinstance(error.__cause__, NoResponse) and str(error).startswith("the download"):
                session.fail(error, f"see the log of the node at {session.caller.last_url}")
            raise

    try:
        session.run(body)
        copy = read_copy(writing.temporary) if has_store(writing.temporary) else None
        return writing.complete(), writing.size_bytes, copy
    except BaseException:
        writing.abort()
        raise


def sync_name(session: Session, file: str) -> None:
    """Make the name of a complete backup durable, or warn if its file system cannot do that."""
    try:
        sync_directory(LocalFileSystem(), os.path.dirname(file) or ".")
    except DirectorySyncUnsupported:
        session.warn(f"{file} is complete, but its file system cannot sync directories, so a power cut may still lose the file")
