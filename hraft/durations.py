"""Parses human-readable durations, such as 90s or 1h30m, for settings and command-line options."""

import re

DURATION_EXAMPLES = "30, 90s, 5m, 1h30m or PT5M"

_UNIT_SECONDS = {"w": 604_800, "d": 86_400, "h": 3600, "m": 60, "s": 1, "ms": 0.001}
_NUMBER = r"(?:[0-9]{1,30}(?:\.[0-9]{0,30})?|\.[0-9]{1,30})"
_WITH_UNITS = re.compile("".join(rf"(?:(?P<{unit}>{_NUMBER}) ?{unit} ?)?" for unit in _UNIT_SECONDS))
#: ISO 8601 durations, such as PT90M. Years and months are not accepted, because they have no fixed length.
_ISO_8601 = re.compile(
    rf"p(?:(?P<w>{_NUMBER})w)?(?:(?P<d>{_NUMBER})d)?"
    rf"(?:t(?=.)(?:(?P<h>{_NUMBER})h)?(?:(?P<m>{_NUMBER})m)?(?:(?P<s>{_NUMBER})s)?)?"
)
_CLOCK = re.compile(r"(?P<h>[0-9]{1,9}):(?P<m>[0-5][0-9])(?::(?P<s>[0-5][0-9](?:\.[0-9]{1,30})?))?")


def parse_seconds(text: str) -> float:
    """Return the seconds of a duration such as 30, 90s, 1h30m, 01:30:00 or PT90M.

    Raises ValueError. The error message does not include `text`.
    """
    text = text.strip()
    try:
        seconds = float(text)
    except ValueError:
        pass
    else:
        if seconds == seconds:
            return seconds
    sign, unsigned = (-1, text[1:]) if text.startswith("-") else (1, text)
    # Units such as `m` must be lowercase, because 5M could mean months. Only the ISO 8601 form ignores case.
    found = _WITH_UNITS.fullmatch(unsigned) or _ISO_8601.fullmatch(unsigned.lower()) or _CLOCK.fullmatch(unsigned)
    parts = [] if found is None else [float(part) * _UNIT_SECONDS[unit] for unit, part in found.groupdict().items() if part]
    if not parts:
        raise ValueError(f"expected a duration, such as {DURATION_EXAMPLES}")
    return sign * sum(parts)


def parse_whole_seconds(text: str) -> int:
    """Like `parse_seconds`, but return an integer. Raises ValueError if the duration has a fraction of a second.

    The error message does not include `text`.
    """
    # Remove floating-point error, which makes 1.1 hours a little more than 3,960 seconds.
    seconds = round(parse_seconds(text), 6)
    if not seconds.is_integer():
        raise ValueError("expected a duration in whole seconds")
    return int(seconds)
