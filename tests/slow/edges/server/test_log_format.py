"""The slow tests that belong to tests/server/test_log_format.py."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

import hraft
from hraft.testing import NodeProcess
from tests.support.requirements import needs_posix


@pytest.mark.not_in_production(reason="needs the log of a fresh node")
def test_the_first_start(hraft_node: NodeProcess) -> None:
    """It prints a few lines, and the last one has the URL."""
    lines = hraft_node.log_path.read_text().splitlines()
    assert len(lines) <= 4
    assert lines[-1].endswith(f"listening on {hraft_node.url}")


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
