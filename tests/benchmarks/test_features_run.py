"""A few rows of `python -m benchmarks features`, with real processes."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.requirements import needs_library, needs_linux


@pytest.mark.slow
@needs_linux
@needs_library("celery")
@needs_library("limits")
@needs_library("openfeature")
def test_each_interface_of_hraft_gets_a_row(tmp_path):
    command = [sys.executable, "-m", "benchmarks", "features", "--only", "list 100 keys, (hraft|HTTP|.*Client)"]
    command += ["--systems", "hraft", "--nodes", "1", "--rounds", "1", "--directory", str(tmp_path)]
    ended = subprocess.run(command, cwd=Path(__file__).parents[2], capture_output=True, text=True, check=False)
    assert 0 == ended.returncode, ended.stderr
    interfaces = [line.split(" | ")[1] for line in ended.stdout.splitlines() if line.startswith("| list 100 keys")]
    assert ["hraft command", "HTTP", "BlockingClient", "AsyncioClient", "TwistedClient"] == interfaces
