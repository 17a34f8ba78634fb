"""Commands that a user pastes: into a shell of POSIX, or on Windows into PowerShell from version 5 on."""

from __future__ import annotations

import io
import os
import re
import shlex
import sys
from pathlib import Path

from hraft.operating_system import IS_POSIX

#: Where a virtual environment has its programs, and the end of their names.
PROGRAMS_FOLDER, PROGRAM_SUFFIX = ("bin", "") if IS_POSIX else ("Scripts", ".exe")
#: Whether `> file` can damage all characters outside of ASCII, as it does before PowerShell 7.4.
RECODES_OUTPUT = not IS_POSIX
#: What a user presses to end the input.
END_OF_INPUT = "Enter and Ctrl-D" if IS_POSIX else "Enter, Ctrl-Z and Enter"


def keep_all_characters() -> None:
    """Print UTF-8 into pipes and files on Windows, too. Its code pages lack most characters of keys."""
    for stream in () if IS_POSIX or "PYTHONIOENCODING" in os.environ else (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper):
            stream.reconfigure(encoding="utf-8", errors=stream.errors)


def quote(word: str) -> str:
    """Return a word that the shell passes on unchanged, without characters that a terminal would hide or obey."""
    if IS_POSIX:
        escaped = "".join(f"\\{byte:03o}" for byte in word.encode("utf-8", "surrogateescape"))
        return shlex.quote(word) if word.isprintable() else f"$'{escaped}'"
    if not word.isprintable():
        return f"(-join [char[]]({','.join(map(str, memoryview(word.encode('utf-16-le', 'surrogatepass')).cast('H')))}))"
    return word if re.fullmatch(r"[A-Za-z/][\w/\\:.-]*|--?[a-z-]+|[1-9]\d*", word, re.ASCII) else _powershell_string(word)


def _powershell_string(text: str) -> str:
    return "'" + re.sub("['\u2018-\u201b]", r"\g<0>\g<0>", text) + "'"  # It takes typographic quotes for plain ones.


def program(path: str) -> str:
    """Return the beginning of a command that runs this file."""
    return quote(path) if IS_POSIX else f"& {_powershell_string(path)}"


def assignment(name: str, value: str) -> str:
    """Return the command that sets a variable of the environment."""
    return f"export {name}={quote(value)}" if IS_POSIX else f"$env:{name} = {_powershell_string(value)}"


def sequence(*commands: str) -> str:
    """Return one line with these commands. PowerShell goes on after an error."""
    return (" && " if IS_POSIX else "; ").join(commands)


def activation(programs: Path) -> str:
    """Return the command after which the shell finds the programs of a virtual environment."""
    if IS_POSIX:
        return f". {quote(str(programs / 'activate'))}"
    # By default, PowerShell refuses to run Activate.ps1.
    return f"$env:PATH = {_powershell_string(str(programs))} + [IO.Path]::PathSeparator + $env:PATH"
