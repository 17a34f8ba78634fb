"""The spellings of switches, percentages and numbers in feature flags. Nothing in this module is public.

`hraft put` uses them too, so this module must work without the extra `openfeature`.
"""

import re
from contextlib import suppress
from math import isfinite

#: The variant for each spelling of a boolean that typed settings accept.
SWITCHES = {
    **dict.fromkeys(("true", "on", "yes", "1", "y", "t"), "on"),
    **dict.fromkeys(("false", "off", "no", "0", "n", "f"), "off"),
}
#: 100 %, in hundredths of a percent.
WHOLE = 10_000
_PERCENTAGE = re.compile(r"([0-9]{1,3}(?:\.[0-9]{1,2})?|\.[0-9]{1,2})\s*%")
_NUMBER = re.compile(r"[-+]?([0-9]+(\.[0-9]*)?|\.[0-9]+)([eE][-+]?[0-9]+)?")


def weight_of(text: str) -> int | None:
    """Return a percentage in hundredths of a percent, and None for any other text."""
    match = _PERCENTAGE.fullmatch(text)
    if match is None or (weight := round(float(match[1]) * 100)) > WHOLE:
        return None
    return weight


def number_of(text: str) -> int | float | None:
    if not _NUMBER.fullmatch(text) or not isfinite(float(text)):
        return None
    with suppress(ValueError):
        return int(text)
    return float(text)
