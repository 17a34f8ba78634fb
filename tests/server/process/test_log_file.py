"""The file of the log: a full disk or pipe neither blocks nor stops the node."""

import io
import os
import re
from collections.abc import Iterator
from pathlib import Path
from threading import Event
from types import SimpleNamespace

import pytest
from twisted.internet.testing import MemoryReactorClock

from hraft.server.process.log_file import LOG_BACKLOG_LINES_COUNT, LogFile
from tests.support.requirements import needs_linux, needs_posix

#: Only a defect takes so long.
PATIENCE_SECONDS = 60.0


class Pipe:
    """A log on a pipe that is read only when the test says so; a write that waited for it would hang the test."""

    def __init__(self) -> None:
        self.reading, writing = os.pipe()
        self.file = os.fdopen(writing, "w")
        self.log = LogFile(self.file)

    def read(self, size_bytes: int) -> str:
        """Wait for so many bytes."""
        found = b""
        while len(found) < size_bytes:
            found += os.read(self.reading, size_bytes - len(found))
        return found.decode()


@pytest.fixture
def pipe() -> Iterator[Pipe]:
    """A `Pipe` whose reading end is closed after the test, so that no write blocks forever."""
    made = Pipe()
    yield made
    os.close(made.reading)
    assert made.log.finish(PATIENCE_SECONDS)
    made.file.close()


def test_lines_are_written_at_once(pipe: Pipe) -> None:
    """Nothing is held back until there is more of it."""
    pipe.log.write("one\n")
    pipe.log.write("zwölf\n")
    assert pipe.read(11) == "one\nzwölf\n"


@pytest.mark.scenario("O7")
def test_full_pipe_only_delays_the_log(pipe: Pipe) -> None:
    """Lines that find no room come later, whole and in order."""
    lines = [f"{number:0999}\n" for number in range(300)]
    for line in lines:
        pipe.log.write(line)
    assert not pipe.log.finish(0.0)
    assert pipe.read(300_000) == "".join(lines)


def test_a_blocked_log_delays_the_exit_only_once(pipe, monkeypatch):
    """Process 1 of a container survives the signal that `twist` sends to itself, so it runs its exit handlers, too."""
    exit_handlers = {}
    fake_atexit = SimpleNamespace(register=exit_handlers.__setitem__, unregister=exit_handlers.pop)
    monkeypatch.setattr("hraft.server.process.log_file.atexit", fake_atexit)
    monkeypatch.setattr("hraft.server.process.log_file.EXIT_FLUSH_SECONDS", 0.0)
    reactor = MemoryReactorClock()
    pipe.log.write("x" * 300_000)
    pipe.log.finish_before_exit(reactor)
    assert [pipe.log.finish] == list(exit_handlers)

    [(at_shutdown, _, _)] = reactor.triggers["after"]["shutdown"]
    at_shutdown()

    assert {} == exit_handlers


@pytest.mark.scenario("O7")
def test_backlog_is_limited(pipe: Pipe) -> None:
    """Lines above the limit are dropped, and the log says how many."""
    count = LOG_BACKLOG_LINES_COUNT + 600
    for _ in range(count):
        pipe.log.write("x" * 999 + "\n")
    found, lost_count = "", 0
    while found.count("x\n") + lost_count < count:
        found += os.read(pipe.reading, 65536).decode()
        lost_count = sum(map(int, re.findall("hraft: ([0-9]+) lines of this log were lost", found)))
    assert lost_count >= 400
    assert found.count("x\n") + lost_count == count


def test_a_long_line_is_written_whole(pipe: Pipe) -> None:
    """A pipe takes 64 KiB at a time."""
    line = "y" * 1_000_000 + "\n"
    pipe.log.write(line)
    assert pipe.read(len(line)) == line


@needs_posix
def test_a_pipe_that_another_process_made_non_blocking(pipe: Pipe) -> None:
    """Flags belong to the open file, which a shell and all its children share."""
    os.set_blocking(pipe.file.fileno(), False)
    line = "y" * 1_000_000 + "\n"
    pipe.log.write(line)
    assert pipe.read(len(line)) == line


@needs_linux
def test_log_continues_when_the_disk_has_free_space(tmp_path: Path) -> None:
    """A full disk costs lines, not the log: it goes on when there is room, and says what is missing."""
    with open("/dev/full", "w") as full, open(tmp_path / "log", "a") as later:
        log = LogFile(full)
        log.write("lost\n")
        assert log.finish(PATIENCE_SECONDS)
        os.dup2(later.fileno(), full.fileno())
        log.write("found\n")
        assert log.finish(PATIENCE_SECONDS)
    expected = "found\nhraft: 1 lines of this log were lost, because they could not be written\n"
    assert expected == (tmp_path / "log").read_text()


@needs_posix
def test_reopen_after_logrotate(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Lines written before it are in the old file and all others in the new one, also if the working directory has changed."""
    monkeypatch.chdir(tmp_path)
    with open("log", "a") as file:
        log = LogFile(file)
        monkeypatch.chdir("/")
        log.write("old\n")
        assert log.finish(PATIENCE_SECONDS)
        (tmp_path / "log").rename(tmp_path / "log.1")
        log.write("between\n")
        log.reopen()
        log.write("new\n")
        assert log.finish(PATIENCE_SECONDS)
    assert ("old\nbetween\n", "new\n") == ((tmp_path / "log.1").read_text(), (tmp_path / "log").read_text())


@needs_posix
def test_old_file_is_kept_if_reopening_fails(tmp_path: Path) -> None:
    """The old file is better than none, and it says so."""
    (tmp_path / "logs").mkdir()
    with open(tmp_path / "logs" / "log", "a") as file:
        log = LogFile(file)
        (tmp_path / "logs").rename(tmp_path / "moved")
        log.reopen()
        log.write("after\n")
        assert log.finish(PATIENCE_SECONDS)
    assert re.fullmatch("hraft: cannot reopen .*logs/log'\nafter\n", (tmp_path / "moved" / "log").read_text())


@needs_posix
def test_a_deleted_file_is_created_again(tmp_path: Path) -> None:
    with open(tmp_path / "log", "a") as file:
        log = LogFile(file)
        (tmp_path / "log").unlink()
        log.write("after\n")
        assert log.finish(PATIENCE_SECONDS)
    assert "after\n" == (tmp_path / "log").read_text()


def test_twisted_writes_text_to_the_log(pipe: Pipe) -> None:
    """Twisted's logger writes bytes to a file that it does not recognize as a text file."""
    assert isinstance(pipe.log, io.TextIOBase)


def test_terminal_escape_sequences_are_visible(tmp_path: Path) -> None:
    """A stranger can put its id, address or error into a log line, and an operator reads the log on a terminal."""
    with (tmp_path / "log").open("w") as opened:
        file = LogFile(opened)
        file.write("peer \x1b]0;owned\x07 \x9b2J \x7f\r\u202egnp.exe caf\xe9\n\ttrace\n\x1e{}\n")
        assert file.finish(60.0)
    expected = "peer \\x1b]0;owned\\x07 \\x9b2J \\x7f\\r\\u202egnp.exe caf\xe9\n\ttrace\n\x1e{}\n"
    assert expected == (tmp_path / "log").read_text("utf-8")


def test_lines_that_wait_share_a_write(pipe, monkeypatch):
    """Otherwise the access log of a busy node would lose lines."""
    writes, is_queued = [], Event()
    monkeypatch.setattr(pipe.log, "_write_all", writes.append)
    pipe.log._jobs.put(is_queued.wait)
    for _ in range(100):
        pipe.log.write("a\n")
    is_queued.set()
    assert pipe.log.finish(PATIENCE_SECONDS)
    assert writes == [b"a\n" * 100]
