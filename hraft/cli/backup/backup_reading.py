"""Reads a backup as a user passes it: as a file or a stream, and perhaps compressed."""

from __future__ import annotations

import os
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from io import BufferedReader
from typing import cast

from hraft.cli.backup.data_directory import store_lines
from hraft.errors import FormatUnknown, HraftError, LogCorrupted, RevisionCompacted
from hraft.kv.snapshot import decode_prefix
from hraft.storage.backup import copy_original, is_original


def is_stream(file: str) -> bool:
    """Whether this is `-`, a pipe or a device, and not a regular or missing file."""
    return file == "-" or file.startswith("/dev/") or (os.path.exists(file) and not os.path.isfile(file))


@contextmanager
def seekable(file: str, directory: str | None = None) -> Iterator[str]:
    """Yield the name of a backup that can be read twice. A stream or a changed file is copied, preferably next to `directory`."""
    if not is_stream(file) and is_original(file):
        yield file
        return
    name = "stdin" if file == "-" else file
    beside = directory and os.path.dirname(os.path.abspath(os.path.expanduser(directory)))
    # If the directory is the root of a volume, its parent is usually not writable.
    with tempfile.NamedTemporaryFile(
        dir=beside if beside and os.access(beside, os.W_OK) else None, prefix=".hraft-restore-"
    ) as copy:
        with nullcontext(cast(BufferedReader, sys.stdin.buffer)) if file == "-" else open(file, "rb") as stream:
            copy_original(stream, copy, name)
        copy.flush()
        try:
            yield copy.name
        except (LogCorrupted, FormatUnknown) as error:
            raise type(error)(str(error).replace(copy.name, name)) from error


def lasting_values(file: str, prefix: bytes, revision: int | None) -> dict[bytes, bytes]:
    """Return the keys with a prefix that do not expire, after checking the whole backup. Raises HraftError and OSError."""
    with seekable(file) as path, store_lines(path) as (_, lines):
        try:
            records = decode_prefix(lines, prefix, revision)
        except RevisionCompacted as error:
            way_out = "use the first backup after that revision, or the last one before it without --revision"
            raise HraftError(f"{'stdin' if file == '-' else file}: {error}; {way_out}") from error
    return {key: record.value for key, record in records.items() if not record.lease}
