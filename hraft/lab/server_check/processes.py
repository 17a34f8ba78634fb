"""Three processes of a student's server, and the HTTP requests that a scenario sends to them."""

import http.client
import json
import re
import socket
import subprocess
import sys
import time
from collections import deque
from collections.abc import Callable
from contextlib import ExitStack, closing, suppress
from tempfile import TemporaryDirectory
from threading import Thread
from typing import NamedTuple

from hraft.lab.server_check.network import HOST, NODES, Network

#: The longest wait for a condition, such as an election. Only a slow machine or a broken Raft needs this long.
PATIENCE_SECONDS = 30.0
#: A request counts as refused if it has failed for this long under one leader. A leader that keeps its term sends its heartbeats
#: in time, so the failure is not caused by a slow machine.
_REFUSAL_SECONDS = 6.0
#: This is longer than the server's own timeout for a write.
_RESPONSE_SECONDS = 8.0
_POLL_SECONDS = 0.05
#: The printed commands have the ports of the manual, because the real ports are gone when the student reads the commands.
_MANUAL_PORT = 11100
_LAST_LINES_COUNT = 10
_LINE_BYTES = 4096


class Failed(Exception):
    """The server has failed a scenario. The message explains the failure to the student."""


class NoLeader(Failed):
    """The nodes do not elect a lasting leader."""

    def __init__(self) -> None:
        super().__init__(
            "No lasting leader has appeared. Run `hraft lab check` without --server, to check your Raft. "
            'Your server must keep printing the lines such as "n1 is a leader in term 1", which this check reads.'
        )


class Request(NamedTuple):
    """A write of a key, a read if `value` is None, or a deletion if `value` is empty."""

    key: str
    value: str | None = None
    request_id: str = ""


class Exchange(NamedTuple):
    """A request with its response. `status` is None if there was no response."""

    node: int
    request: Request
    status: int | None
    text: str

    def has_value(self, value: str) -> bool:
        try:
            return bool(json.loads(self.text)[self.request.key] == value)
        except ValueError, LookupError, TypeError:
            return False

    def __str__(self) -> str:
        key, value, request_id = self.request
        header = f" -H 'Request-Id: {request_id}'" if request_id else ""
        if value is None:
            rest = f"/{key}"
        elif value == "":
            rest = f"/{key} -X DELETE{header}"
        else:
            rest = f"{header} -d '{json.dumps({key: value})}'"
        response = " ".join([str(self.status or "no response"), *self.text.split()])
        return f"curl localhost:{_MANUAL_PORT + self.node}/key{rest}    # {response:.120}"


class _Process:
    """One node. A thread reads its output, which shows the node's role and term."""

    def __init__(self, command: list[str]) -> None:
        self.last_lines: deque[str] = deque(maxlen=_LAST_LINES_COUNT)
        #: The last lines of the latest complete traceback.
        self.traceback: list[str] = []
        self.state = (0, "follower")
        self.popen = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
        self._reader = Thread(target=self._read, daemon=True)
        self._reader.start()

    def _read(self) -> None:
        assert self.popen.stdout is not None
        traceback: deque[str] = deque(maxlen=_LAST_LINES_COUNT)
        with self.popen.stdout as output:
            while line := output.readline(_LINE_BYTES).decode(errors="replace"):
                self.last_lines.append(line.rstrip())
                if match := re.search(r"n\d is a (leader|candidate|follower) in term (\d+)", line):
                    self.state = (int(match[2]), match[1])
                if line.startswith("Traceback (most recent call last)"):
                    traceback.append(line.rstrip())
                elif traceback:
                    traceback.append(line.rstrip())
                    # The exception follows the indented frames. Twisted puts "--- <exception caught here> ---" between frames.
                    if not line.startswith((" ", "---")):
                        self.traceback = list(traceback)
                        traceback.clear()

    def kill(self) -> None:
        self.popen.kill()
        self.popen.wait()
        self._reader.join(1)


class Cluster:
    """The nodes of one scenario, which run until `stack` is closed. `transcript` has the lines that explain a failure."""

    def __init__(self, stack: ExitStack, server_path: str, raft_path: str) -> None:
        self._stack = stack
        self._directory = stack.enter_context(TemporaryDirectory(prefix="hraft-lab-", ignore_cleanup_errors=True))
        self.network = Network(stack)
        self._command = [sys.executable, "-u", server_path, raft_path]
        self._processes: dict[int, _Process] = {}
        #: Each process with its node, including the killed processes, in the order of their starts.
        self._started: list[tuple[int, _Process]] = []
        self.transcript: list[str] = []

    # --- Processes ---

    def start(self, *nodes: int) -> None:
        """Start nodes, and wait until all running nodes listen."""
        for node in nodes:
            options = ["--port", str(self.network.base_ports[node]), "--dir", self._directory]
            self._processes[node] = _Process([*self._command, f"n{node}", *options])
            self._started.append((node, self._processes[node]))
            self._stack.callback(self._processes[node].kill)
        self.wait_for(lambda: all(map(self._is_listening, nodes)), Failed("A node does not listen on its HTTP port."))

    def _is_listening(self, node: int) -> bool:
        with suppress(OSError), socket.create_connection((HOST, self.network.base_ports[node] + node), _RESPONSE_SECONDS):
            return True
        return False

    def kill(self, node: int) -> None:
        self._processes.pop(node).kill()

    def check_running(self) -> None:
        """Raise Failed with the last lines of a node that has exited by itself."""
        for node, process in self._processes.items():
            if process.popen.poll() is not None:
                process.kill()
                raise Failed(f"n{node} has exited with code {process.popen.returncode}.{self._last_lines(node)}")

    def _last_lines(self, node: int) -> str:
        lines = list(self._processes[node].last_lines)
        return "\n    ".join([" Its last lines:", *lines]) if lines else " It has printed nothing."

    def with_tracebacks(self, problem: str) -> str:
        """Append the last traceback of each node to `problem`, unless the text already shows that exception."""
        tracebacks = {node: process.traceback for node, process in self._started if process.traceback}
        for node, lines in tracebacks.items():
            if lines[-1] not in problem:
                problem += "\n    ".join([f"\nThe last traceback of n{node} ends with:", *lines])
        return problem

    def pause(self) -> None:
        time.sleep(_POLL_SECONDS)
        self.check_running()

    def wait_for[T](self, condition: Callable[[], T | None], failure: Failed) -> T:
        """Return the first true result of `condition`. Raise `failure` if there is none in time."""
        deadline = time.monotonic() + PATIENCE_SECONDS
        while not (result := condition()):
            self.pause()
            if time.monotonic() > deadline:
                raise failure
        return result

    # --- Roles ---

    def term(self) -> int:
        """Return the highest term of the running nodes."""
        return max(process.state[0] for process in self._processes.values())

    def leader(self, other_than: int | None = None) -> int:
        """Wait for the leader of the highest term, and return its number. The node `other_than` is ignored."""
        return self.wait_for(lambda: self.find_leader(other_than), NoLeader())

    def find_leader(self, other_than: int | None = None) -> int | None:
        """Return the leader of the highest term, or None if that term has no leader yet."""
        states = {node: process.state for node, process in self._processes.items() if node != other_than}
        term, _ = max(states.values())
        return next((node for node, state in states.items() if state == (term, "leader")), None)

    def followers(self) -> list[int]:
        leader = self.leader()
        return [node for node in NODES if node != leader]

    # --- Requests ---

    def send(self, node: int, request: Request) -> Exchange:
        """Send a request once."""
        port = self.network.base_ports[node] + node
        headers = {"Request-Id": request.request_id} if request.request_id else {}
        try:
            with closing(http.client.HTTPConnection(HOST, port, timeout=_RESPONSE_SECONDS)) as connection:
                if request.value is None:
                    connection.request("GET", f"/key/{request.key}")
                elif request.value == "":
                    connection.request("DELETE", f"/key/{request.key}", headers=headers)
                else:
                    connection.request("POST", "/key", json.dumps({request.key: request.value}), headers)
                response = connection.getresponse()
                return Exchange(node, request, response.status, response.read(_LINE_BYTES).decode(errors="replace"))
        except OSError, http.client.HTTPException:
            return Exchange(node, request, None, "")

    def insist(self, choose_node: Callable[[], int], request: Request, rule: str) -> Exchange:
        """Retry a request until it gets status 200. Raise Failed with `rule` if the server keeps refusing the request."""
        began_at = refused_since = time.monotonic()
        refused_term = None
        while (exchange := self.send(choose_node(), request)).status != 200:
            self.pause()
            now = time.monotonic()
            if self.term() != refused_term:
                if now - began_at > PATIENCE_SECONDS:
                    raise NoLeader
                refused_term, refused_since = self.term(), now
            elif now - refused_since > _REFUSAL_SECONDS:
                self.show(exchange)
                if exchange.status == 500:
                    rule += f" n{exchange.node} has raised an exception.{self._last_lines(exchange.node)}"
                raise Failed(rule)
        return exchange

    def show(self, exchange: Exchange) -> Exchange:
        """Add an exchange to the transcript, and return it."""
        self.transcript.append(str(exchange))
        return exchange

    def note(self, event: str) -> None:
        self.transcript.append(f"# {event}")
