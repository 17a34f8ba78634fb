"""The `hraft` command with a stdin, stdout or stderr that does not work: one line, and an exit code that means nothing else."""

import os
import subprocess
import sys

import pytest

from tests.support.paths import ROOT

pytestmark = pytest.mark.edge

#: A command that needs no cluster, with a line of output.
PRINTS = """
import sys
from tests.cli.cli_doubles import PAIR, DoubleClient
from tests.cli.cli_doubles import DoubleSession
from hraft.cli import main
from hraft.cli.main import _open_closed_streams
from hraft.cli.printing import Printing
from hraft.client.results import KeyValue, PutResult
_open_closed_streams()
if "foreign" in sys.argv:
    PAIR = KeyValue("k\u00f6nig \u738b".encode(), b"1", 3, 7, 2, None)
client = DoubleClient(get=None if "missing" in sys.argv else PAIR, put=PutResult(b"a", 7, 7, 1), items=[PAIR])
main(sys.argv[1:], obj=DoubleSession(client, Printing("--json" in sys.argv)), prog_name="hraft")
"""


def ended(redirection: str, *words: str) -> tuple[int, str]:
    """The exit code, and what is on stderr."""
    shell = ["bash", "-c", f'"$@" {redirection}', "bash", sys.executable, "-c", PRINTS, *words]
    done = subprocess.run(shell, capture_output=True, text=True, timeout=120, cwd=ROOT, check=False)
    return done.returncode, done.stderr


@pytest.mark.parametrize(
    "words",
    [
        *[("get", "a"), ("get", "a", "--raw"), ("--json", "get", "a"), ("ls",), ("--json", "put", "a", "1")],
        *[("--help",), ("put", "--help"), ("--version",), ("completion", "bash")],
    ],
    ids=" ".join,
)
def test_a_full_disk(words: tuple[str, ...]) -> None:
    """1 would mean that there is no such key."""
    assert ended(">/dev/full", *words) == (8, "hraft: cannot write the output: No space left on device\n")


def test_a_closed_stdout() -> None:
    """It matters only to those who write to it."""
    assert ended(">&-", "get", "a") == (8, "hraft: cannot write the output: Bad file descriptor\n")
    assert ended(">&-", "get", "missing")[0] == 1
    assert ended(">&-", "put", "a", "1") == (0, "")


@pytest.mark.parametrize("words", [("get", "a"), ("ls",), ("--help",), ("put", "--help")], ids=" ".join)
def test_a_reader_that_has_gone(words: tuple[str, ...]) -> None:
    """As for other programs in a pipe: 128 + SIGPIPE, in silence."""
    reading, writing = os.pipe()
    os.close(reading)
    done = subprocess.run([sys.executable, "-c", PRINTS, *words], stdout=writing, stderr=subprocess.PIPE, timeout=120, cwd=ROOT)
    os.close(writing)
    assert (done.returncode, done.stderr) == (141, b"")


@pytest.mark.parametrize("encoding", ["ascii", "latin-1"])
def test_characters_that_the_encoding_lacks(encoding: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """They are escaped, in JSON as JSON does it."""
    monkeypatch.setenv("PYTHONIOENCODING", encoding)
    for words, expected in ((("ls", "foreign"), b"\\u738b\t1\n"), (("--json", "ls", "foreign"), b"\\u738b")):
        done = subprocess.run([sys.executable, "-c", PRINTS, *words], capture_output=True, timeout=120, cwd=ROOT)
        assert (done.returncode, done.stderr, expected in done.stdout) == (0, b"", True)


def test_stderr_that_cannot_be_written() -> None:
    """The exit code stays what it is."""
    for redirection in ("2>/dev/full", "2>&-"):
        assert ended(redirection, "get", "missing")[0] == 1
        assert ended(redirection, "get")[0] == 2
        assert ended(redirection, "get", "a")[0] == 0


def test_a_closed_stdin() -> None:
    """Nothing is stored for a value that could not be read."""
    code, complaint = ended("<&-", "put", "a", "--stdin")
    assert (code, complaint.splitlines()[-1]) == (2, "Error: stdin cannot be read: Bad file descriptor")
