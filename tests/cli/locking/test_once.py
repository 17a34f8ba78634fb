"""The periods and arguments of `hraft once`. tests/cli/locking/test_once_real_nodes.py runs commands."""

from datetime import UTC, datetime

import pytest

from hraft.client.recipes.once import present_period
from tests.cli.cli_doubles import run
from tests.support.requirements import needs_posix


@pytest.mark.parametrize(
    ("every", "expected"),
    [
        ("10s", "2027-03-04T13:47:50Z"),
        ("15m", "2027-03-04T13:45:00Z"),
        ("6h", "2027-03-04T12:00:00Z"),
        ("1d", "2027-03-04T00:00:00Z"),
        ("1w", "2027-03-01T00:00:00Z"),
        ("P1W", "2027-03-01T00:00:00Z"),
        ("7d", "2027-03-04T00:00:00Z"),
        ("1h30m", "2027-03-04T13:30:00Z"),
        ("30", "2027-03-04T13:47:30Z"),
    ],
)
def test_the_period_is_the_beginning_of_the_interval(every, expected):
    """All intervals have the same form, so a job can change its interval."""
    assert expected == present_period(every, datetime(2027, 3, 4, 13, 47, 59, 999_000, UTC).timestamp)


@pytest.mark.parametrize(
    ("words", "advice"),
    [
        (("a", "--", "true"), "either --every"),
        (("a", "--every", "1d", "--period", "1", "--", "true"), "either --every"),
        (("a", "--every", "0d", "--", "true"), "15m or 1d"),
        (("a", "--every", "03:00", "--", "true"), "15m or 1d"),
        (("a", "--every", "daily", "--", "true"), "15m or 1d"),
        (("a", "--period", "10:00", "--", "true"), "begin with the year"),
        (("", "--period", "1", "--", "true"), "empty"),
        (("a", "--period", "1"), "COMMAND"),
        (("a", "--period", "1", "no-such-program"), "not found"),
        (("a", "--period", "1", "--", "source", "env"), "sh -c 'source ... && ...'"),
        (("a", "--every", "1d", "--check", "--", "true"), "--check runs no COMMAND"),
        (("a", "--every", "1d", "--check", "true"), "--check runs no COMMAND"),
        (("a", "--every", "1d", "--check", "--show"), "--check runs no COMMAND"),
        (("--every", "1d", "--check", "--prefix", "a"), "--check runs no COMMAND"),
        (("a", "--period", "1", "--", "DATABASE=shop", "true"), "put `env` before"),
        (("a", "--check"), "either --every"),
        (("a", "--period", "1", "--check", "--grace", "8h"), "--grace needs"),
        (("a", "--every", "1d", "--grace", "8h", "--", "true"), "--grace needs"),
        (("a", "--every", "1d", "--check", "--grace", "-1h"), "--grace"),
    ],
)
@needs_posix
def test_wrong_arguments(words, advice):
    """They are refused before any request, with the way out."""
    result, _ = run(None, "once", *words)
    assert (2, True) == (result.exit_code, advice in result.stderr)
