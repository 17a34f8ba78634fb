"""The workflow for GitHub Actions, which has the real macOS and Windows."""

import re
import subprocess

from tests.support.paths import ROOT
from tests.support.requirements import needs_program

WORKFLOW = ROOT / ".github" / "workflows" / "check.yml"


@needs_program("actionlint")
def test_actionlint_accepts_it():
    subprocess.run(["actionlint", WORKFLOW], check=True)


def test_it_has_the_commands_of_the_readme_and_those_for_windows():
    windows = (ROOT / "docs" / "start/tutorial.md").read_text("utf-8").partition("## On Windows")[2]
    text = (ROOT / "README.md").read_text("utf-8") + windows
    commands = re.findall(r"^    (python3? -m venv .*)", text, re.MULTILINE)
    assert [command in WORKFLOW.read_text("utf-8") for command in commands] == [True] * 4
