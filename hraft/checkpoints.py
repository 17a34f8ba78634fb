"""Recognizes checkpoints: keys in which hraft records the progress of a job.

There are three kinds: the last completed period of a `once` job, the last run of a Celery beat task, and the counter of a rate
limit whose window is too long for a ttl. If a checkpoint is deleted or rolled back, a job can run twice. A checkpoint is an
ordinary key, so it can be told from a setting only by its name and value.

`checkpoint_position` decides which keys survive a restore (see `hraft.kv.restore`). So it must give the same result on all nodes,
whatever their version of Python, and it may only change with a new feature level.
"""

import re
from typing import Final

import msgspec

#: The checkpoint and the lock of a job have the job's name with this suffix.
JOB_SUFFIX: Final = b"/once"
PERIOD_CHARACTERS_COUNT: Final = 200
NUMBER: Final = re.compile(r"[0-9]+")
#: No counter and no record of a last run is longer. A longer value could exceed Python's limits for digits or nesting.
_CHECKPOINT_BYTES: Final = 600
_CONTROL_CHARACTER: Final = re.compile(r"[\x00-\x1f\x7f]")


def check_period(period: str) -> str:
    """Validate the name of a job's period, such as "2027-03", and return it unchanged.

    Raises ValueError if the name is too long, is not printable, or has no number. If it has several numbers, the first must have
    four or more digits, like a year. Otherwise later periods might not sort after it: "23:59" is followed by "00:00", and
    "31.12.2027" by "01.01.2028".
    """
    if len(period) > PERIOD_CHARACTERS_COUNT or not period.isprintable():
        raise ValueError(f"a period must have at most {PERIOD_CHARACTERS_COUNT} printable characters, unlike {period[:40]!r}")
    if not _can_be_ordered(period):
        way_out = "begin with the year, as in '2027-03-01 10:00', or use one number that increases, as in 'release-42'"
        raise ValueError(f"periods like {period!r} cannot be ordered: {way_out}")
    return period


def _can_be_ordered(period: str) -> bool:
    numbers = NUMBER.findall(period)
    return len(numbers) == 1 or (len(numbers) > 1 and len(numbers[0]) >= 4)


def is_comparable(stored: str, period: str) -> bool:
    """Return whether a stored value is a period in the same format as `period`, so that the two differ only in their numbers."""
    return len(stored) <= PERIOD_CHARACTERS_COUNT and NUMBER.split(stored) == NUMBER.split(period)


def numbers_of(period: str) -> list[int]:
    return [int(number) for number in NUMBER.findall(period)]


class _LastRun(msgspec.Struct):
    """The fields by which a last-run record of `hraft.contrib.celery` is recognized.

    They are repeated here because that module cannot be imported without Celery.
    """

    last_run_at: str
    total_run_count: int
    enable_utc: bool


def checkpoint_position(key: bytes, value: bytes) -> list[int] | None:
    """Return a list of numbers that compares greater as the checkpoint advances, or None if the key is not a checkpoint."""
    try:
        if b"/runs/" in key and value.startswith(b"{") and len(value) <= _CHECKPOINT_BYTES:
            return [msgspec.json.decode(value, type=_LastRun).total_run_count]
        if key.startswith(b"LIMITS:") and len(value) <= _CHECKPOINT_BYTES:
            return [int(value)]
        # The value "0" is not a checkpoint, because an ordinary setting such as `retry/once` may be switched from 1 to 0.
        if key.endswith(JOB_SUFFIX) and value != b"0":
            period = value.decode()
            if len(period) <= PERIOD_CHARACTERS_COUNT and _can_be_ordered(period) and not _CONTROL_CHARACTER.search(period):
                return numbers_of(period)
    except msgspec.DecodeError, ValueError:
        pass
    return None


def is_checkpoint(key: bytes, value: bytes) -> bool:
    return checkpoint_position(key, value) is not None


def is_as_far(key: bytes, value: bytes, other_value: bytes) -> bool:
    """Return whether `value` is a checkpoint, and `other_value` is not a later checkpoint of the same key."""
    position = checkpoint_position(key, value)
    return position is not None and position >= (checkpoint_position(key, other_value) or [])
