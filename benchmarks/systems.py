"""The systems to compare:

three nodes of hraft (from any checkout), etcd or Consul, with real disks, started and stopped in the same way.
"""

import base64
import http.client
import json
import os
import shutil
import ssl
import subprocess
import sys
import time
from abc import ABC, abstractmethod
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

from benchmarks import logins
from benchmarks.processes import cpu_seconds, resident_mib
from tests.support import certificates
from tests.support.ports import free_ports

#: Time for a busy machine to start three nodes.
START_SECONDS = 60.0
ROOT = Path(__file__).resolve().parent.parent


class System(ABC):
    """The nodes of a system. `port` is the HTTP port of the leader after the start."""

    def __init__(self, name: str, folder: Path) -> None:
        self.name = name
        self.folder = folder
        self.port = 0
        #: Returns the port to advertise for a listening port. Set this to `Network.expose` before the start to delay all links.
        self.expose: Callable[[int], int] = lambda port: port
        #: The advertised HTTP ports of hraft or etcd.
        self.client_ports: list[int] = []
        #: The listening port behind each advertised port.
        self.listening_ports: dict[int, int] = {}
        #: If this is set before the start, all ports have TLS, and clients need the password of `benchmarks.logins`.
        self.cacert: str | None = None
        #: The headers with which a request logs in.
        self.headers: dict[str, str] = {}
        self.processes: list[subprocess.Popen[bytes]] = []

    @abstractmethod
    def start(self, nodes_count: int) -> None:
        """Wait until the nodes have a leader that accepts writes."""

    @abstractmethod
    def write(self, key: str, value: str) -> tuple[str, str, str]:
        """Return the method, path and body of a write."""

    @abstractmethod
    def read(self, key: str, is_linearizable: bool) -> tuple[str, str, str]:
        """Return the same for a read; with `is_linearizable` false, it may be stale."""

    def plain_read(self, key: str) -> tuple[str, str, str]:
        """Return the request of the simplest read that is up to date."""
        return self.read(key, is_linearizable=True)

    def stop(self) -> None:
        """Stop all processes immediately."""
        for process in self.processes:
            process.kill()
        for process in self.processes:
            process.wait()

    def cpu_seconds(self) -> float:
        """Return the CPU time of all nodes."""
        return sum(cpu_seconds(process.pid) for process in self.processes)

    def resident_mib(self) -> float:
        """Return the memory of the node with the highest usage."""
        return max(resident_mib(process.pid) for process in self.processes)

    def connect(self, port: int, timeout_seconds: float) -> http.client.HTTPConnection:
        """Return a connection to a node."""
        if self.cacert is None:
            return http.client.HTTPConnection(logins.HOST, port, timeout=timeout_seconds)
        context = ssl.create_default_context(cafile=self.cacert)
        return http.client.HTTPSConnection(logins.HOST, port, timeout=timeout_seconds, context=context)

    def log_in(self) -> None:
        """Set `headers`, if the system needs a login."""
        if self.cacert:
            self.headers = {"Authorization": "Basic " + _base64(f"{logins.USER}:{logins.PASSWORD}")}

    def is_leader(self, port: int) -> bool:
        """Return whether a node of hraft or etcd reports that it is the leader."""
        try:
            status = json.loads(self._get(port, "/v3/maintenance/status", b"{}"))
        except OSError, http.client.HTTPException, ValueError:
            return False
        return bool(status.get("leader")) and status["leader"] == status.get("header", {}).get("member_id")

    def _choose_ports(self, nodes_count: int) -> tuple[list[int], list[int]]:
        """Return the listening ports and the advertised ports. In both lists, each node has an HTTP port and then a Raft port."""
        listening = free_ports(2 * nodes_count)
        advertised = [self.expose(port) for port in listening]
        self.client_ports = advertised[::2]
        self.listening_ports = dict(zip(advertised, listening, strict=True))
        return listening, advertised

    def _get(self, port: int, path: str, body: bytes | None = None) -> bytes:
        connection = self.connect(port, 5)
        try:
            connection.request("GET" if body is None else "POST", path, body, self.headers)
            return connection.getresponse().read()
        finally:
            connection.close()

    def _run(self, name: str, command: list[str], environment: dict[str, str]) -> None:
        with (self.folder / f"{name}.log").open("ab") as log:
            self.processes.append(
                subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, env=environment, cwd=self.folder)
            )

    def _wait(self, holds: object, what: str) -> None:
        deadline = time.monotonic() + START_SECONDS
        while not holds():  # type: ignore[operator]
            if any(process.poll() is not None for process in self.processes):
                raise SystemExit(f"{self.name}: a node ended while it was waited for: {what}; see {self.folder}")
            if time.monotonic() > deadline:
                raise SystemExit(f"{self.name}: not within {START_SECONDS:g} s: {what}; see {self.folder}")
            time.sleep(0.05)


class Hraft(System):
    """hraft from a checkout: this one, or that of another commit."""

    def __init__(self, name: str, folder: Path, checkout: Path = ROOT, reactor: str = "default") -> None:
        super().__init__(name, folder)
        self.checkout = checkout
        #: The module that runs `twist`, with its arguments.
        self.twist = ["twisted"]
        #: Further options for all nodes.
        self.options: list[str] = []
        self._reactor = reactor

    def start(self, nodes_count: int) -> None:
        listening, ports = self._choose_ports(nodes_count)
        self.port = ports[0]
        environment = {**os.environ, "PYTHONPATH": os.pathsep.join(map(str, (self.checkout, ROOT)))}
        host, options = logins.HOST, []
        join_options = ["--join", f"{host}:{self.port}"]
        if self.cacert:
            options = logins.secure_options(self.folder)
            join_options += logins.JOIN_OPTIONS
        self.log_in()
        for number in range(nodes_count):
            join = join_options if number else []
            command = [sys.executable, "-m", *self.twist, f"--reactor={self._reactor}", "hraft", *options, *self.options]
            command += ["--haddr", f"{host}:{listening[2 * number]}", "--raddr", f"{host}:{listening[2 * number + 1]}", *join]
            if ports != listening:
                command += ["--haddr-adv", f"{host}:{ports[2 * number]}", "--raddr-adv", f"{host}:{ports[2 * number + 1]}"]
            self._run(f"node{number}", [*command, str(self.folder / f"node{number}")], environment)
            self._wait(partial(self._has_voters, number + 1), f"{number + 1} voters")
        self._wait(self._is_first_leading, "the first node as the leader")

    def _is_first_leading(self) -> bool:
        status = self._status()
        return bool(status) and status["leader"] == status["me"]

    def _has_voters(self, count: int) -> bool:
        return len(self._status().get("voters", ())) == count

    def _status(self) -> dict[str, Any]:
        try:
            answer: dict[str, Any] = json.loads(self._get(self.port, "/status"))
            return answer
        except OSError, http.client.HTTPException, ValueError:
            return {}

    def write(self, key: str, value: str) -> tuple[str, str, str]:
        return "POST", "/key", json.dumps({key: value})

    def read(self, key: str, is_linearizable: bool) -> tuple[str, str, str]:
        return "GET", f"/v1/kv/{key}" if is_linearizable else f"/v1/kv/{key}?level=stale", ""

    def plain_read(self, key: str) -> tuple[str, str, str]:
        return "GET", f"/key/{key}", ""


class EtcdRequests(System):
    """The requests of etcd's JSON gateway."""

    def write(self, key: str, value: str) -> tuple[str, str, str]:
        return "POST", "/v3/kv/put", json.dumps({"key": _base64(key), "value": _base64(value)})

    def read(self, key: str, is_linearizable: bool) -> tuple[str, str, str]:
        return "POST", "/v3/kv/range", json.dumps({"key": _base64(key), "serializable": not is_linearizable})


class HraftV3(EtcdRequests, Hraft):
    """hraft with the requests of etcd."""


class Etcd(EtcdRequests):
    """etcd from Debian, with its JSON gateway."""

    def start(self, nodes_count: int) -> None:
        program = shutil.which("etcd")
        if program is None:
            raise SystemExit("etcd is not installed; on Debian: apt-get install etcd-server")
        listening, ports = self._choose_ports(nodes_count)
        scheme, options = "http", []
        if self.cacert:
            scheme, made = "https", certificates.node(logins.HOST)
            options += ["--cert-file", made.certificate, "--key-file", made.key, "--peer-trusted-ca-file", self.cacert]
            options += ["--peer-cert-file", made.certificate, "--peer-key-file", made.key]
        peers = ",".join(f"n{number}={scheme}://127.0.0.1:{ports[2 * number + 1]}" for number in range(nodes_count))
        for number in range(nodes_count):
            client, peer = (f"{scheme}://127.0.0.1:{ports[2 * number + each]}" for each in (0, 1))
            listen_client, listen_peer = (f"{scheme}://127.0.0.1:{listening[2 * number + each]}" for each in (0, 1))
            command = [program, "--name", f"n{number}", "--data-dir", str(self.folder / f"n{number}"), "--initial-cluster", peers]
            command += ["--listen-client-urls", listen_client, "--advertise-client-urls", client, *options]
            command += ["--listen-peer-urls", listen_peer, "--initial-advertise-peer-urls", peer, "--log-level", "error"]
            self._run(f"n{number}", command, {**os.environ, "ETCD_UNSUPPORTED_ARCH": "arm64"})
        self._wait(lambda: any(self._leads(ports[2 * number]) for number in range(nodes_count)), "a leader")
        if self.cacert:
            self._call_auth("user/add", name=logins.USER, password=logins.PASSWORD)
            self._call_auth("user/grant", user=logins.USER, role="root")
            self._call_auth("enable")
            self.log_in()

    def log_in(self) -> None:
        """Get a new token, which expires after five idle minutes."""
        if self.cacert:
            self.headers = {}
            self.headers = {"Authorization": self._call_auth("authenticate", name=logins.USER, password=logins.PASSWORD)["token"]}

    def _call_auth(self, route: str, **fields: str) -> Any:
        return json.loads(self._get(self.port, f"/v3/auth/{route}", json.dumps(fields).encode()))

    def _leads(self, port: int) -> bool:
        if self.is_leader(port):
            self.port = port
        return self.port == port


class Consul(System):
    """Consul's servers, with the Raft timing that its manual advises for production, and without the check for updates."""

    def start(self, nodes_count: int) -> None:
        program = shutil.which("consul")
        if program is None:
            raise SystemExit("consul is not installed; conda-forge has it")
        ports = free_ports(3 * nodes_count)
        for number in range(nodes_count):
            http_port, raft_port, gossip_port = ports[3 * number : 3 * number + 3]
            settings = {
                "ports": {"http": http_port, "server": raft_port, "serf_lan": gossip_port, "serf_wan": -1, "dns": -1, "grpc": -1},
                "performance": {"raft_multiplier": 1},
                "disable_update_check": True,
            }
            (self.folder / f"n{number}.json").write_text(json.dumps(settings))
            command = [program, "agent", "-server", f"-bootstrap-expect={nodes_count}", "-bind=127.0.0.1", "-log-level=warn"]
            command += [f"-node=n{number}", f"-data-dir=n{number}", f"-config-file=n{number}.json"]
            command += [f"-retry-join=127.0.0.1:{ports[2]}", "-retry-interval=1s"]
            self._run(f"n{number}", command, {**os.environ, "CHECKPOINT_DISABLE": "1"})
        self._wait(partial(self._is_ready, ports, nodes_count), "a leader, and healthy nodes")

    def _is_ready(self, ports: list[int], nodes_count: int) -> bool:
        """A session needs the health check of its node, which appears a moment after the election."""
        try:
            leader = json.loads(self._get(ports[0], "/v1/status/leader"))
            self.port = ports[ports.index(int(leader.rpartition(":")[2])) - 1]
            return len(json.loads(self._get(self.port, "/v1/health/state/passing"))) == nodes_count
        except OSError, http.client.HTTPException, ValueError:
            return False

    def write(self, key: str, value: str) -> tuple[str, str, str]:
        return "PUT", f"/v1/kv/{key}", value

    def read(self, key: str, is_linearizable: bool) -> tuple[str, str, str]:
        return "GET", f"/v1/kv/{key}?{'consistent' if is_linearizable else 'stale'}", ""


def checkout_of(commit: str, folder: Path) -> Path:
    """Create a folder with the hraft of a commit, and return it."""
    archive = subprocess.run(["git", "-C", str(ROOT), "archive", commit, "hraft", "twisted"], capture_output=True, check=False)
    if archive.returncode:
        raise SystemExit(f"{commit!r} is not a commit of this repository (see --help)")
    folder.mkdir()
    subprocess.run(["tar", "-x", "-C", str(folder)], input=archive.stdout, check=True)
    return folder


def _base64(text: str) -> str:
    return base64.b64encode(text.encode()).decode()
