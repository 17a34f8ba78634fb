"""The slow tests that belong to tests/cli/test_main.py."""

from __future__ import annotations

import os
import subprocess
import sys
from unittest import TestCase

from tests.support.paths import ROOT


class CompletionTests(TestCase):
    def test_shell_completion(self) -> None:
        """What the printed script asks for at each press of the key."""
        asked = {"_HRAFT_COMPLETE": "bash_complete", "COMP_WORDS": "hraft log re", "COMP_CWORD": "2"}
        environment = {**os.environ, **asked, "PYTHONPATH": str(ROOT)}
        done = subprocess.run([sys.executable, "-m", "hraft"], capture_output=True, text=True, env=environment, timeout=120)
        self.assertEqual(["plain,replay"], done.stdout.split())
