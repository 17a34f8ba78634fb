"""Starts nodes as child processes on this machine, for `hraft dev` and for tests of applications."""

import json
import os
import re
import site
import subprocess
from pathlib import Path
from threading import Event
from typing import IO

from hraft.errors import HraftError
from hraft.extras import why_no_node_can_run
from hraft.operating_system.processes import resume, start_python

#: How long a node may take to start on a busy machine.
START_TIMEOUT_SECONDS = 60.0
#: How long a node may take to stop before it is killed.
STOP_TIMEOUT_SECONDS = 10.0
_LOOK_SECONDS = 0.05
_EXIT_POLL_SECONDS = 0.025
_STARTED = re.compile(r"hraft started successfully, listening on (\S+)")


class NodeProcess:
    """A node in its own process. It keeps its data and its URL when it is stopped or killed and started again.

    Used as a context manager, the node starts on entry and stops on exit. `options` are command line options of `twist hraft`.
    Port 0 selects a free port at the first start. The output of the process is appended to `log_path`, next to the data
    directory. The node exits when the process that started it ends, even if that process is killed.

    To share one node and its data among the tests of a module, write a module-scoped fixture that contains `with
    NodeProcess(directory) as node: yield node`, and pass `node.url` to the clients. With pytest-twisted, use `TwistedClient`,
    because `BlockingClient` refuses to block the reactor thread.
    """

    def __init__(self, directory: Path, *options: str, http_port: int = 0, raft_port: int = 0) -> None:
        self.directory = directory
        self.log_path = directory.with_name(f"{directory.name}.log")
        #: The URL of the HTTP API, for clients.
        self.url = f"http://localhost:{http_port}"
        self._options = options
        self._raft_port = raft_port
        self._process: subprocess.Popen[bytes] | None = None
        self._log_begin = 0

    def __enter__(self) -> NodeProcess:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    @property
    def pid(self) -> int | None:
        """The process id, or None if the node is not running."""
        return None if self._process is None or self._process.poll() is not None else self._process.pid

    def start(self) -> None:
        """Start the process, and wait until the node serves requests. Raises HraftError if it cannot start."""
        self.launch()
        self.wait_until_started()

    def launch(self) -> None:
        """Start the process without waiting for it."""
        if self.pid is not None:
            raise HraftError(f"the node at {self.url} is running already")
        if problem := why_no_node_can_run():
            raise HraftError(problem)
        addresses = ["--haddr", self.url.removeprefix("http://"), "--raddr", f"localhost:{self._raft_port}"]
        with self.log_path.open("ab") as log:
            self._log_begin = log.tell()
            self._process = self._run([*addresses, *self._options, str(self.directory)], log)

    def _run(self, options: list[str], log: IO[bytes]) -> subprocess.Popen[bytes]:
        return _python(["twisted", "hraft", *options], log, subprocess.DEVNULL)

    def wait_until_started(self) -> None:
        """Wait until the node has joined its cluster and found the leader. Raises HraftError if it cannot start."""
        assert self._process is not None
        remaining_seconds = START_TIMEOUT_SECONDS
        while True:
            has_ended = _has_ended(self._process, _LOOK_SECONDS)
            remaining_seconds -= _LOOK_SECONDS
            log = self.log_path.read_bytes()[self._log_begin :].decode("utf-8", "replace")
            started = _STARTED.search(log)
            if started is not None:
                self.url = started[1]
                return
            if has_ended or remaining_seconds <= 0:
                self.kill()
                last_line = (log.strip().splitlines() or ["no output"])[-1]
                raise HraftError(f"the node in {self.directory} did not start: {last_line}")

    def kill(self) -> None:
        """End the process at once, as `kill -9` does. The data on disk remains."""
        if self._process is not None:
            self._process.kill()
            self._process.wait()

    def stop(self) -> None:
        """Stop the process gracefully: the node transfers its leadership and completes pending requests."""
        self.terminate()
        if self._process is not None and not _has_ended(self._process, STOP_TIMEOUT_SECONDS):
            self.kill()

    def terminate(self) -> None:
        """Ask the process to stop, without waiting for it."""
        if self._process is not None:
            self._process.terminate()


def _python(module: list[str], log: IO[bytes], stdin: int) -> subprocess.Popen[bytes]:
    """Run a Python module in a child process that exits when this process ends. `module` is its name and its arguments."""
    environment = dict(os.environ)
    # Add the directory that contains hraft to the child's PYTHONPATH, because hraft may be a checkout that is not installed. Skip
    # this if the directory is site-packages: Python searches PYTHONPATH before the standard library, so old backports in
    # site-packages, such as `dataclasses`, would shadow the standard modules.
    root = Path(__file__).resolve().parents[3]
    if root not in [Path(each).resolve() for each in (*site.getsitepackages(), site.getusersitepackages())]:
        environment["PYTHONPATH"] = os.pathsep.join(filter(None, [os.environ.get("PYTHONPATH"), str(root)]))
    return start_python(
        ["-m", "hraft.server.local.child", str(os.getpid()), *module], environment, stdin=stdin, stdout=log, stderr=log
    )


class NodeHost:
    """Manages one child process that runs the nodes of many tests, one after another. The first `run` starts the process."""

    def __init__(self) -> None:
        self._process: subprocess.Popen[bytes] | None = None

    def run(self, options: list[str], log: IO[bytes]) -> subprocess.Popen[bytes]:
        """Have the host process stop its current node and start a new one. Return the process without waiting for the node."""
        line = json.dumps([log.name, *options])
        if not self._send(line):
            self.close()
            self._process = _python(["hraft.server.local.node_host"], log, subprocess.PIPE)
            self._send(line)
        assert self._process is not None
        return self._process

    def release(self, process: subprocess.Popen[bytes]) -> None:
        """Stop the node that runs in `process`. The shared host process keeps running, but any other process is killed."""
        if process is self._process and process.poll() is None:
            resume(process)  # A test may have suspended the process.
            self._send("[]")
        else:
            process.kill()
            process.wait()

    def _send(self, line: str) -> bool:
        """Write a line to the stdin of the host process. Return False if that process is not running, or the write fails."""
        if self._process is None or self._process.poll() is not None:
            return False
        assert self._process.stdin is not None
        try:
            self._process.stdin.write(line.encode() + b"\n")
            self._process.stdin.flush()
        except OSError:  # Catch more than BrokenPipeError, because Windows reports a broken pipe as EINVAL.
            return False
        return True

    def close(self) -> None:
        """Kill the host process."""
        process, self._process = self._process, None
        if process is not None:
            process.kill()
            process.communicate()


class HostedNode(NodeProcess):
    """A node that first runs in the shared process of a `NodeHost`.

    When it is restarted after `kill` or `stop`, it runs in a process of its own.
    """

    def __init__(self, directory: Path, host: NodeHost) -> None:
        super().__init__(directory)
        self._host = host
        self._was_hosted = False

    def _run(self, options: list[str], log: IO[bytes]) -> subprocess.Popen[bytes]:
        if self._was_hosted:
            return super()._run(options, log)
        self._was_hosted = True
        return self._host.run(options, log)

    def release(self) -> None:
        """Stop the node, but leave the shared host process running for the next node."""
        if self._process is not None:
            self._host.release(self._process)


def _has_ended(process: subprocess.Popen[bytes], timeout_seconds: float) -> bool:
    """Wait for a process to exit, and return whether it exited within the timeout.

    This module counts its pauses instead of reading a clock. An application's tests may stop the clocks with freezegun, including
    the clock of `Popen.wait`. They may also replace `time.sleep`.
    """
    while process.poll() is None:
        if timeout_seconds <= 0:
            return False
        Event().wait(_EXIT_POLL_SECONDS)
        timeout_seconds -= _EXIT_POLL_SECONDS
    return True
