"""Each option of the command that takes seconds also takes a duration with units."""

import re

import click
import pytest

from hraft.cli.duration_options import Seconds, WholeSeconds
from hraft.cli.main import main


def parameters_of(command):
    yield from ((command, parameter) for parameter in command.params)
    for name, inner in getattr(command, "commands", {}).items():
        yield from parameters_of(main.load(name) if command is main else inner)


def takes_seconds(parameter):
    if getattr(parameter, "is_flag", False):
        return False
    words = f"{parameter.name} {parameter.opts} {getattr(parameter, 'help', '')}".lower()
    return isinstance(parameter.type, click.types.FloatParamType) or re.search("seconds|ttl|timeout|interval|wait", words)


def test_no_option_of_seconds_is_left_out():
    found = [(command.name, parameter) for command, parameter in parameters_of(main) if takes_seconds(parameter)]
    assert len(found) >= 13
    assert [] == [(name, each.name) for name, each in found if not isinstance(each.type, Seconds | WholeSeconds)]


@pytest.mark.parametrize("kind", [Seconds, WholeSeconds])
@pytest.mark.parametrize(
    ("text", "seconds"), [("30", 30), (" +1_000", 1000), ("90s", 90), ("5m", 300), ("1h30m", 5400), ("PT5M", 300), (15, 15)]
)
def test_spellings(kind, text, seconds):
    assert seconds == kind(min=1).convert(text, None, None)


def test_a_fraction_of_an_hour_can_be_whole_seconds():
    assert "3960" == repr(WholeSeconds().convert("1.1h", None, None))


@pytest.mark.parametrize(
    ("kind", "text", "reason"),
    [
        (Seconds(), "soon", "such as 30, 90s"),
        (Seconds(max=60), "2m", "not in the range"),
        (WholeSeconds(min=1), "0s", "not in the range"),
        (WholeSeconds(), "1500ms", "whole seconds"),
        (WholeSeconds(), "inf", "whole seconds"),
    ],
)
def test_wrong_durations_are_usage_errors(kind, text, reason):
    with pytest.raises(click.BadParameter, match=reason):
        kind.convert(text, None, None)
