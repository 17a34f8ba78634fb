"""Starts `twist` from a fork server that has imported hraft, which saves a second of processor time for each node."""

import atexit
import multiprocessing
import os
import subprocess
import sys
import threading
from contextlib import suppress
from multiprocessing.connection import wait
from pathlib import Path

#: An exit status can be read from the fork server only once, and each start looks for those of all processes.
_reading_status = threading.Lock()


def _run(arguments: list[str], environment: dict[str, str], log_path: Path) -> None:
    from twisted.application.twist._twist import Twist

    with log_path.open("ab") as log:
        os.dup2(log.fileno(), 1)
        os.dup2(log.fileno(), 2)
    os.environ.clear()
    os.environ.update(environment)
    sys.argv[:] = ["twist", *arguments]
    try:
        Twist.main(sys.argv)
    finally:
        atexit._run_exitfuncs()  # multiprocessing skips them, and one of them writes the last lines of the log.


class ForkedTwist:
    """A process of `twist`, with the methods of `subprocess.Popen` that tests of nodes need."""

    def __init__(self, arguments: list[str], environment: dict[str, str], log_path: Path) -> None:
        context = multiprocessing.get_context("forkserver")
        context.set_forkserver_preload(["tests.support.node_imports", __name__])
        self._process = context.Process(target=_run, args=(arguments, environment, log_path), daemon=True)
        with _reading_status:
            self._process.start()
        assert self._process.pid is not None
        self.pid = self._process.pid

    def poll(self) -> int | None:
        with _reading_status:
            return self._process.exitcode

    def send_signal(self, number: int) -> None:
        if self.poll() is None:
            with suppress(ProcessLookupError):
                os.kill(self.pid, number)

    def wait(self, timeout: float) -> int:
        wait([self._process.sentinel], timeout)
        if (status := self.poll()) is None:
            raise subprocess.TimeoutExpired("twist", timeout)
        return status
