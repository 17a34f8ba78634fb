"""Whole numbers in the values of keys."""

from __future__ import annotations

import re
from decimal import Decimal
from typing import Final

#: Spaces around a number are ignored, such as the newline that `echo` adds.
_NUMBER: Final = re.compile(rb"\s*[+-]?[0-9]{1,1000}\s*")


# Both go through Decimal, because each process may have another limit for the digits of `int`, and replicas must not differ.


def number_in(value: bytes) -> int | None:
    """Return the whole number of up to 1,000 decimal digits in a value, or None."""
    return int(Decimal(value.decode())) if _NUMBER.fullmatch(value) else None


def value_of(number: int) -> bytes:
    return str(Decimal(number)).encode()
