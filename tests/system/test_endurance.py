"""One round of `python -m benchmarks endurance`, which is bounded by counts."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.paths import ROOT
from tests.support.requirements import needs, needs_library

pytestmark = pytest.mark.long


@needs_library("aetcd")
@needs("linux", sys.platform == "linux", "the run reads /proc")
@pytest.mark.timeout(1800)
def test_clients_that_stay_connected(tmp_path: Path) -> None:
    """Five clients, alone and in crowds, through killed leaders and a lost majority. The run finds hangs by itself."""
    command = [sys.executable, "-m", "benchmarks", "endurance", "--hang-seconds", "300", "--directory", str(tmp_path)]
    with subprocess.Popen(command, cwd=ROOT, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as process:
        try:
            output, _ = process.communicate()
        finally:
            process.terminate()  # Then it stops its nodes.
    assert 0 == process.returncode, output
    assert "rounds: 1, killed leaders: 2, majority lost for 10 s: 1," in output
