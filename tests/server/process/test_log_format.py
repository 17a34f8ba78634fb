"""The log for operators, systemd and log collectors."""

import json
import os
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
from twisted.internet.error import ReactorNotRunning
from twisted.logger import Logger, LogLevel
from twisted.python.failure import Failure

import hraft
from hraft.server.process.log_format import log_observer_factory
from hraft.testing import NodeProcess
from tests.support.requirements import needs_posix

SECONDS = 1_700_000_000.25


def logged(path: Path, log_format: str = "text", level: Any = LogLevel.info, is_journal: bool = False) -> str:
    """Return what a log file contains after a few events."""
    with path.open("w") as file:
        status = os.fstat(file.fileno())
        environment = {"JOURNAL_STREAM": f"{status.st_dev}:{status.st_ino}" if is_journal else "1:1"}
        observer = log_observer_factory(log_format, level, environment)(file)

        def observe(event: dict[str, Any]) -> None:
            observer({**event, "log_time": SECONDS})

        ours, twisteds = Logger("hraft.node", observer=observe), Logger("twisted.internet", observer=observe)  # type: ignore[arg-type]
        ours.info("{node}: stopping", node="node0", term=7)
        ours.debug("a detail")
        twisteds.info("Main loop terminated")
        try:
            raise ValueError("a\nb")
        except ValueError:
            ours.failure("internal error", Failure())
    return path.read_text()


def test_text(tmp_path: Path) -> None:
    """Each event is one line with its time and, if it is not just information, its level. Tracebacks are indented."""
    lines = logged(tmp_path / "log").splitlines()
    assert lines[0].endswith(" node0: stopping")
    assert lines[0].startswith("2023-11-1")
    assert lines[1].endswith(" CRITICAL internal error")
    assert len(lines) > 3
    assert all(line.startswith("\t") for line in lines[2:])


def test_a_second_signal_is_no_error(tmp_path: Path) -> None:
    """Ctrl-C twice, or `timeout`, which sends the signal to the process and to its group."""
    with (tmp_path / "log").open("w") as file:
        log = Logger("twisted", observer=log_observer_factory("text", LogLevel.info)(file))  # type: ignore[arg-type]
        for error in (ReactorNotRunning("Can't stop reactor that isn't running."), ValueError("another")):
            log.failure("while calling from thread", Failure(error))
    text = (tmp_path / "log").read_text()
    assert (1, True) == (text.count("CRITICAL"), "another" in text)


def test_debug_shows_everything(tmp_path: Path) -> None:
    """`twist --log-level debug` includes the messages of Twisted."""
    text = logged(tmp_path / "log", level=LogLevel.debug)
    assert "DEBUG a detail\n" in text
    assert "Main loop terminated\n" in text


def test_json(tmp_path: Path) -> None:
    """Each line is one object, with the names that log collectors expect, and the fields of the event."""
    first, second = map(json.loads, logged(tmp_path / "log", "json").splitlines())
    expected = {"ts": "2023-11-14T22:13:20.250+00:00", "level": "info", "logger": "hraft.node", "msg": "node0: stopping"}
    assert {**expected, "node": "node0", "term": 7} == first
    assert ("critical", "internal error") == (second["level"], second["msg"])
    assert "ValueError: a\nb" in second["traceback"]


def test_journal(tmp_path: Path) -> None:
    """Every line has the priority of its event. The journal adds the time."""
    first, *others = logged(tmp_path / "log", is_journal=True).splitlines()
    assert "<6>node0: stopping" == first
    assert "<2>internal error" == others[0]
    assert all(line.startswith("<2>") for line in others)


@pytest.mark.slow
@pytest.mark.not_in_production(reason="needs the log of a fresh node")
def test_the_first_start(hraft_node: NodeProcess) -> None:
    """It prints a few lines, and the last one has the URL."""
    lines = hraft_node.log_path.read_text().splitlines()
    assert len(lines) <= 4
    assert lines[-1].endswith(f"listening on {hraft_node.url}")


@pytest.mark.slow
@needs_posix
def test_a_terminal() -> None:
    """There, the last line also says how to stop the node."""
    keyboard, terminal = os.openpty()
    command = [sys.executable, "-m", "twisted", "hraft", "--haddr", "localhost:0", "--raddr", "localhost:0", "--inmem"]
    process = subprocess.Popen(command, stdout=terminal, stderr=terminal, cwd=Path(hraft.__file__).parent.parent)
    os.close(terminal)
    printed = b""
    try:
        while not printed.endswith(b"(press Ctrl-C to stop)\r\n"):
            printed += os.read(keyboard, 4096)  # Fails when the process has ended.
    finally:
        process.kill()
        process.wait()
        os.close(keyboard)
