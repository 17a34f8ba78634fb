"""Protects the checkpoints of jobs from an import, and reports each checkpoint that a command has spared."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

from hraft.cli.store.key_files.entries import Warn, quoted
from hraft.client.checkpoints import checkpoint_position
from hraft.client.client import Client

_NAMED_COUNT: Final = 5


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
        position = checkpoint_position(key, value)
        if position is None or (stored := await client.get(key)) is None:
            continue
        if (checkpoint_position(key, stored.value) or []) >= position:
            del kept[key]
            passed += [key] if stored.value != value else []
    report_marks(passed, "not set back", "`hraft put` sets them", warn)
    return kept
