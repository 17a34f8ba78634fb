"""What a test needs from the machine. Without it, the test is skipped on a laptop, and fails in CI.

CI sets HRAFT_NEEDS_ALL=1. A machine that cannot have something declares its name, as in HRAFT_MAY_SKIP=fuse,tmpfs.
This module is a pytest plugin, so the rule also holds for a test that is skipped in any other way.
"""

import os
import re
import shutil
import sys
from collections.abc import Generator
from importlib.util import find_spec

import pytest


def require(name: str, is_met: object, advice: str) -> None:
    """End the running test unless the machine has what is called `name`."""
    if not is_met:
        pytest.skip(f"needs {name}: {advice}", allow_module_level=True)


def needs(name: str, is_met: object, advice: str) -> pytest.MarkDecorator:
    """Return `require` as a mark."""
    return pytest.mark.skipif(not is_met, reason=f"needs {name}: {advice}")


def needs_program(name: str, package: str = "") -> pytest.MarkDecorator:
    """Return the mark for a program on the PATH, which is in the package of Debian with this name or the given one."""
    return needs(name, shutil.which(name), f"on Debian: apt-get install {package or name}")


def needs_library(name: str, extra: str = "integration") -> pytest.MarkDecorator:
    """Return the mark for a module that is installed with an extra of hraft."""
    return needs(name, find_spec(name), f'pip install -e ".[{extra}]"')


needs_linux = needs("linux", sys.platform == "linux", "it uses /proc, or something else that only Linux has")
needs_posix = needs("posix", os.name == "posix", "it uses signals, forks, modes, paths or a shell as Linux and macOS have them")


def _refuse_undeclared_skip(report: pytest.TestReport | pytest.CollectReport) -> None:
    if not report.skipped or not os.environ.get("HRAFT_NEEDS_ALL"):
        return
    reason = str(report.longrepr[2] if isinstance(report.longrepr, tuple) else report.longrepr).removeprefix("Skipped: ")
    needed = re.match(r"needs ([\w.-]+): ", reason)
    if needed and needed[1] in os.environ.get("HRAFT_MAY_SKIP", "").replace(",", " ").split():
        return
    way_out = f"If this machine cannot have it, add {needed[1]} to HRAFT_MAY_SKIP." if needed else "Use `require` to skip a test."
    report.outcome = "failed"
    report.longrepr = f"HRAFT_NEEDS_ALL is set, and this test would be skipped: {reason}\n{way_out}"
    vars(report).pop("wasxfail", None)  # With it, pytest does not count the failure.


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport() -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    _refuse_undeclared_skip(report)
    return report


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_make_collect_report() -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
    report = yield
    _refuse_undeclared_skip(report)
    return report
