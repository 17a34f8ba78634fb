"""Scripts that use the blocking client: normal exit, Ctrl-C, and a client that is not closed. They need no running node."""

import os
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

import hraft
from tests.support.ports import free_ports
from tests.support.processes import PATIENCE_SECONDS, wait_until

pytestmark = pytest.mark.long

#: The name of the address must be resolved in a thread first.
HEAD = """
import sys, time
from hraft.client.errors import Unavailable
from hraft.client.blocking_client import BlockingClient
client = BlockingClient("http://localhost:{port}", deadline_seconds={deadline})
print("made", flush=True)
"""


@contextmanager
def script(text: str, folder: Path, deadline: float, port: int) -> Iterator[subprocess.Popen[str]]:
    """Run a script in a new process."""
    path = folder / "script.py"
    path.write_text(HEAD.format(port=port, deadline=deadline) + text, "utf-8")
    environment = {**os.environ, "PYTHONPATH": str(Path(hraft.__file__).resolve().parent.parent)}
    pipe = subprocess.PIPE
    process = subprocess.Popen([sys.executable, str(path)], stdout=pipe, stderr=pipe, text=True, env=environment)
    try:
        yield process
    finally:
        process.kill()
        process.communicate()


def test_a_script_that_forgets_to_close(tmp_path: Path) -> None:
    """The script exits at its end despite other threads, and the error says that the node is unreachable."""
    text = "try:\n    client.get('a')\nexcept Unavailable as error:\n    print(type(error).__name__)\n"
    with script(text, tmp_path, 0.5, free_ports(1)[0]) as process:
        out, errors = process.communicate(timeout=120)
    assert (0, "made\nUnavailable\n") == (process.returncode, out)
    [warning] = errors.splitlines()
    assert warning.startswith("no node serves requests: ")


@pytest.mark.parametrize(
    "waits", ["client.get('a')", "client.lock('a').acquire()", "next(client.watch('a', reconnect_timeout_seconds=999))"]
)
def test_ctrl_c(waits: str, tmp_path: Path) -> None:
    """Ctrl-C interrupts a waiting call immediately with KeyboardInterrupt, and `with` still closes the client."""
    caught = "    except KeyboardInterrupt:\n        print('interrupted', flush=True)\n        raise\n"
    text = f"with client:\n    try:\n        {waits}\n{caught}"
    with socket.create_server(("127.0.0.1", 0)) as silent, script(text, tmp_path, 600, silent.getsockname()[1]) as process:
        silent.settimeout(PATIENCE_SECONDS)
        with silent.accept()[0] as connection:
            # Only now the call waits. Python warns of a coroutine that a signal has met before its first step.
            assert connection.recv(1)
            process.send_signal(signal.SIGINT)
            wait_until(lambda: process.poll() is not None, "the script ends")
        out, errors = process.communicate()
    assert "made\ninterrupted\n" == out
    assert errors.rstrip().endswith("KeyboardInterrupt"), errors
    assert -signal.SIGINT == process.returncode
