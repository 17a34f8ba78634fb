"""Commands that `hraft watch KEY -- COMMAND` runs."""

import os
import sys
from contextlib import asynccontextmanager
from pathlib import Path
from types import SimpleNamespace

import pytest

from hraft.cli.store.change_command import ChangeCommand
from hraft.client.results import Change, Event, KeyValue
from hraft.client.routing.event_log import EventLog
from tests.cli.cli_doubles import DoubleClient, run
from tests.support.requirements import needs_posix

#: Appends a line to a file with what it finds in the environment, and on stdin.
TELL = """
import os, sys
variables = {name.encode(): text.encode("utf-8", "surrogateescape") for name, text in os.environ.items()}
said = [variables.get(b"HRAFT_CHANGE_" + name) for name in (b"KEY", b"VALUE", b"TYPE", b"REVISION")]
with open(sys.argv[1], "a") as file:
    print([*said, sys.stdin.buffer.read()], file=file)
"""


def event(key: bytes, value: bytes | None, revision: int = 7) -> Event:
    """Return a put, or the deletion of a key."""
    if value is None:
        return Event("delete", key, revision)
    return Event("put", key, revision, KeyValue(key, value, 1, revision, 1))


def mirrored(*changes: Change) -> SimpleNamespace:
    """Return a client whose mirror reports these changes."""

    @asynccontextmanager
    async def mirror(prefix, on_change, start_timeout_seconds):
        for change in changes:
            on_change(change)
        yield SimpleNamespace(_refusal=None)

    return SimpleNamespace(mirror=mirror, _caller=SimpleNamespace(log=EventLog(lambda: 0.0)))


def told(path: Path) -> list[list[bytes | None]]:
    """Return what each run has found."""
    return [eval(line) for line in path.read_text().splitlines()]


def test_what_the_command_gets(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The key and the value, unchanged and never as code. Nothing is left of a change that another command was run for."""
    monkeypatch.setenv("HRAFT_CHANGE_VALUE", "old")
    client = mirrored(Change(7, (event(b"a", b"$(id); `id`\n"), event(b"\xff", None))), Change(8, (event(b"b", b""),)))
    path = tmp_path / "told"
    result, out = run(client, "watch", "--prefix", "", "--count", "1", "--", sys.executable, "-c", TELL, str(path))
    assert (0, "", "") == (result.exit_code, out, result.stderr)
    value = b"$(id); `id`\n"
    assert [[b"a", value, b"put", b"7", value], [b"\xff", None, b"delete", b"7", b""]] == told(path)


@needs_posix
def test_what_cannot_be_in_a_variable(tmp_path: Path, capfd: pytest.CaptureFixture[str]) -> None:
    """The value is on stdin in any case. For such a key, the command is not run."""
    path = tmp_path / "told"
    runs = ChangeCommand((sys.executable, "-c", TELL, str(path)))
    large = b"x" * 2_000_000
    for change in (event(b"a", b"1\x002"), event(b"b", large), event(b"c\x00", b"1")):
        runs.add([change])
    assert 127 == runs.finish()
    assert [[b"a", None, b"put", b"7", b"1\x002"], [b"b", None, b"put", b"7", large]] == told(path)
    lines = capfd.readouterr().err.splitlines()
    assert "the value of a is only on stdin, and not in HRAFT_CHANGE_VALUE: embedded null byte" in lines[0]
    assert "the value of b is only on stdin" in lines[1]
    assert "the command was not run for c\\x00: embedded null byte" in lines[2]


@needs_posix
def test_changes_while_the_command_runs(tmp_path: Path) -> None:
    """They wait. Of several changes of a key, the last one counts."""
    path, gate = tmp_path / "told", tmp_path / "gate"
    os.mkfifo(gate)
    wait = f"import os\nif os.environ.get('HRAFT_CHANGE_VALUE') == '0': open({str(gate)!r}).read()\n"
    runs = ChangeCommand((sys.executable, "-c", wait + TELL, str(path)))
    runs.add([event(b"a", b"0")])
    with gate.open("w"):  # The command is running.
        for number in range(1, 100):
            runs.add([event(b"a", b"%d" % number), event(b"b", None)])
    assert 0 == runs.finish()
    assert [(b"a", b"0"), (b"a", b"99"), (b"b", b"")] == [(key, value) for key, _, _, _, value in told(path)]


@needs_posix
def test_a_command_that_fails(capfd: pytest.CaptureFixture[str]) -> None:
    """The next change is handled all the same. The exit code tells scripts with --count."""
    client = mirrored(Change(7, (event(b"a", b"3"), event(b"b", b"0"), event(b"c", b""))))
    result, _ = run(client, "watch", "--prefix", "", "--count", "1", "--", "sh", "-c", 'exit "${HRAFT_CHANGE_VALUE:-0}"')
    assert 3 == result.exit_code
    assert "hraft: the command failed for a with exit code 3\n" == result.stderr
    result, _ = run(client, "watch", "a", "--", "no-such-program")
    assert (2, True) == (result.exit_code, "cannot run 'no-such-program': program not found" in result.stderr)


def test_a_key_is_not_a_prefix(tmp_path: Path) -> None:
    """Its mirror also has longer keys. They do not count, and neither do changes after the last one."""
    client = mirrored(*(Change(7, (event(key, b"1"),)) for key in (b"ab", b"a")), Change(8, (event(b"a", b"2"),)))
    run(client, "watch", "a", "--count", "1", "--", sys.executable, "-c", TELL, str(tmp_path / "told"))
    assert [[b"a", b"1", b"put", b"7", b"1"]] == told(tmp_path / "told")


@needs_posix
def test_revisions_during_a_reload(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """They cause one more run, since the running command may have read the keys before them."""
    monkeypatch.setenv("HRAFT_CHANGE_KEY", "old")
    path, gate = tmp_path / "told", tmp_path / "gate"
    os.mkfifo(gate)
    wait = f"import os\nif not os.path.exists({str(path)!r}): open({str(gate)!r}).read()\n"
    runs = ChangeCommand((sys.executable, "-c", wait + TELL, str(path)), is_reload=True)
    runs.reload()
    with gate.open("w"):  # The command is running.
        for number in range(100):
            runs.add([event(b"a", b"1", number), event(b"%d" % number, None, number)])
    assert 0 == runs.finish()
    assert [[None, None, None, None, b""]] * 2 == told(path)


@pytest.mark.parametrize("words", [("a", "--reload"), ("a", "--reload", "--since", "1", "--", "true"), ("", "--", "true")])
def test_wrong_usage(words: tuple[str, ...]) -> None:
    """It is refused before the first request."""
    assert 2 == run(DoubleClient(), "watch", *words)[0].exit_code


@needs_posix
def test_a_change_that_waits_long_for_the_running_command_is_reported_once(tmp_path: Path) -> None:
    gate, warnings = tmp_path / "gate", []
    os.mkfifo(gate)
    runs = ChangeCommand(("sh", "-c", 'if test -e "$0"; then cat "$0"; rm "$0"; fi', str(gate)), is_reload=True)
    runs.reload()

    def count_at(seconds):
        runs.report_delay(seconds, warnings.append)
        return len(warnings)

    with gate.open("w"):  # The command is running.
        assert [0, 0] == [count_at(0), count_at(100)]
        runs.add([event(b"a", b"1")])
        assert [0, 0, 1, 1] == [count_at(101), count_at(110), count_at(111), count_at(500)]
    assert 0 == runs.finish()
    assert "does not restart" in warnings[0]
