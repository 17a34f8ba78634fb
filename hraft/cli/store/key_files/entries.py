"""What the readers and writers of all formats have in common."""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeAlias

#: A key, its value, and its place in the file, such as "line 3". The place is empty if the key describes it.
Entry: TypeAlias = tuple[bytes, bytes, str]
#: Reports something that is left out, or that other programs read differently.
Warn: TypeAlias = Callable[[str], None]


class Omitted(bytes):
    """An empty value in a file that cannot tell it from one that was left out."""


class Incomplete(str):
    """A warning that the file has only a part of the keys of its source."""


def quoted(key: str | bytes) -> str:
    """Return the beginning of a key for a message."""
    return repr((key if isinstance(key, str) else key.decode("utf-8", "replace"))[:80])


def text_of(key: str, value: bytes) -> str:
    """Return a value for a file in which editors may change the line ends. Raises ValueError."""
    text = value.decode("utf-8", "replace")
    if text.encode() != value or "\r" in text or "\0" in text:
        raise ValueError(f"the value of {quoted(key)} is not text, or has line ends of Windows; use --format json")
    return text
