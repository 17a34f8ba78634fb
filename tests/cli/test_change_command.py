"""Commands that `hraft watch KEY -- COMMAND` runs."""

from __future__ import annotations

import os
import sys
import time
from pathlib import Path

import pytest
from cli_doubles import DoubleClient, run

from hraft.cli.change_command import ChangeCommand
from hraft.client.results import Change, Event, KeyValue

#: Appends a line to a file with what it finds in the environment, and on stdin.
TELL = """
import os, sys
said = [os.environb.get(b"HRAFT_CHANGE_" + name) for name in (b"KEY", b"VALUE", b"TYPE", b"REVISION")]
with open(sys.argv[1], "a") as file:
    print([*said, sys.stdin.buffer.read()], file=file)
"""


def event(key: bytes, value: bytes | None, revision: int = 7) -> Event:
    """Return a put, or the deletion of a key."""
    if value is None:
        return Event("delete", key, revision)
    return Event("put", key, revision, KeyValue(key, value, 1, revision, 1))


def told(path: Path) -> list[list[bytes | None]]:
    """Return what each run has found."""
    return [eval(line) for line in path.read_text().splitlines()]


def test_what_the_command_gets(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The key and the value, unchanged and never as code. Nothing is left of a change that another command was run for."""
    monkeypatch.setenv("HRAFT_CHANGE_VALUE", "old")
    client = DoubleClient(watch=[Change(7, (event(b"a", b"$(id); `id`\n"), event(b"\xff", None))), Change(8, ())])
    path = tmp_path / "told"
    result, out = run(client, "watch", "--prefix", "", "--count", "1", "--", sys.executable, "-c", TELL, str(path))
    assert (0, "", "") == (result.exit_code, out, result.stderr)
    value = b"$(id); `id`\n"
    assert [[b"a", value, b"put", b"7", value], [b"\xff", None, b"delete", b"7", b""]] == told(path)


def test_what_cannot_be_in_a_variable(tmp_path: Path, capfd: pytest.CaptureFixture[str]) -> None:
    """The value is on stdin in any case. For such a key, the command is not run."""
    path = tmp_path / "told"
    runs = ChangeCommand((sys.executable, "-c", TELL, str(path)))
    large = b"x" * 2_000_000
    for change in (event(b"a", b"1\x002"), event(b"b", large), event(b"c\x00", b"1")):
        runs.add(change)
    assert 127 == runs.finish()
    assert [[b"a", None, b"put", b"7", b"1\x002"], [b"b", None, b"put", b"7", large]] == told(path)
    lines = capfd.readouterr().err.splitlines()
    assert "the value of a is only on stdin, and not in HRAFT_CHANGE_VALUE: embedded null byte" in lines[0]
    assert "the value of b is only on stdin" in lines[1]
    assert "the command was not run for c\\x00: embedded null byte" in lines[2]


def test_changes_while_the_command_runs(tmp_path: Path) -> None:
    """They wait. Of several changes of a key, the last one counts."""
    path, gate = tmp_path / "told", tmp_path / "gate"
    os.mkfifo(gate)
    wait = f"import os\nif os.environ.get('HRAFT_CHANGE_VALUE') == '0': open({str(gate)!r}).close()\n"
    runs = ChangeCommand((sys.executable, "-c", wait + TELL, str(path)))
    runs.add(event(b"a", b"0"))
    with gate.open("w"):  # The command is running.
        for number in range(1, 100):
            runs.add(event(b"a", b"%d" % number))
            runs.add(event(b"b", None))
    assert 0 == runs.finish()
    assert [(b"a", b"0"), (b"a", b"99"), (b"b", b"")] == [(key, value) for key, _, _, _, value in told(path)]


def test_a_command_that_fails(capfd: pytest.CaptureFixture[str]) -> None:
    """The next change is handled all the same. The exit code tells scripts with --count."""
    client = DoubleClient(watch=[Change(7, (event(b"a", b"3"), event(b"b", b"0"), event(b"c", b"")))])
    result, _ = run(client, "watch", "a", "--count", "1", "--", "sh", "-c", 'exit "${HRAFT_CHANGE_VALUE:-0}"')
    assert 3 == result.exit_code
    assert "hraft: the command has failed for a with exit code 3\n" == result.stderr
    result, _ = run(client, "watch", "a", "--", "no-such-program")
    assert (2, True) == (result.exit_code, "cannot run 'no-such-program': program not found" in result.stderr)


def test_a_stop_ends_the_command_and_drops_pending_changes(tmp_path: Path, capfd: pytest.CaptureFixture[str]) -> None:
    """The command is ended, and does not run for the changes that wait."""
    ready = tmp_path / "ready"
    os.mkfifo(ready)
    runs = ChangeCommand(("sh", "-c", f"echo > {ready}; exec sleep 600"))
    runs.add(event(b"a", b"1"))
    ready.read_text()
    runs.add(event(b"b", b"1"))
    began = time.monotonic()
    runs.stop()
    runs.finish()
    assert time.monotonic() - began < 300
    assert "" == capfd.readouterr().err
