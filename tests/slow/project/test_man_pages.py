"""The slow tests that belong to tests/project/test_man_pages.py."""

from __future__ import annotations

import subprocess
import sys

from tests.support.paths import ROOT


def test_they_are_up_to_date() -> None:
    """Every option is in its manual page. `python docs/man/generate.py` writes the pages."""
    command = [sys.executable, "docs/man/generate.py", "--check"]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=120)
    assert (0, "up to date\n") == (done.returncode, done.stdout), done.stdout + done.stderr
