"""Builds command lines that hraft prints for the user to paste: for a POSIX shell, or on Windows for PowerShell 5 and later."""

import io
import os
import re
import shlex
import sys
from pathlib import Path

from hraft.operating_system import IS_POSIX

#: The directory in which a virtual environment keeps its executables, and their file name suffix.
PROGRAMS_FOLDER, PROGRAM_SUFFIX = ("bin", "") if IS_POSIX else ("Scripts", ".exe")
#: Whether redirecting output with `> file` can corrupt non-ASCII characters. PowerShell does that before version 7.4.
RECODES_OUTPUT = not IS_POSIX
#: The keys that a user presses to signal the end of input in a terminal, for use in messages.
END_OF_INPUT = "Enter and Ctrl-D" if IS_POSIX else "Enter, Ctrl-Z and Enter"


def use_utf8_output() -> None:
    """On Windows, switch stdout and stderr to UTF-8, unless PYTHONIOENCODING is set.

    By default, output to pipes and files uses a Windows code page, which lacks most of the characters that stored keys can
    contain.
    """
    for stream in () if IS_POSIX or "PYTHONIOENCODING" in os.environ else (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper):
            stream.reconfigure(encoding="utf-8", errors=stream.errors)


def quote(word: str) -> str:
    """Quote `word` so that the shell passes it on unchanged as one argument.

    Unprintable characters are escaped, so that a terminal neither hides them nor interprets them as control codes.
    """
    if IS_POSIX:
        escaped = "".join(f"\\{byte:03o}" for byte in word.encode("utf-8", "surrogateescape"))
        return shlex.quote(word) if word.isprintable() else f"$'{escaped}'"
    if not word.isprintable():
        return f"(-join [char[]]({','.join(map(str, memoryview(word.encode('utf-16-le', 'surrogatepass')).cast('H')))}))"
    return word if re.fullmatch(r"[A-Za-z/][\w/\\:.-]*|--?[a-z-]+|[1-9]\d*", word, re.ASCII) else _powershell_string(word)


def _powershell_string(text: str) -> str:
    # Escape single quotes by doubling them. That includes typographic quotes, which PowerShell treats like plain ones.
    return "'" + re.sub("['\u2018-\u201b]", r"\g<0>\g<0>", text) + "'"


def program(path: str) -> str:
    """Return the start of a command line that runs the executable at `path`. Arguments can be appended to it."""
    return quote(path) if IS_POSIX else f"& {_powershell_string(path)}"


def assignment(name: str, value: str) -> str:
    """Return the command that sets an environment variable."""
    return f"export {name}={quote(value)}" if IS_POSIX else f"$env:{name} = {_powershell_string(value)}"


def sequence(*commands: str) -> str:
    """Join commands into one line. A POSIX shell stops at the first command that fails, but PowerShell continues."""
    return (" && " if IS_POSIX else "; ").join(commands)


def activation(programs: Path) -> str:
    """Return the command that activates a virtual environment, given the directory of its executables."""
    if IS_POSIX:
        return f". {quote(str(programs / 'activate'))}"
    # Set PATH directly, because PowerShell refuses to run Activate.ps1 by default.
    return f"$env:PATH = {_powershell_string(str(programs))} + [IO.Path]::PathSeparator + $env:PATH"
