"""Helpers for key ranges. Keys are sorted in byte order, and the `end` of a range is always exclusive.

In commands, `end` may be None, which selects only the key `start`.
"""

from typing import Final

#: The special `end` of a range that has no upper bound.
TO_THE_LAST: Final = b""


def prefix_end(prefix: bytes) -> bytes:
    """Return the end of the range that contains all keys with this prefix."""
    kept = prefix.rstrip(b"\xff")
    return kept[:-1] + bytes([kept[-1] + 1]) if kept else TO_THE_LAST


def is_within(key: bytes, start: bytes, end: bytes | None) -> bool:
    """Return whether `key` is in the range `[start, end)`. If `end` is None, the range contains only the key `start`."""
    return key == start if end is None else start <= key and (end == TO_THE_LAST or key < end)
