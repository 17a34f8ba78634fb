"""`hraft study`: runs a lesson, a file of steps, or the steps that a student types."""

import os
import sys
from bdb import BdbQuit
from collections.abc import Callable, Iterable, Iterator
from contextlib import nullcontext, suppress
from functools import partial
from typing import Any

import click

from hraft.cli.learning.files import check_page_path, fail, load_student_file, read_text, write_page
from hraft.cli.learning.terminal import Screen, say, typed_lines
from hraft.errors import printable
from hraft.lab.failures import CodeError
from hraft.lab.runner import LabRunner
from hraft.lab.student_file import silenced
from hraft.study import LESSONS, stories
from hraft.study.recording import Recording, record_into
from hraft.study.rules import RULES
from hraft.study.stage import Stage
from hraft.study.steps import StepRunner, WrongStep, steps_in, without_prompt


@click.command()
@click.argument("story", required=False)
@click.option(
    "--without",
    type=click.Choice(list(RULES)),
    metavar="RULE",
    help=f"Turn off one rule of Raft, and run until its absence does harm. The rules are: {', '.join(RULES)}.",
)
@click.option(
    "--with", "student_path", metavar="FILE", help="Run the steps on your Raft implementation in FILE; see `hraft lab`."
)
@click.option("--html", metavar="FILE", help="Write the run to FILE, as an HTML page with a diagram. The page works offline.")
def study(story: str | None, without: str | None, student_path: str | None, html: str | None) -> None:
    """Step through a simulation of Raft. It uses the same code as a real cluster, but needs no running node.

    A story is a sequence of steps. Without STORY, the command lists the built-in stories, beginning with the lessons in their
    recommended order. STORY can also be a file with one step in each line, or - to type the steps. The step `help` lists the
    available steps. On a terminal, a story waits for Enter after each step. Without a terminal, an invalid step ends the command
    with exit code 2. The exit code is 1 if the code in the file of --with has an error, such as an exception.
    """
    if without and student_path is not None:
        raise click.UsageError("--without removes a rule from hraft's own Raft, so it cannot be combined with --with")
    if story is None:
        if without:
            raise click.UsageError(f"--without needs a story, as in `hraft study {without} --without {without}`")
        if student_path is not None:
            raise click.UsageError("--with needs a file of steps, or - to type them, as in `hraft study - --with raft.py`")
        if html is not None:
            raise click.UsageError("--html needs a story, as in `hraft study election --html election.html`")
        _list(stories())
        return
    if html is not None:
        check_page_path(html, None if story in stories() else story, student_path)
    try:
        runner = _run_story(story, without, student_path, html)
    except CodeError as error:
        fail(error)
    except BdbQuit:
        return  # The student has left the debugger with `quit`.
    if isinstance(runner, LabRunner) and isinstance(runner.failure, CodeError):
        if html is not None:
            say("\n".join(runner.conclusion()))
        raise click.exceptions.Exit(1)


def _run_story(story: str, without: str | None, student_path: str | None, html: str | None) -> StepRunner[Any]:
    """Print or record the steps, and return the runner in its final state."""
    new_runner: Callable[[], StepRunner[Any]] = partial(Stage, without)
    student_name = ""
    if student_path is not None:
        file = load_student_file(student_path)
        new_runner, student_name = partial(LabRunner, file), file.name
    is_typed = story == "-" and sys.stdin.isatty()
    lines = enumerate(typed_lines(), 1) if is_typed else steps_in(stories().get(story) or _read_steps(story))
    if html is None:
        runner = new_runner()
        play(runner, lines, without, is_terminal=sys.stdin.isatty() and (is_typed or sys.stdout.isatty()), is_typed=is_typed)
        return runner

    def record_page(lines: Iterable[tuple[int, str]]) -> StepRunner[Any]:
        title = "Your steps" if story == "-" else os.path.basename(click.format_filename(story))
        recording = Recording(printable(title), without, RULES[without].absence if without else "", student_name)
        try:
            # Typed steps have already run once, with their output and breakpoints.
            with silenced() if is_typed else nullcontext():
                runner = record_into(recording, lines, new_runner, is_typed)
        except WrongStep as error:
            raise click.UsageError(str(error)) from error
        write_page(html, recording)
        return runner

    if is_typed:
        record_page([])  # A wrong path must be reported before the student has typed anything.
        lines = _play_and_keep(new_runner(), lines, without)
    runner = record_page(lines)
    say(f"Wrote {click.format_filename(html)}. Open it in a browser, and use the arrow keys.")
    return runner


def _list(known: dict[str, str]) -> None:
    titles = {name: text.splitlines()[0].removeprefix("# ") for name, text in known.items()}
    for name, title in titles.items():
        say(f"{name:20}{title}")
        if name == LESSONS[-1]:
            say("More stories:")
    say("Begin with `hraft study election`. `--help` tells how to take a rule out.")


def _read_steps(name: str) -> str:
    try:
        return read_text(name)
    except OSError as error:
        raise click.UsageError(f"{name!r} is neither a story nor a file ({error.strerror}); `hraft study` lists them") from error


def _play_and_keep(runner: StepRunner[Any], lines: Iterable[tuple[int, str]], without: str | None) -> Iterator[tuple[int, str]]:
    """Run typed steps until the student quits, and return them for the page."""
    kept: list[tuple[int, str]] = []

    def keep() -> Iterator[tuple[int, str]]:
        for line in lines:
            kept.append(line)
            yield line

    with suppress(click.exceptions.Exit, KeyboardInterrupt):
        play(runner, keep(), without, is_terminal=True, is_typed=True)
    return iter(kept)


def play(
    runner: StepRunner[Any], lines: Iterable[tuple[int, str]], without: str | None, is_terminal: bool, is_typed: bool = False
) -> None:
    """Run and print numbered steps and comments. Steps from a file end at the first harm."""
    screen, must_wait = Screen(runner, is_terminal and sys.stdout.isatty()), False
    if without:
        screen.say(f"Without the rule {without}, {RULES[without].absence}.", "")
    if is_typed:
        screen.say("Type steps such as `campaign n1` and `deliver`. `help` lists them; `quit` ends.")
        screen.table()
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
                screen.play(without_prompt(line))
        except WrongStep as error:
            if not is_terminal:
                raise click.UsageError(f"line {number}: {error}") from error
            screen.say(f"line {number}: {error}")
        if runner.harm and not is_typed:
            return
    if without and not is_typed:
        screen.say(f"These steps did no harm without {without}. `hraft study {without} --without {without}` shows some that do.")
