"""In CI, a test is only skipped for a reason that the machine has declared."""

import os
import re
import subprocess
import sys

import pytest

from tests.support.paths import ROOT

pytestmark = pytest.mark.integration

TESTS = """
import unittest, pytest
from tests.support.requirements import needs, needs_program, require

def test_met(): require("air", True, "")
def test_declared(): require("fuse", False, "load the module")
@needs("tmpfs", False, "be root")
def test_declared_mark(): pass

def test_undeclared(): require("strace", False, "install it")
@needs_program("no-such-program")
def test_undeclared_mark(): pass
def test_plain_skip(): pytest.skip("fuse")
def test_expected_failure(): pytest.xfail("later")
@unittest.skip("later")
class Tests(unittest.TestCase):
    def test_of_unittest(self): pass
"""


def summary(folder, **variables):
    (folder / "test_some.py").write_text(TESTS)
    (folder / "test_module.py").write_text("import pytest\npytest.importorskip('no_such_module')")
    environment = {"PATH": os.defpath, "PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", **variables}
    command = [sys.executable, "-m", "pytest", "-q", "-p", "tests.support.requirements", "--continue-on-collection-errors"]
    done = subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True)
    return {outcome: int(count) for count, outcome in re.findall(r"(\d+) (\w+)", done.stdout.splitlines()[-1].split(" in ")[0])}


def test_a_laptop_skips_what_it_lacks(tmp_path):
    assert {"passed": 1, "skipped": 7, "xfailed": 1} == summary(tmp_path)


def test_ci_skips_only_what_the_machine_has_declared(tmp_path):
    found = summary(tmp_path, HRAFT_NEEDS_ALL="1", HRAFT_MAY_SKIP="fuse, tmpfs")
    assert {"passed": 1, "skipped": 2, "failed": 3, "errors": 3} == found
