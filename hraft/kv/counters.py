"""Whole numbers in the values of keys."""

from __future__ import annotations

import re
from decimal import Decimal
from typing import Final

_NUMBER: Final = re.compile(rb"[+-]?[0-9]{1,1000}")


# Both go through Decimal, because each process may have another limit for the digits of `int`, and replicas must not differ.


def number_in(value: bytes) -> int | None:
    """Return the whole number of up to 1,000 decimal digits in a value, or None."""
    # Spaces around it are ignored, such as the newline that `echo` adds. `split` skips a million of them faster than `strip`
    # or a regular expression.
    words = value.split(None, 1)
    return int(Decimal(words[0].decode())) if len(words) == 1 and _NUMBER.fullmatch(words[0]) else None


def value_of(number: int) -> bytes:
    return str(Decimal(number)).encode()
