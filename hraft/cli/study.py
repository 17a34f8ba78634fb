"""`hraft study`: plays a story, a file of steps, or what a student types."""

from __future__ import annotations

import sys
from collections.abc import Iterable, Iterator
from contextlib import suppress
from importlib import import_module

import click

from hraft.errors import printable
from hraft.kv.json_input import in_utf8
from hraft.study import stories
from hraft.study.notation import LEGEND, table_of
from hraft.study.stage import Stage, WrongStep, steps_in

_FILE_BYTES = 1024 * 1024


@click.command()
@click.argument("story", required=False)
def study(story: str | None) -> None:
    """Step through Raft, on the code that also runs a cluster. This needs no node.

    Without STORY, list the stories. STORY can also be a file with one step in each line, or - to type the steps. The step `help`
    lists them. On a terminal, a story waits for Enter after each step. The exit code is 2 if a step of a file or pipe is wrong.
    """
    known, is_terminal = stories(), sys.stdin.isatty() and sys.stdout.isatty()
    if story is None:
        for name, text in known.items():
            _say(f"{name:20} {text.splitlines()[0].removeprefix('# ')}")
        _say("\nBegin with `hraft study election`. With `hraft study -`, you type the steps.")
    elif story == "-" and sys.stdin.isatty():
        _say("Type steps such as `timeout n1` and `deliver`. `help` lists them, and `quit` ends.")
        _play(enumerate(_typed(), 1), is_terminal=True, is_typed=True)
    else:
        _play(steps_in(known.get(story) or _read(story)), is_terminal)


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


def _play(lines: Iterable[tuple[int, str]], is_terminal: bool, is_typed: bool = False) -> None:
    stage, must_wait = Stage(), False
    _say(f"{LEGEND}\n")
    if is_typed:
        _show(stage, [])
    for number, line in lines:
        if not line:
            continue
        if line.lower() == "quit" or (must_wait and not _goes_on()):
            return
        is_step = not line.startswith("#")
        must_wait = is_step and is_terminal and not is_typed
        if not is_typed:
            _say(f"> {line}" if is_step else line)
        try:
            if is_step:
                _show(stage, stage.play(line), has_table=not line.startswith(("help", "entries-per-message")))
        except WrongStep as error:
            if not is_terminal:
                raise click.UsageError(f"line {number}: {error}") from error
            _say(f"line {number}: {error}")


def _show(stage: Stage, told: list[str], has_table: bool = True) -> None:
    for line in (*told, "", *table_of(stage.cluster), "") if has_table else told:
        _say(f"    {line}".rstrip())
