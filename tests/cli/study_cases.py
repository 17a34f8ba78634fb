"""What test_study.py shares with its slow tests in tests/slow/edges/cli."""

import sys

import click
from click.testing import CliRunner

from hraft.cli.learning.study import play
from hraft.cli.main import main
from hraft.study.stage import Stage


def study(*words, typed=None, code=0):
    result = CliRunner().invoke(main, ["study", *words], input=typed, catch_exceptions=False)
    assert result.exit_code == code, result.output
    return result.output


def screens(monkeypatch, capsys, lines, without=None, is_typed=False):
    """Return what a terminal of 80 by 24 shows between two prompts."""

    def prompt(lines):
        for line in lines:
            click.echo("\f", nl=False)
            yield line

    monkeypatch.setenv("COLUMNS", "80")
    monkeypatch.setenv("LINES", "24")
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    monkeypatch.setattr("builtins.input", lambda text: next(prompt([""])))
    play(Stage(without), prompt(lines) if is_typed else lines, without, is_terminal=True, is_typed=is_typed)
    return [click.unstyle(page).splitlines() for page in capsys.readouterr().out.split("\f")]
