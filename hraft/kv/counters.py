"""Parses and formats values that hold a decimal integer, for the increment operation."""

import re
from decimal import Decimal
from typing import Final

_NUMBER: Final = re.compile(rb"[+-]?[0-9]{1,1000}")


# `number_in` and `value_of` convert through `Decimal`. Python limits the number of digits in conversions between `int` and `str`,
# and that limit can differ between processes, but all replicas must compute the same result.


def number_in(value: bytes) -> int | None:
    """Parse a value as a decimal integer of up to 1,000 digits. Return None if the value is anything else."""
    # Ignore whitespace around the number, such as the newline that `echo` adds. `split` skips a million spaces faster than
    # `strip` or a regular expression does.
    words = value.split(None, 1)
    return int(Decimal(words[0].decode())) if len(words) == 1 and _NUMBER.fullmatch(words[0]) else None


def value_of(number: int) -> bytes:
    return str(Decimal(number)).encode()
