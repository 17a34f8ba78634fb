"""Marks: keys without a lease in which hraft notes how far something has come.

They are the last period of `once`, the last runs of Celery beat, and counters of rate limits that are too long for a ttl. If one
is deleted or set back, a job runs twice. Only their names and values tell them from settings, so each spared one is reported.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import Final

import msgspec

from hraft.cli.store.key_files.entries import Warn, quoted
from hraft.client.client import Client
from hraft.client.recipes.once import check_period

_NUMBER: Final = re.compile(rb"[0-9]+")
_NAMED_COUNT: Final = 5


class _LastRun(msgspec.Struct):
    """The fields that identify a value of `hraft.contrib.celery`, which cannot be imported without Celery."""

    last_run_at: str
    total_run_count: int
    enable_utc: bool


def _position(key: bytes, value: bytes) -> list[int] | None:
    """Return numbers that grow as a mark advances, or None for any other key."""
    try:
        if b"/runs/" in key and value.startswith(b"{"):
            return [msgspec.json.decode(value, type=_LastRun).total_run_count]
        if key.startswith(b"LIMITS:"):
            return [int(value)]
        if key.endswith(b"/once") and value != b"0":  # A setting such as `retry/once` can be switched from 1 to 0.
            check_period(value.decode())
            return [int(number) for number in _NUMBER.findall(value)]
    except (msgspec.DecodeError, ValueError, RecursionError):
        pass
    return None


def is_mark(key: bytes, value: bytes) -> bool:
    return _position(key, value) is not None


def report_marks(keys: Sequence[bytes], outcome: str, way_out: str, warn: Warn) -> None:
    """Warn that a command has spared these marks, if there are any."""
    if keys:
        more = f" and {len(keys) - _NAMED_COUNT:,} more" if len(keys) > _NAMED_COUNT else ""
        names = ", ".join(map(quoted, keys[:_NAMED_COUNT]))
        warn(f"keys that look like marks of `once`, Celery beat or rate limits are {outcome}: {names}{more}; {way_out}")


async def without_passed_marks(client: Client, values: Mapping[bytes, bytes], warn: Warn) -> dict[bytes, bytes]:
    """Return the keys of a file, except for the marks that have come at least as far in the store."""
    kept, passed = dict(values), []
    for key, value in values.items():
        position = _position(key, value)
        if position is None or (stored := await client.get(key)) is None:
            continue
        if (_position(key, stored.value) or []) >= position:
            del kept[key]
            passed += [key] if stored.value != value else []
    report_marks(passed, "not set back", "`hraft put` sets them", warn)
    return kept
