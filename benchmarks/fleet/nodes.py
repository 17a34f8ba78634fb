"""The nodes of hraft or etcd, and their failures. The judge asks both with etcd's JSON API."""

import base64
import http.client
import json
import os
import re
import signal
import ssl
import subprocess
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

from benchmarks.fleet.messages import PASSWORD, USER
from benchmarks.logins import JOIN_OPTIONS, secure_options
from benchmarks.systems import ROOT
from tests.support import certificates
from tests.support.ports import free_ports
from tests.support.processes import PATIENCE_SECONDS

_HOST = "127.0.0.1"
_VOTERS_COUNT = 3


def environment_of(checkout: Path) -> dict[str, str]:
    """Return the environment of a process with the hraft of a checkout, and without the settings of the user."""
    kept = {name: value for name, value in os.environ.items() if not name.startswith(("HRAFT", "ETCD"))}
    return kept | {"PYTHONPATH": f"{checkout}:{ROOT}", "GRPC_VERBOSITY": "NONE", "ETCD_UNSUPPORTED_ARCH": "arm64"}


class Node:
    """Its command and addresses stay the same, while its processes change."""

    process: subprocess.Popen[bytes]

    def __init__(self, name: str, scheme: str) -> None:
        self.name = name
        self.port, peer_port = free_ports(2)
        self.address, self.peer_address = f"{_HOST}:{self.port}", f"{_HOST}:{peer_port}"
        self.url, self.peer_url = f"{scheme}://{self.address}", f"{scheme}://{self.peer_address}"
        self.command: list[str] = []
        self.is_up = False

    def connections_count(self) -> int:
        """Count the established connections of clients, including those that the node has not accepted yet."""
        rows = (line.split() for line in Path("/proc/net/tcp").read_text().splitlines())
        return sum(row[1].endswith(f":{self.port:04X}") and row[3] == "01" for row in rows)


class Nodes:
    """Three voters, and any replicas. They are killed when the stack closes."""

    def __init__(self, stack: ExitStack, folder: Path, checkout: Path, has_tls: bool, files_count: int | None) -> None:
        self._stack, self._folder, self._environment = stack, folder, environment_of(checkout)
        self._under = ["prlimit", f"--nofile={files_count}"] if files_count else []
        self._scheme = "https" if has_tls else "http"
        self.cacert = certificates.ca() if has_tls else None
        self._context = ssl.create_default_context(cafile=self.cacert) if has_tls else None
        self._headers: dict[str, str] = {}
        self._signals = threading.Lock()
        self.voters = [Node(f"node{number}", self._scheme) for number in range(_VOTERS_COUNT)]
        self.replicas: list[Node] = []

    @property
    def up(self) -> list[Node]:
        """The nodes that the judge has not stopped."""
        return [node for node in self.voters + self.replicas if node.is_up]

    def start_hraft(self, replicas_count: int) -> None:
        """Start hraft. With TLS, it also checks a password."""
        self.replicas = [Node(f"replica{number}", self._scheme) for number in range(replicas_count)]
        first, options = self.voters[0], []
        join = ["--join", first.address]
        if self.cacert:
            options = secure_options(self._folder)
            self._headers = {"Authorization": "Basic " + _base64(f"{USER}:{PASSWORD}")}
            join += JOIN_OPTIONS
        for node in self.voters + self.replicas:
            node.command = [sys.executable, "-m", "twisted", "hraft", "--haddr", node.address, "--raddr", node.peer_address]
            node.command += [*options, *([] if node is first else join), *(["--learner"] if node in self.replicas else [])]
            node.command.append(node.name)
        self.start(*self.voters, *self.replicas)
        _patiently(self._has_all_voters, "all voters have joined")

    def _has_all_voters(self) -> bool:
        members = self._ask(self.voters[0], "cluster/member/list")["members"]
        return sum(not member.get("isLearner") for member in members) == _VOTERS_COUNT

    def start_etcd(self) -> None:
        """Start etcd. It checks no password."""
        options = ["--log-level", "error", "--initial-cluster", ",".join(f"{node.name}={node.peer_url}" for node in self.voters)]
        if self.cacert:
            made = certificates.node(_HOST)
            options += ["--cert-file", made.certificate, "--key-file", made.key, "--peer-trusted-ca-file", self.cacert]
            options += ["--peer-cert-file", made.certificate, "--peer-key-file", made.key]
        for node in self.voters:
            node.command = ["etcd", "--name", node.name, *options]
            node.command += ["--listen-client-urls", node.url, "--advertise-client-urls", node.url]
            node.command += ["--listen-peer-urls", node.peer_url, "--initial-advertise-peer-urls", node.peer_url]
        self.start(*self.voters)

    def start(self, *nodes: Node) -> None:
        """Start the processes, and wait until each serves a linearizable read."""
        for node in nodes:
            with (self._folder / f"{node.name}.log").open("ab") as log:
                command = [*self._under, *node.command]
                node.process = subprocess.Popen(command, stdout=log, stderr=log, env=self._environment, cwd=self._folder)
            self._stack.callback(self._stack.enter_context(node.process).kill)
            node.is_up = True
        _patiently(lambda: all(self._ask(node, "kv/range", key=_base64("any")) for node in nodes), "the nodes have started")

    def stop(self, node: Node, number: signal.Signals) -> None:
        """End or suspend a node."""
        with self._signals:
            node.is_up = False
            node.process.send_signal(signal.SIGCONT)
            node.process.send_signal(number)
        if number != signal.SIGSTOP:
            node.process.wait(PATIENCE_SECONDS)

    def repair(self) -> None:
        """Restart the voters that have been killed or suspended."""
        for node in self.voters:
            if not node.is_up:
                self.stop(node, signal.SIGKILL)
                self.start(node)

    def throttle(self, share: float) -> None:
        """Let the nodes run for only this share of every 100 ms, like the limit of a container."""
        ended = threading.Event()

        def alternate() -> None:
            while not ended.is_set():
                for number, part in ((signal.SIGSTOP, 1 - share), (signal.SIGCONT, share)):
                    with self._signals:
                        for node in self.up:
                            node.process.send_signal(number)
                    time.sleep(0.1 * part)

        self._stack.callback(ended.set)
        threading.Thread(target=alternate, daemon=True).start()

    def leader(self) -> Node:
        """Wait for a leader."""

        def leads(node: Node) -> bool:
            status = self._ask(node, "maintenance/status")
            return bool(status.get("leader") == status["header"]["member_id"])

        found: Node = _patiently(lambda: next(filter(leads, self.up), None), "a node leads")
        return found

    def term(self) -> int:
        """Return the term of the leader."""
        return int(self._insist(self.leader(), "maintenance/status")["raftTerm"])

    def put(self, node: Node, key: str, value: str) -> None:
        """Set a key."""
        self._insist(node, "kv/put", key=_base64(key), value=_base64(value))

    def keys_count(self, prefix: str) -> int:
        """Count the keys under a prefix that ends with a slash."""
        keys = {"key": _base64(prefix), "range_end": _base64(prefix[:-1] + "0")}
        return int(self._insist(self.leader(), "kv/range", count_only=True, **keys).get("count", 0))

    def requests(self) -> Counter[str]:
        """Return the responses of hraft's nodes by route, without those to the judge."""
        counts: Counter[str] = Counter()
        text = _patiently(lambda: "".join(self._request(node, "/metrics") for node in self.up), "the metrics")
        for route, count in re.findall(r'^hraft_http_requests_total\{.*?route="([^"]*)".*\} (\S+)$', text, re.MULTILINE):
            if not re.search("v3|etcd|metrics", route):
                counts[route] += int(float(count))
        return counts

    def _insist(self, node: Node, path: str, **body: object) -> Any:
        return _patiently(lambda: self._ask(node, path, **body), path)

    def _ask(self, node: Node, path: str, **body: object) -> Any:
        return json.loads(self._request(node, f"/v3/{path}", json.dumps(body)))

    def _request(self, node: Node, path: str, body: str | None = None) -> str:
        if node.process.poll() is not None:
            raise RuntimeError(f"{node.name} has ended: {(self._folder / f'{node.name}.log').read_text()[-1000:]}")
        connection = (
            http.client.HTTPSConnection(node.address, timeout=20, context=self._context)
            if self._context
            else http.client.HTTPConnection(node.address, timeout=20)
        )
        with closing(connection):
            connection.request("POST" if body else "GET", path, body, self._headers)
            response = connection.getresponse()
            text = response.read().decode()
        if response.status != 200:
            raise OSError(f"{node.name}: {response.status} {text:.200}")
        return text


def _patiently(find: Callable[[], Any], what: str) -> Any:
    deadline, reason = time.monotonic() + PATIENCE_SECONDS, ""
    while time.monotonic() < deadline:
        try:
            if found := find():
                return found
        except (OSError, http.client.HTTPException) as error:
            reason = f" ({error})"
        time.sleep(0.1)
    raise TimeoutError(f"not within {PATIENCE_SECONDS:g} s: {what}{reason}")


def _base64(text: str) -> str:
    return base64.b64encode(text.encode()).decode()
