"""Stand-ins for a date or a datetime, which `openfeature-flagd-core` orders correctly. Nothing in this module is public.

Beside a string, the library would write a datetime as "Mon, 01 Jun 2020 ...", and compare the two texts. It leaves a string as it
is, so a stand-in is a subclass of `str` with comparisons of its own. Beside a number, the library calls `float`.
"""

from __future__ import annotations

import operator
from collections.abc import Callable
from contextlib import suppress
from datetime import date, datetime, timedelta, timezone
from typing import Any

_EPOCH = datetime.fromtimestamp(0, timezone.utc)


class Moment(str):
    """A point in time as ISO 8601 text, which is ordered by time and not by its letters.

    A moment without a time zone raises TypeError beside a number or beside text with an offset.
    """

    #: The unit in which the moment counts beside a number. The library uses milliseconds for a datetime.
    unit = timedelta(milliseconds=1)

    @classmethod
    def of(cls, value: Any) -> Any:
        """Convert a datetime, or a date to its beginning in UTC. Return other values unchanged."""
        kind = type(value)  # `isinstance` would load a lazy object.
        if issubclass(kind, datetime):
            if value.utcoffset() is not None:
                with suppress(OverflowError):  # `datetime.max` stands for "never", and may not exist in UTC.
                    value = value.astimezone(timezone.utc)
            return cls(datetime.isoformat(value))
        if issubclass(kind, date):
            return cls(f"{date.isoformat(value)}T00:00:00+00:00")
        return value

    def __float__(self) -> float:
        return (datetime.fromisoformat(self) - _EPOCH) / self.unit

    def __lt__(self, other: str) -> bool:
        return self._compare(operator.lt, other)

    def __le__(self, other: str) -> bool:
        return self._compare(operator.le, other)

    def __gt__(self, other: str) -> bool:
        return self._compare(operator.gt, other)

    def __ge__(self, other: str) -> bool:
        return self._compare(operator.ge, other)

    def _compare(self, compare: Callable[[Any, Any], bool], text: str) -> bool:
        own = datetime.fromisoformat(self)
        try:
            other = datetime.fromisoformat(text.replace("Z", "+00:00"))  # Python 3.10 does not accept the "Z".
        except ValueError:  # For example, "2027-03" has no day.
            return compare(str(self), str(text))
        if other.tzinfo is None:
            other = other.replace(tzinfo=own.tzinfo)
        return compare(own, other)


class Timestamp(Moment):
    """A moment that the rule compares with `$flagd.timestamp`, which counts in seconds."""

    unit = timedelta(seconds=1)


class MissingDate(str):
    """The text "null", which the library uses for a missing attribute beside a date. It warns if it counts as the later one."""

    _warn: Callable[[str], None]

    def __new__(cls, warn: Callable[[str], None]) -> MissingDate:
        missing = super().__new__(cls, "null")
        missing._warn = warn
        return missing

    def __gt__(self, other: str) -> bool:
        self._warn("its rule counts a missing date as later than any other; pass the attribute, or give its `var` a default")
        return True

    __ge__ = __gt__
