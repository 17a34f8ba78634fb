"""Click parameter types for options that take seconds. They also accept durations such as 90s, 5m and 1h30m."""

from typing import Any

import click

from hraft.durations import parse_seconds, parse_whole_seconds


class Seconds(click.FloatRange):
    """A click parameter type that parses a duration into seconds (a float), and checks its range."""

    name = "duration"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        """Return the duration in seconds, or fail with a usage error."""
        try:
            seconds = parse_seconds(value) if isinstance(value, str) else value
        except ValueError as error:
            self.fail(f"{value[:40]!r}: {error}", param, ctx)
        return super().convert(seconds, param, ctx)


class WholeSeconds(click.IntRange):
    """A click parameter type that parses a duration into whole seconds (an int), and checks its range."""

    name = "duration"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        """Return the duration in whole seconds, or fail with a usage error."""
        try:
            seconds = parse_whole_seconds(value) if isinstance(value, str) else value
        except ValueError as error:
            self.fail(f"{value[:40]!r}: {error}", param, ctx)
        return super().convert(seconds, param, ctx)
