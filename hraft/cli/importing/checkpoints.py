"""Protects job checkpoints from an import, and reports the checkpoints that a command has skipped.

A checkpoint is a key that records a job's progress, such as the last period of `hraft once`. If it is deleted or set back, the
job may run twice.
"""

from collections.abc import Mapping, Sequence
from typing import Final

from hraft.checkpoints import is_as_far, is_checkpoint
from hraft.cli.printing import Warn, quoted
from hraft.client.client import Client

_NAMED_COUNT: Final = 5


def report_checkpoints(keys: Sequence[bytes], outcome: str, way_out: str, warn: Warn) -> None:
    """Warn that a command has skipped the job checkpoints `keys`, if there are any.

    `outcome` describes what happened to them, such as "not pruned". `way_out` tells the user how to change them anyway.
    """
    if keys:
        more = f" and {len(keys) - _NAMED_COUNT:,} more" if len(keys) > _NAMED_COUNT else ""
        names = ", ".join(map(quoted, keys[:_NAMED_COUNT]))
        warn(f"keys that look like checkpoints of `once`, Celery beat or rate limits are {outcome}: {names}{more}; {way_out}")


async def without_stale_checkpoints(client: Client, values: Mapping[bytes, bytes], warn: Warn) -> dict[bytes, bytes]:
    """Return the file's keys without the job checkpoints whose stored progress is equal to the file's or ahead of it."""
    kept, passed = dict(values), []
    for key, value in values.items():
        if not is_checkpoint(key, value) or (stored := await client.get(key)) is None:
            continue
        if is_as_far(key, stored.value, value):
            del kept[key]
            passed += [key] if stored.value != value else []
    report_checkpoints(passed, "not set back", "`hraft put` sets them", warn)
    return kept
