"""Reads the student's files, and writes pages."""

import os
from typing import NoReturn

import click

from hraft.cli.learning.terminal import say
from hraft.errors import printable
from hraft.kv.json_input import in_utf8
from hraft.lab.failures import CodeError
from hraft.lab.student_file import StudentFile
from hraft.study.page import page_of
from hraft.study.recording import Recording

_FILE_BYTES = 1024 * 1024


def read_text(name: str) -> str:
    """Return the content of a text file, or of stdin for `-`. Raises OSError."""
    with click.open_file(name, "rb") as file:
        data = file.read(_FILE_BYTES + 1)
    if len(data) > _FILE_BYTES:
        raise click.UsageError(f"{name!r} may have at most 1 MiB")
    try:
        return in_utf8(data).decode()
    except ValueError as error:
        raise click.UsageError(f"{name!r} is not text; save it as UTF-8") from error


def load_student_file(path: str) -> StudentFile:
    """Read and compile a student's Raft. Raises CodeError."""
    try:
        source = read_text(path)
    except OSError as error:
        raise click.UsageError(f"cannot read {path!r}: {error.strerror}; `hraft lab new FILE` writes a new file") from error
    return StudentFile(printable(click.format_filename(path)), source)


def fail(error: CodeError) -> NoReturn:
    """Report an error in the student's code that has occurred before the first step, and exit."""
    say("\n".join([f"Error: {error}", *error.lines]))
    raise click.exceptions.Exit(1)


def check_page_path(path: str, *inputs: str | None) -> None:
    """Refuse to write a page over one of the files that the command reads."""
    for name in filter(None, inputs):
        if os.path.exists(name) and os.path.exists(path) and os.path.samefile(name, path):
            raise click.UsageError(f"the page would replace the steps or the code in {path!r}; pass another file to --html")


def write_page(path: str, recording: Recording) -> None:
    page = page_of(recording).encode()
    try:
        with open(path, "wb") as file:
            file.write(page)
    except OSError as error:
        raise click.UsageError(f"cannot write {path!r}: {error.strerror}; pass another file to --html") from error
