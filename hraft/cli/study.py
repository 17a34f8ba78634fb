"""`hraft study`: plays a story, a file of steps, or what a student types."""

from __future__ import annotations

import os
import re
import shutil
import sys
import textwrap
from collections.abc import Iterable, Iterator
from contextlib import suppress
from importlib import import_module

import click

from hraft.cli.printing import has_colours
from hraft.errors import printable
from hraft.kv.json_input import in_utf8
from hraft.study import LESSONS, stories
from hraft.study.legend import Legend
from hraft.study.notation import table_of
from hraft.study.page import page_of
from hraft.study.recording import Recording, record
from hraft.study.rules import RULES
from hraft.study.stage import Stage
from hraft.study.steps import WrongStep, steps_in

_FILE_BYTES = 1024 * 1024
_COLOURS = ("magenta", "cyan", "green", "yellow", "blue", "red")
#: `term 2`, or an entry such as `3.2`, but not the number of a section.
_TERM = re.compile(r"\bterm (\d{1,9})\b|(?<!Section )(?<![\w.])\d+\.(\d{1,9})\b(?!\.)")


@click.command()
@click.argument("story", required=False)
@click.option(
    "--without",
    type=click.Choice(list(RULES)),
    metavar="RULE",
    help=f"Play without one rule of Raft, until that does harm: {', '.join(RULES)}.",
)
@click.option("--html", metavar="FILE", help="Write the play to FILE, as one page with a diagram that needs no network.")
def study(story: str | None, without: str | None, html: str | None) -> None:
    """Step through Raft, on the code that also runs a cluster. This needs no node.

    Without STORY, list the lessons in the order of learning, and the other stories. STORY can also be a file with one step in
    each line, or - to type the steps. The step `help` lists them. On a terminal, a story waits for Enter after each step. The
    exit code is 2 if a step of a file or pipe is wrong.
    """
    known, is_terminal = stories(), sys.stdin.isatty() and sys.stdout.isatty()
    if story is None:
        if without:
            raise click.UsageError(f"--without needs a story, as in `hraft study {without} --without {without}`")
        if html is not None:
            raise click.UsageError("--html needs a story, as in `hraft study election --html election.html`")
        _list(known)
    elif html is not None:
        _play_into_page(html, story, without)
    elif story == "-" and sys.stdin.isatty():
        _play(enumerate(_typed(), 1), without, is_terminal=True, is_typed=True)
    else:
        _play(steps_in(known.get(story) or _read(story)), without, is_terminal)


def _list(known: dict[str, str]) -> None:
    titles = {name: text.splitlines()[0].removeprefix("# ") for name, text in known.items()}
    for name, title in titles.items():
        _say(f"{name:20}{title}")
        if name == LESSONS[-1]:
            _say("More stories:")
    _say("Begin with `hraft study election`. `--help` tells how to take a rule out.")


def _play_into_page(path: str, story: str, without: str | None) -> None:
    """Write the page of a play. Only typed steps are also printed."""
    title = "Your steps" if story == "-" else os.path.basename(click.format_filename(story))
    if story == "-" and sys.stdin.isatty():
        # A wrong path must be reported before the student has typed anything.
        _write_page(path, record(title, [], without))
        lines: list[tuple[int, str]] = []

        def typed() -> Iterator[tuple[int, str]]:
            for line in enumerate(_typed(), 1):
                lines.append(line)
                yield line

        with suppress(click.exceptions.Exit, KeyboardInterrupt):
            _play(typed(), without, is_terminal=True, is_typed=True)
        recording = record(title, lines, without, is_typed=True)
    else:
        text = stories().get(story)
        if text is None:
            text = _read(story)
            if os.path.exists(story) and os.path.exists(path) and os.path.samefile(story, path):
                raise click.UsageError(f"the page would replace the steps in {path!r}; pass another file to --html")
        try:
            recording = record(title, steps_in(text), without)
        except WrongStep as error:
            raise click.UsageError(str(error)) from error
    _write_page(path, recording)
    _say(f"Wrote {click.format_filename(path)}. Open it in a browser, and use the arrow keys.")


def _write_page(path: str, recording: Recording) -> None:
    page = page_of(recording).encode()
    try:
        with open(path, "wb") as file:
            file.write(page)
    except OSError as error:
        raise click.UsageError(f"cannot write {path!r}: {error.strerror}; pass another file to --html") from error


def _say(text: str) -> None:
    click.echo(printable(text))


def _read(name: str) -> str:
    try:
        with click.open_file(name, "rb") as file:
            data = file.read(_FILE_BYTES + 1)
        if len(data) > _FILE_BYTES:
            raise click.UsageError("the steps may have at most 1 MiB")
        return in_utf8(data).decode()
    except OSError as error:
        raise click.UsageError(f"{name!r} is neither a story nor a file ({error.strerror}); `hraft study` lists them") from error
    except ValueError as error:
        raise click.UsageError(f"{name!r} is not text; save it as UTF-8") from error


def _typed(prompt: str = "> ") -> Iterator[str]:
    with suppress(ImportError):
        import_module("readline")  # It lets `input` recall and edit lines.
    while True:
        try:
            line = input(prompt).strip().encode("utf-8", "replace").decode()  # Some locales give surrogates for wrong bytes.
        except (EOFError, KeyboardInterrupt) as error:
            _say("")  # The prompt of the shell gets a line of its own.
            if isinstance(error, EOFError):
                return
            raise
        except UnicodeDecodeError:
            _say("That line is not text.")
            continue
        if line.lower() in ("q", "quit", "exit"):
            return
        yield line


def _goes_on() -> bool:
    for line in _typed("(Enter goes on, q ends) "):
        if not line:
            return True
        _say("A story takes no other steps. To type your own, run `hraft study -`.")
    return False


def _paint(text: str, term: int) -> str:
    return click.style(text, fg=_COLOURS[term % len(_COLOURS)]) if has_colours(sys.stdout) else text


class _Screen:
    """Prints a play. On a terminal, it wraps lines between words, colours terms, and waits before a line would scroll away."""

    def __init__(self, is_terminal: bool) -> None:
        self.is_terminal = is_terminal
        self.lines_count = 0

    def say(self, *lines: str) -> None:
        """Print lines of text."""
        if not self.is_terminal:
            _say("\n".join(lines))
            return
        width = max(20, shutil.get_terminal_size().columns)
        for line in lines:
            indent = "# " if line.startswith("#") else " " * (len(line) - len(line.lstrip()) + 4)
            for part in textwrap.wrap(printable(line), width, subsequent_indent=indent, break_on_hyphens=False) or [""]:
                self._print([_TERM.sub(lambda match: _paint(match[0], int(match[1] or match[2])), part)])

    def table(self, stage: Stage) -> None:
        """Print the table of the nodes, on one page."""
        if self.is_terminal:
            rows = table_of(stage.cluster, shutil.get_terminal_size().columns - 4, _paint)
            self._print(["", *(f"    {row}" for row in rows), ""])
        else:
            self.say("", *(f"    {row}" for row in table_of(stage.cluster)), "")

    def wait(self) -> None:
        """Wait for Enter, or end the command."""
        if not _goes_on():
            raise click.exceptions.Exit
        self.lines_count = 0

    def _print(self, lines: list[str]) -> None:
        if self.lines_count and self.lines_count + len(lines) >= shutil.get_terminal_size().lines:
            self.wait()
        click.echo("\n".join(lines))
        self.lines_count += len(lines)


def _play(lines: Iterable[tuple[int, str]], without: str | None, is_terminal: bool, is_typed: bool = False) -> None:
    stage, screen, must_wait = Stage(without), _Screen(is_terminal and sys.stdout.isatty()), False
    stage.has_table, legend = True, Legend(stage.NOTES)
    if without:
        screen.say(f"Without the rule {without}, {RULES[without].absence}.", "")
    if is_typed:
        screen.say("Type steps such as `campaign n1` and `deliver`. `help` lists them; `quit` ends.")
        screen.table(stage)
    for number, line in lines:
        if not line:
            continue
        if line.lower() == "quit":
            break
        if must_wait:
            screen.wait()
        is_step = not line.startswith("#")
        must_wait = is_step and is_terminal and not is_typed
        if is_typed:
            screen.lines_count = 1
        else:
            screen.say(f"> {line}" if is_step else line)
        try:
            if is_step:
                _show(screen, stage, line, legend)
        except WrongStep as error:
            if not is_terminal:
                raise click.UsageError(f"line {number}: {error}") from error
            screen.say(f"line {number}: {error}")
        if stage.harm and not is_typed:
            return
    if without and not is_typed:
        screen.say(f"These steps did no harm without {without}. `hraft study {without} --without {without}` shows some that do.")


def _show(screen: _Screen, stage: Stage, step: str, legend: Legend) -> None:
    """Play a step, and print what has happened, the table, and last the harm."""
    told = stage.play(step)
    harm = [line for line in told if line.startswith("Harm: ")]
    is_help = step.lower().startswith("help")
    for line in told:
        if line not in harm:
            screen.say(line if is_help else f"    {line}")
    if not (is_help or step.startswith("entries-per-message")):
        screen.table(stage)
        if notes := legend.new_notes([f"> {step}", *told]):
            screen.say(*(f"    ({note})" for note in notes), "")
    for line in harm:
        screen.say(line)
