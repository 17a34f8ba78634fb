"""A mistaken command line ends with the next step."""

import json
from types import SimpleNamespace

import pytest

from tests.cli.cli_doubles import DoubleClient, run


@pytest.mark.parametrize(
    "line, advice",
    [
        ("help", "`hraft --help`"),
        ("help put", "`hraft COMMAND --help`"),
        ("start", "`hraft dev`"),
        ("up", "`hraft serve DIR`"),
        ("put motto hello world", "quotes"),
        ("set motto hello wide world", "quotes"),
        ("put session abc EX 60", "--ttl"),
        ("keys web/*", "`hraft ls PREFIX`"),
        ("get web/settings/", "hraft ls web/settings/"),
        ("get web/*", "hraft ls web/"),
        ("unlock nightly", "`hraft lock --break NAME`"),
        ("expire session 60", "--ttl SECONDS"),
        ("decr stock", "--by -1"),
        ("increment stock -1", "--by -1"),
        ("increment stock -25", "--by -1"),
        ("lock -n 2 nightly ./job", "--limit"),
        ("snapshot save backup.db", "`hraft backup FILE`"),
        ("endpoint health", "`hraft status`"),
        ("lease keep-alive 7", "`hraft lease keep LEASE`"),
    ],
)
def test_a_slip_gets_its_next_step(line, advice):
    assert advice in run(DoubleClient(get=None), *line.split())[0].stderr


@pytest.mark.parametrize("line, code", [("help", 2), ("put a b c", 2), ("get web/", 1)])
def test_advice_keeps_the_exit_code(line, code):
    assert code == run(DoubleClient(get=None), *line.split())[0].exit_code


@pytest.mark.parametrize("line, advice", [("get web", "hraft ls"), ("version now", "quotes"), ("get a b", "quotes")])
def test_other_mistakes_get_no_wrong_advice(line, advice):
    assert advice not in run(DoubleClient(get=None), *line.split())[0].stderr


@pytest.mark.parametrize("line", ["increment -x", "lock -x nightly ./job"])
def test_an_argument_like_an_option_still_gets_the_advice_to_write_two_dashes(line):
    assert "write -- before" in run(DoubleClient(), *line.split())[0].stderr


def test_a_missing_key_has_no_hint_in_json():
    result, _ = run(DoubleClient(get=None), "get", "web/", is_json=True)
    assert "key web/ does not exist (key_not_found)" == json.loads(result.stderr)["detail"]


def test_a_command_after_elect_gets_no_advice_about_values():
    errors = run(DoubleClient(), "elect", "web/leader", "me", "--", "./server")[0].stderr
    assert "unexpected extra argument" in errors
    assert "quotes" not in errors


def test_a_value_that_cannot_be_a_path_is_stored_without_a_warning():
    client = DoubleClient(put=SimpleNamespace(key=b"a", revision=1, version=1))
    result, _ = run(client, "put", "a", "@\0")
    assert (b"a", b"@\0") == client.asked[0][1]
    assert "" == result.stderr
