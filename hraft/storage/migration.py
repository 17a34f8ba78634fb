"""Converts the small files that earlier releases wrote to their current formats (docs/internals/disk-format.md#migration).

`migrate` runs when a node opens its data directory. Each step replaces or removes one file atomically, and does nothing if it has
run before, so the next start completes a migration that a crash has interrupted.

`read_converted` converts a file in memory. So commands that only read a directory, and a node whose disk is too full for the
migration, get the same content as after the migration.
"""

import os
from collections.abc import Callable
from contextlib import suppress

import msgspec

from hraft.storage.files import FileSystem, replace_file, sync_directory
from hraft.storage.storage import INDEX_NANOSECONDS, PAST_TIME_INDEX

_FILE_BYTES = 64 * 1024
#: How far the modification time of a new file may be behind the clock.
_FILE_TIME_TOLERANCE_SECONDS = 60
#: The beginning of a `copied` reason that does not prove that the directory is a copy. hraft 0.2 also stored this reason if a
#: node had merely restarted after a power failure.
_UNCERTAIN_COPY = "another process is running as node"
#: A damaged file is not converted. Its reader decides what the damage means.
_DECODING_ERRORS = (msgspec.DecodeError, UnicodeDecodeError, RecursionError)


class _Start(msgspec.Struct):
    start: int
    copied: str = ""


class _Restored(msgspec.Struct, omit_defaults=True):
    cluster_id: str
    last_index: int
    recovered_from: str = ""
    restored_at_seconds: int | msgspec.UnsetType | None = msgspec.UNSET


class _Superseded(msgspec.Struct):
    by: str
    is_final: bool = False


def migrate(file_system: FileSystem, directory: str) -> None:
    """Durably convert the files of a locked data directory. Raises OSError if a write fails."""
    for name in _CONVERSIONS:
        try:
            stored = _read(f"{directory}/{name}")
            converted = _converted(directory, name, stored)
        except OSError:
            continue
        if converted != stored:
            replace_file(file_system, directory, name, converted)


def remove_provisional_shutdown(file_system: FileSystem, directory: str) -> None:
    """Durably remove superseded.json if hraft 0.6 wrote it. Raises OSError if the removal fails.

    Call this only if the node starts without --join. For a file of that release, which lacks `is_final`, such a start means that
    the operator has chosen to continue with this directory's data.
    """
    path = f"{directory}/superseded.json"
    try:
        record = msgspec.json.decode(_read(path), type=_Superseded)
    except (OSError, *_DECODING_ERRORS):
        return
    if not record.is_final:
        file_system.remove(path)
        sync_directory(file_system, directory)


def read_converted(directory: str, name: str) -> bytes:
    """Return the content of a small file in its current format, without changing the file. Raises OSError."""
    return _converted(directory, name, _read(f"{directory}/{name}"))


def _read(path: str) -> bytes:
    with open(path, "rb") as file:
        return file.read(_FILE_BYTES)


def _converted(directory: str, name: str, stored: bytes) -> bytes:
    if name in _CONVERSIONS:
        with suppress(*_DECODING_ERRORS):
            return _CONVERSIONS[name](f"{directory}/{name}", stored)
    return stored


def _without_uncertain_copy(path: str, stored: bytes) -> bytes:
    """Drop a `copied` reason of hraft 0.2 that proves nothing. The node may then start, and its peers check it again."""
    record = msgspec.json.decode(stored, type=_Start)
    if not record.copied.startswith(_UNCERTAIN_COPY):
        return stored
    return msgspec.json.encode({"start": record.start}) + b"\n"


def _with_time_of_restore(path: str, stored: bytes) -> bytes:
    """Add `restored_at_seconds`, which hraft 0.7 did not write."""
    record = msgspec.json.decode(stored, type=_Restored)
    if record.restored_at_seconds is not msgspec.UNSET:
        return stored
    record.restored_at_seconds = _time_of_restore(record.last_index, os.path.getmtime(path))
    return msgspec.json.encode(record) + b"\n"


def _time_of_restore(last_index: int, written_at_seconds: float) -> int | None:
    """Return the Unix time of a restore, or None if `last_index` does not represent a time.

    A restore derives its index from the clock, with two exceptions. An application's state machine keeps its indexes, which are
    far below any time. If the clock was behind, the restore adds a gap of several hours to the old index, so the result lies
    after the modification time of restored.json. That second case goes unnoticed if the file was later copied without its
    modification time.
    """
    seconds = last_index * INDEX_NANOSECONDS // 1_000_000_000
    if last_index <= PAST_TIME_INDEX or seconds > written_at_seconds + _FILE_TIME_TOLERANCE_SECONDS:
        return None
    return seconds


#: For each file name, a function that takes the file's path and content, and returns the content in the current format.
_CONVERSIONS: dict[str, Callable[[str, bytes], bytes]] = {
    "start.json": _without_uncertain_copy,
    "restored.json": _with_time_of_restore,
}
