"""Prints steps, their descriptions and the table of the nodes, and reads what a student types."""

import re
import shutil
import sys
import textwrap
from collections.abc import Iterator
from contextlib import suppress
from importlib import import_module
from typing import Any

import click

from hraft.cli.printing import has_colours
from hraft.errors import printable
from hraft.study.legend import Legend
from hraft.study.notation import table_of
from hraft.study.steps import StepRunner

_COLOURS = ("magenta", "cyan", "green", "yellow", "blue", "red")
#: `term 2`, or an entry such as `3.2`, but not the number of a section.
_TERM = re.compile(r"\bterm (\d{1,9})\b|(?<!Section )(?<![\w.])\d+\.(\d{1,9})\b(?!\.)")


def say(text: str) -> None:
    click.echo(printable(text))


def typed_lines(prompt: str = "> ") -> Iterator[str]:
    """Yield the lines that the student types, until `quit` or the end of the input."""
    with suppress(ImportError):
        import_module("readline")  # It lets `input` recall and edit lines.
    while True:
        try:
            line = input(prompt).strip().encode("utf-8", "replace").decode()  # Some locales give surrogates for wrong bytes.
        except (EOFError, KeyboardInterrupt) as error:
            say("")  # The prompt of the shell gets a line of its own.
            if isinstance(error, EOFError):
                return
            raise
        except UnicodeDecodeError:
            say("That line is not text.")
            continue
        if line.lower() in ("q", "quit", "exit"):
            return
        yield line


def _goes_on() -> bool:
    for line in typed_lines("(Enter goes on, q ends) "):
        if not line:
            return True
        say("A story takes no other steps. To type your own, run `hraft study -`.")
    return False


def _paint(text: str, term: int) -> str:
    return click.style(text, fg=_COLOURS[term % len(_COLOURS)]) if has_colours(sys.stdout) else text


class Screen:
    """Prints the steps of one runner. On a terminal, it wraps lines between words, and colours terms.

    If `is_paged` is set, it also waits for Enter before a line would scroll away.
    """

    def __init__(self, runner: StepRunner[Any], is_terminal: bool, is_paged: bool = True) -> None:
        self.is_terminal, self._is_paged = is_terminal, is_paged
        self.lines_count = 0
        self._runner, self._legend = runner, Legend(runner.NOTES)
        runner.has_table = True

    def play(self, step: str) -> None:
        """Run a step, and print its events, the table, new notation, and last the failure. Raises WrongStep."""
        runner = self._runner
        is_help = step.lower().startswith("help")
        runner.on_line = self.say if is_help else lambda line: self.say(f"    {line}")
        told = runner.play(step)
        if is_help:
            return
        if not step.startswith("entries-per-message"):
            self.table()
        if notes := self._legend.new_notes([f"> {step}", *told]):
            self.say(*(f"    ({note})" for note in notes), "")
        conclusion = runner.conclusion()
        if conclusion and told[-len(conclusion) :] == conclusion:
            self.say(*conclusion)

    def say(self, *lines: str) -> None:
        """Print lines of text."""
        if not self.is_terminal:
            say("\n".join(lines))
            return
        width = max(20, shutil.get_terminal_size().columns)
        for line in lines:
            indent = "# " if line.startswith("#") else " " * (len(line) - len(line.lstrip()) + 4)
            for part in textwrap.wrap(printable(line), width, subsequent_indent=indent, break_on_hyphens=False) or [""]:
                self._print([_TERM.sub(lambda match: _paint(match[0], int(match[1] or match[2])), part)])

    def table(self) -> None:
        """Print the table of the nodes, on one page."""
        if self.is_terminal:
            rows = table_of(self._runner.cluster, shutil.get_terminal_size().columns - 4, _paint)
            self._print(["", *(f"    {row}" for row in rows), ""])
        else:
            self.say("", *(f"    {row}" for row in table_of(self._runner.cluster)), "")

    def wait(self) -> None:
        """Wait for Enter, or end the command."""
        if not _goes_on():
            raise click.exceptions.Exit
        self.lines_count = 0

    def _print(self, lines: list[str]) -> None:
        if self._is_paged and self.lines_count and self.lines_count + len(lines) >= shutil.get_terminal_size().lines:
            self.wait()
        click.echo("\n".join(lines))
        self.lines_count += len(lines)
