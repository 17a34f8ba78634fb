"""Real `twist hraft` processes for the chaos tests."""

import glob
import http.client
import json
import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import hraft
from tests.release.chaos.links import Network, Place

#: The folder with the hraft that the tests import.
CURRENT_SOURCE = Path(hraft.__file__).resolve().parent.parent
#: Small, to cause many snapshots.
SNAPSHOT_OPTIONS = ("--snapshot-entries", "400")
#: Texts that must not appear in the log of a node.
DEFECTS = ("Traceback", "internal error", "Unhandled error")


def faketime_library() -> str | None:
    """Return the path of libfaketime if it is installed."""
    found = glob.glob("/usr/lib/*/faketime/libfaketimeMT.so.1") + glob.glob("/usr/lib*/faketime/libfaketimeMT.so.1")
    return found[0] if found else None


def _remove_files_of_faketime(process_id: int) -> None:
    """Remove what libfaketime leaves behind after SIGKILL. A later `faketime` with the same process id would refuse to start."""
    for name in f"faketime_shm_{process_id}", f"sem.faketime_sem_{process_id}":
        Path("/dev/shm", name).unlink(missing_ok=True)


@dataclass(frozen=True)
class Reply:
    """The HTTP response of a node."""

    status: int
    body: bytes
    headers: dict[str, str]

    def json(self) -> dict[str, Any]:
        """Return the body as a JSON object; empty if it is not one."""
        try:
            found = json.loads(self.body)
        except ValueError:
            return {}
        return found if isinstance(found, dict) else {}


class Connection(http.client.HTTPConnection):
    """A connection to one node. It never reconnects, to distinguish requests that were not sent from those without a response."""

    auto_open = 0

    def __init__(self, network: Network, place: Place, seconds: float) -> None:
        super().__init__(place.http_host, place.http_port, timeout=seconds)
        self.sock = network.dial(place, seconds)
        self._headers = {} if network.users is None else network.users.headers
        if network.security is not None:
            self.sock = network.security.context.wrap_socket(self.sock, server_hostname=place.http_host)

    def ask(self, method: str, path: str, body: bytes | None, seconds: float) -> Reply:
        """Send a request. Raises OSError or HTTPException if there is no complete response."""
        assert self.sock is not None
        self.sock.settimeout(seconds)
        self.request(method, path, body, self._headers)
        response = self.getresponse()
        return Reply(response.status, response.read(), {name.lower(): value for name, value in response.getheaders()})

    def stream(self, path: str) -> Iterator[bytes]:
        """Yield the JSON lines of a watch. Raises OSError or HTTPException."""
        self.request("GET", path, headers={**self._headers, "Accept": "application/x-ndjson"})
        with self.getresponse() as response:
            yield from response


class Node:
    """A node: its directory and addresses stay the same, while its processes change."""

    def __init__(self, network: Network, folder: Path, name: str, join: list[Node], has_own_clock: bool) -> None:
        self.network = network
        self.name = name
        self.join = join
        self.place = network.add(name)
        self.directory = folder / name
        self.log_path = folder / f"{name}.log"
        self.clock_path = folder / f"{name}.clock" if has_own_clock else None
        self.process: subprocess.Popen[bytes] | None = None
        self.is_paused = False
        #: The folder with the hraft that the next start runs.
        self.source = CURRENT_SOURCE
        self.set_clock("+0")

    def command(self) -> list[str]:
        """Return the command line, the same for each start. If possible, the process ends together with the test."""
        join = ["--join", ",".join(f"{node.place.http_host}:{node.place.http_port}" for node in self.join)] if self.join else []
        bound = ["setpriv", "--pdeathsig", "KILL"] if shutil.which("setpriv") else []
        twist = [sys.executable, "-m", "twisted", "hraft", "--id", self.name, *self.place.options]
        security = self.network.security
        secured = ["--insecure"] if security is None else security.options(self.name, self.place.http_host)
        secured += [] if self.network.users is None else self.network.users.options()
        return [*bound, *self.place.prefix, *twist, *SNAPSHOT_OPTIONS, *secured, *join, str(self.directory)]

    def environment(self) -> dict[str, str]:
        """Return the environment variables of the process."""
        found = {**os.environ, "PYTHONPATH": str(self.source), "PYTHONUNBUFFERED": "1"}
        library = faketime_library()
        if self.clock_path is not None and library is not None:
            # Change only CLOCK_REALTIME, because operators cannot set a monotonic clock.
            found |= {"LD_PRELOAD": library, "FAKETIME_TIMESTAMP_FILE": str(self.clock_path), "FAKETIME_CACHE_DURATION": "1"}
            found |= {"FAKETIME_DONT_FAKE_MONOTONIC": "1", "NO_FAKE_STAT": "1"}
        return found

    def start(self) -> None:
        """Start the process without waiting for the node."""
        with self.log_path.open("ab") as log:
            self.process = subprocess.Popen(
                self.command(), stdin=subprocess.DEVNULL, stdout=log, stderr=log, env=self.environment(), cwd=self.source
            )

    def is_running(self) -> bool:
        """Return whether the process is running."""
        return self.process is not None and self.process.poll() is None

    def kill(self) -> None:
        """Kill the process, even if it is suspended, and wait for its end."""
        if self.process is not None:
            self.process.kill()
            self.process.wait(30)
            if self.clock_path is not None:
                _remove_files_of_faketime(self.process.pid)
        self.is_paused = False

    def terminate(self) -> None:
        """Send SIGTERM, and SIGKILL after a timeout."""
        if self.process is not None and self.is_running():
            self.process.terminate()
            try:
                self.process.wait(20)
            except subprocess.TimeoutExpired:
                self.kill()

    def pause(self) -> None:
        """Suspend the process."""
        assert self.process is not None
        self.process.send_signal(signal.SIGSTOP)
        self.is_paused = True

    def resume(self) -> None:
        """Continue the process."""
        if self.is_running():
            assert self.process is not None
            self.process.send_signal(signal.SIGCONT)
        self.is_paused = False

    def set_clock(self, words: str) -> None:
        """Set the clock in the format of libfaketime: `+3600`, `-3600`, or a fixed date."""
        if self.clock_path is not None:
            fresh = self.clock_path.with_suffix(".new")
            fresh.write_text(words + "\n")
            fresh.replace(self.clock_path)

    def ask(self, method: str, path: str, body: Any = None, seconds: float = 2.0) -> Reply | None:
        """Send one request on a new connection; return None if there is no response."""
        data = body if body is None or isinstance(body, bytes) else json.dumps(body).encode()
        try:
            connection = Connection(self.network, self.place, seconds)
        except OSError:
            return None
        try:
            return connection.ask(method, path, data, seconds)
        except OSError, http.client.HTTPException:
            return None
        finally:
            connection.close()

    def status(self, seconds: float = 2.0) -> dict[str, Any]:
        """Return GET /status, or an empty result if the node does not respond."""
        reply = self.ask("GET", "/status", seconds=seconds)
        return reply.json() if reply is not None and reply.status == 200 else {}

    def defects(self) -> list[str]:
        """Return log lines that no fault justifies."""
        if not self.log_path.exists():
            return []
        lines = self.log_path.read_text("utf-8", "replace").splitlines()
        return [f"{self.name} logged: {line}" for line in lines if any(word in line for word in DEFECTS)]
