"""Run a program as process 1, as in a container. The kernel drops every signal for which that process has no handler."""

import shutil
import subprocess
from pathlib import Path

from tests.support.processes import wait_until
from tests.support.requirements import require


def as_process_1():
    """Return the words to put before a command. Skip the test if this user may not create a PID namespace."""
    unshare = ("unshare", "--pid", "--kill-child")
    is_allowed = shutil.which("unshare") and subprocess.run([*unshare, "true"], capture_output=True).returncode == 0
    require("namespaces", is_allowed, "run the tests as root on Linux")
    return unshare


def pid_of_process_1(unshare_process):
    """Return the ID that the program has outside its namespace, where the test can send signals to it."""
    children = Path(f"/proc/{unshare_process.pid}/task/{unshare_process.pid}/children")
    return int(wait_until(children.read_text, "the program runs"))
