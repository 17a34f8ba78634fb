"""The types of options that take seconds. They also accept durations such as 90s, 5m and 1h30m."""

from __future__ import annotations

from typing import Any

import click

from hraft.durations import parse_seconds, parse_whole_seconds


class Seconds(click.FloatRange):
    """A duration within limits, as a float."""

    name = "duration"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        """Return the seconds."""
        try:
            seconds = parse_seconds(value) if isinstance(value, str) else value
        except ValueError as error:
            self.fail(f"{value[:40]!r}: {error}", param, ctx)
        return super().convert(seconds, param, ctx)


class WholeSeconds(click.IntRange):
    """A duration within limits, as an int."""

    name = "duration"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        """Return the seconds."""
        try:
            seconds = parse_whole_seconds(value) if isinstance(value, str) else value
        except ValueError as error:
            self.fail(f"{value[:40]!r}: {error}", param, ctx)
        return super().convert(seconds, param, ctx)
