"""`.ci/run` ends with a file that explains each failed test."""

import os
import subprocess
import sys

import pytest

from tests.support.paths import ROOT

pytestmark = pytest.mark.integration

TESTS = """
from tests.support.programs import Program

def test_good(): pass

def test_bad(cluster):
    cluster.start(1)
    Program(cluster, "worker", "no_such_module").process.wait()
    raise KeyError("the cause")
"""


def test_a_failure_is_written_once_with_its_logs_and_then_its_exception(tmp_path):
    (tmp_path / "test_some.py").write_text(TESTS)
    environment = {**os.environ, "PYTHONPATH": str(ROOT), "HRAFT_FAILURES_FILE": str(tmp_path / "failures")}
    plugins = ["-p", "tests.support.cluster_fixture", "-p", "tests.support.failures", "-p", "no:schemathesis"]
    subprocess.run([sys.executable, "-m", "pytest", "-n", "1", *plugins], cwd=tmp_path, env=environment, capture_output=True)
    text = (tmp_path / "failures").read_text()
    assert ["=== test_some.py::test_bad"] == [line for line in text.splitlines() if line.startswith("===")]
    assert "hraft started successfully" in text
    assert "No module named no_such_module" in text
    assert text.endswith("KeyError: 'the cause'\n")
