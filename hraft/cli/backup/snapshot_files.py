"""Opens a snapshot or a backup file read-only, verifies it, and reads its lines."""

import os
from collections.abc import Iterator
from contextlib import contextmanager

from hraft.errors import LogCorrupted
from hraft.kv.snapshot import STORE_START
from hraft.kv.store import KeyValueStore
from hraft.storage.files import File, LocalFile, LocalFileSystem, unreadable_as_damage
from hraft.storage.snapshots import Layout, read_layout, read_lines, verify

#: How much of the first line is needed to recognize the key-value store.
_START_BYTES = 64


class ReadOnlyFileSystem(LocalFileSystem):
    """The local file system, with files that are opened read-only. Works on read-only media."""

    def open(self, path: str) -> File:
        return LocalFile(path, os.O_RDONLY)


def read_store(path: str) -> tuple[Layout, KeyValueStore]:
    """Read the store from a snapshot or a backup. Raises LogCorrupted."""
    with store_lines(path) as (layout, lines):
        return layout, KeyValueStore().restored(lines)


@contextmanager
def verified_lines(path: str) -> Iterator[tuple[Layout, Iterator[bytes]]]:
    """Verify a snapshot or backup file, and yield its layout and an iterator over its lines. Raises LogCorrupted."""
    with opened(path) as (file, layout):
        verify(file.read, layout, path)
        yield layout, read_lines(file.read, layout, path)


@contextmanager
def store_lines(path: str) -> Iterator[tuple[Layout, Iterator[bytes]]]:
    """Yield the same as `verified_lines`, for a file that must contain the key-value store. Raises LogCorrupted.

    The `with` block is expected to decode the lines as a key-value store. If it raises LogCorrupted, the error is replaced by one
    that names the file and the likely cause.
    """
    with verified_lines(path) as (layout, lines):
        try:
            yield layout, lines
        except LogCorrupted as error:
            if not has_store(path):
                problem = "has no key-value store, but the state of an application, which this command cannot read"
                raise LogCorrupted(f"{path} {problem}") from error
            raise LogCorrupted(f"{path}: {error}; if a later version of hraft wrote it, use that version") from error


def has_store(path: str) -> bool:
    """Return whether a snapshot or backup file contains the key-value store, as opposed to an application's own state."""
    with opened(path) as (file, layout), unreadable_as_damage(path):
        return STORE_START.match(file.read(layout.lines_start, _START_BYTES)) is not None


@contextmanager
def opened(path: str) -> Iterator[tuple[File, Layout]]:
    file = ReadOnlyFileSystem().open(path)
    try:
        yield file, read_layout(file.read, file.size(), path)
    finally:
        file.close()
