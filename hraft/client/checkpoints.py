"""Recognizes checkpoints: keys in which hraft records the progress of a job. The manual also calls them marks.

They are the last period of `once`, the last runs of Celery beat, and counters of rate limits that are too long for a ttl. If a
checkpoint is deleted or set back, a job runs twice. Only its name and its value distinguish a checkpoint from a setting.
"""

from __future__ import annotations

import re
from typing import Final

import msgspec

from hraft.client.transactions import to_text

PERIOD_CHARACTERS_COUNT: Final = 200
NUMBER: Final = re.compile(r"[0-9]+")


def check_period(period: str) -> str:
    """Return a period unchanged. Raises ValueError if later ones would not be greater, as after "23:59" or "31.12.2027"."""
    if len(to_text(period, "a period")) > PERIOD_CHARACTERS_COUNT or not period.isprintable():
        raise ValueError(f"a period must have at most {PERIOD_CHARACTERS_COUNT} printable characters, unlike {period[:40]!r}")
    numbers = NUMBER.findall(period)
    if not numbers or (len(numbers) > 1 and len(numbers[0]) < 4):
        way_out = "begin with the year, as in '2027-03-01 10:00', or use one number that increases, as in 'release-42'"
        raise ValueError(f"periods like {period!r} cannot be ordered: {way_out}")
    return period


def numbers_of(period: str) -> list[int]:
    return [int(number) for number in NUMBER.findall(period)]


class _LastRun(msgspec.Struct):
    """The fields that identify a value of `hraft.contrib.celery`, which cannot be imported without Celery."""

    last_run_at: str
    total_run_count: int
    enable_utc: bool


def checkpoint_position(key: bytes, value: bytes) -> list[int] | None:
    """Return numbers that grow as a checkpoint advances, or None for any other key."""
    try:
        if b"/runs/" in key and value.startswith(b"{"):
            return [msgspec.json.decode(value, type=_LastRun).total_run_count]
        if key.startswith(b"LIMITS:"):
            return [int(value)]
        if key.endswith(b"/once") and value != b"0":  # A setting such as `retry/once` can be switched from 1 to 0.
            return numbers_of(check_period(value.decode()))
    except (msgspec.DecodeError, ValueError, RecursionError):
        pass
    return None


def is_checkpoint(key: bytes, value: bytes) -> bool:
    return checkpoint_position(key, value) is not None
