"""The first example of each topic page prints the output that the page shows."""

import re
import subprocess
import sys

import pytest

from tests.support.client_examples import DOCS
from tests.support.processes import PATIENCE_SECONDS
from tests.support.requirements import needs_library, needs_posix

pytestmark = pytest.mark.edge

FLAGS = pytest.param("use/flags.md", "# ", marks=needs_library("openfeature", "openfeature"))
SHELL_FUNCTIONS = [f'python() {{ "{sys.executable}" "$@"; }}', 'hraft() { python -m hraft "$@"; }']


@needs_posix
@pytest.mark.parametrize(
    ("page", "heading"),
    [
        ("use/locks.md", "# "),
        ("use/elections.md", "# "),
        ("use/jobs.md", "# "),
        ("use/settings.md", "# "),
        FLAGS,
        ("integrate/libraries.md", "## Rate limits"),
    ],
)
def test_the_first_example_prints_what_the_page_shows(hraft_node, tmp_path, page, heading):
    text = (DOCS / page).read_text("utf-8").partition(heading)[2]
    file_name = re.search(r"save this as `(.*?)`", text)[1]
    (tmp_path / file_name).write_text(re.search(r"```python\n(.*?)```", text, re.DOTALL)[1])
    session = re.search(r"```console\n(.*?)```", text, re.DOTALL)[1]
    commands = [line.removeprefix("$ ") for line in session.splitlines() if line.startswith("$ ")]
    output = [line for line in session.splitlines() if not line.startswith("$ ")]

    script = "\n".join([*SHELL_FUNCTIONS, *commands])
    done = subprocess.run(["sh", "-ec", script], cwd=tmp_path, capture_output=True, text=True, timeout=PATIENCE_SECONDS)

    assert (0, "") == (done.returncode, done.stderr)
    assert output == done.stdout.splitlines()
