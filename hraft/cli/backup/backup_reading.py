"""Reads a backup that a user passes as a file or a stream, possibly compressed with gzip.

`hraft export --from-backup` needs no running node, and needs memory only for the keys that have the prefix. If the backup is
damaged, the command prints no keys.
"""

from __future__ import annotations

import os
import re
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

_DESCRIPTOR_NAME = re.compile(r"/dev/(stdin|stdout|stderr|fd/\d+)")


def is_stream(file: str) -> bool:
    """Return whether `file` is `-`, a pipe or a device, as opposed to a regular file or a path that does not exist.

    The name of a file descriptor, such as /dev/stdout, counts as a stream even if the shell has redirected it to a regular file.
    """
    if file == "-" or _DESCRIPTOR_NAME.fullmatch(os.path.normpath(file)):
        return True
    return os.path.exists(file) and not os.path.isfile(file)


@contextmanager
def seekable(file: str, directory: str | None = None) -> Iterator[str]:
    """Yield the path of a regular, uncompressed file with the backup, so that the backup can be read twice.

    If `file` is a stream, or was compressed or changed by an editor, the original backup is first written to a temporary file.
    That file is placed next to `directory` if possible.
    """
    if not is_stream(file) and is_original(file):
        yield file
        return
    name = "stdin" if file == "-" else file
    beside = directory and os.path.dirname(os.path.abspath(os.path.expanduser(directory)))
    # Use the system's temporary directory if the parent of `directory` is not writable. That is usual when `directory` is the
    # root of a volume.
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


def values_without_lease(file: str, prefix: bytes, revision: int | None) -> dict[bytes, bytes]:
    """Verify a whole backup, and return the values of its keys that begin with `prefix` and have no lease.

    With `revision`, return the values as of that revision. Raises HraftError and OSError.
    """
    with seekable(file) as path, store_lines(path) as (_, lines):
        try:
            records = decode_prefix(lines, prefix, revision)
        except RevisionCompacted as error:
            way_out = "use the first backup after that revision, or the last one before it without --revision"
            raise HraftError(f"{'stdin' if file == '-' else file}: {error}; {way_out}") from error
    return {key: record.value for key, record in records.items() if not record.lease}
