"""Starts nodes as child processes on this machine, for `hraft dev` and for tests of applications."""

from __future__ import annotations

import json
import os
import re
import site
import subprocess
import time
from pathlib import Path
from typing import IO

from hraft.errors import HraftError
from hraft.operating_system.processes import resume, start_python

#: How long a node may take to start on a busy machine.
START_TIMEOUT_SECONDS = 60.0
#: How long a node may take to stop before it is killed.
STOP_TIMEOUT_SECONDS = 10.0
_LOOK_SECONDS = 0.05
_STARTED = re.compile(r"hraft started successfully, listening on (\S+)")


class NodeProcess:
    """A node in its own process. It keeps its data and its URL when it is stopped or killed and started again.

    As a context manager, it is started and stopped. `options` are those of `twist hraft`. Port 0 selects a free port at the first
    start. The output of the process is appended to `log_path`, next to the data directory. The node ends with the process that
    started it, even if that is killed.

    To share the data among the tests of a module, write a fixture with `with NodeProcess(directory) as node: yield node`, and
    pass `node.url` to its clients. With pytest-twisted, use `TwistedClient`: `BlockingClient` refuses to block the thread of the
    reactor.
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
        addresses = ["--haddr", self.url.removeprefix("http://"), "--raddr", f"localhost:{self._raft_port}"]
        with self.log_path.open("ab") as log:
            self._log_begin = log.tell()
            self._process = self._run([*addresses, *self._options, str(self.directory)], log)

    def _run(self, options: list[str], log: IO[bytes]) -> subprocess.Popen[bytes]:
        return _python(["twisted", "hraft", *options], log, subprocess.DEVNULL)

    def wait_until_started(self) -> None:
        """Wait until the node has joined its cluster and found the leader. Raises HraftError if it cannot start."""
        assert self._process is not None
        deadline = time.monotonic() + START_TIMEOUT_SECONDS
        while True:
            has_ended = _has_ended(self._process, _LOOK_SECONDS)
            log = self.log_path.read_bytes()[self._log_begin :].decode("utf-8", "replace")
            started = _STARTED.search(log)
            if started is not None:
                self.url = started[1]
                return
            if has_ended or time.monotonic() > deadline:
                self.kill()
                last_line = (log.strip().splitlines() or ["no output"])[-1]
                raise HraftError(f"the node in {self.directory} did not start: {last_line}")

    def kill(self) -> None:
        """End the process at once, as `kill -9` does. The data on disk remains."""
        if self._process is not None:
            self._process.kill()
            self._process.wait()

    def stop(self) -> None:
        """End the process in an orderly way: the node transfers its leadership and completes pending requests."""
        self.terminate()
        if self._process is not None and not _has_ended(self._process, STOP_TIMEOUT_SECONDS):
            self.kill()

    def terminate(self) -> None:
        """Ask the process to stop, without waiting for it."""
        if self._process is not None:
            self._process.terminate()


def _python(module: list[str], log: IO[bytes], stdin: int) -> subprocess.Popen[bytes]:
    """Start a module in a new process, which ends with this one."""
    environment = dict(os.environ)
    # The package may be a checkout that is not installed. Python searches PYTHONPATH before its own library, so site-packages
    # must not be in it: old backports there, such as `dataclasses`, would replace the real modules.
    root = Path(__file__).resolve().parent.parent.parent
    if root not in [Path(each).resolve() for each in (*site.getsitepackages(), site.getusersitepackages())]:
        environment["PYTHONPATH"] = os.pathsep.join(filter(None, [os.environ.get("PYTHONPATH"), str(root)]))
    return start_python(["-m", "hraft.server.child", str(os.getpid()), *module], environment, stdin=stdin, stdout=log, stderr=log)


class NodeHost:
    """A process for the nodes of many tests, one after the other. It starts with the first of them."""

    def __init__(self) -> None:
        self._process: subprocess.Popen[bytes] | None = None

    def run(self, options: list[str], log: IO[bytes]) -> subprocess.Popen[bytes]:
        """Begin to run a new node, after the last one has stopped. Return the process."""
        line = json.dumps([log.name, *options])
        if not self._send(line):
            self.close()
            self._process = _python(["hraft.server.node_host"], log, subprocess.PIPE)
            self._send(line)
        assert self._process is not None
        return self._process

    def release(self, process: subprocess.Popen[bytes]) -> None:
        """Stop the node of this process, which may be one of its own."""
        if process is self._process and process.poll() is None:
            resume(process)  # A test may have suspended it.
            self._send("[]")
        else:
            process.kill()
            process.wait()

    def _send(self, line: str) -> bool:
        """Return whether there is a process that receives the line."""
        if self._process is None or self._process.poll() is not None:
            return False
        assert self._process.stdin is not None
        try:
            self._process.stdin.write(line.encode() + b"\n")
            self._process.stdin.flush()
        except OSError:  # On Windows, a broken pipe is EINVAL.
            return False
        return True

    def close(self) -> None:
        """End the process."""
        process, self._process = self._process, None
        if process is not None:
            process.kill()
            process.communicate()


class HostedNode(NodeProcess):
    """A node that begins in the process of a host. After `kill` or `stop`, it continues in its own."""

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
        """End the node. The process of the host remains for the next one."""
        if self._process is not None:
            self._host.release(self._process)


def _has_ended(process: subprocess.Popen[bytes], timeout_seconds: float) -> bool:
    """Wait for the end of a process, and return whether it came within the timeout."""
    try:
        process.wait(timeout_seconds)
    except subprocess.TimeoutExpired:
        return False
    return True
