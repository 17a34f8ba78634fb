"""Run `hraft restore` against real nodes, pause it between its steps, and open the gate of a restored cluster."""

import os
import re
import ssl
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from hraft.auth.users import hash_token, line_of
from hraft.kv.users import User
from tests.support import certificates
from tests.support.processes import Node, ProcessCluster

ADMIN_TOKEN = "token-of-the-admin"
AS_ADMIN = {"Authorization": f"Bearer {ADMIN_TOKEN}"}
#: The time to live of the lease that stops all grants after a restore. It is not imported, so that older releases can be tested.
GATE_SECONDS = 15
_COMMAND_SECONDS = 240
#: The real command, which prints the name of each pause, and then reads a line from stdin.
_PAUSING_COMMAND = """
import sys
from collections import Counter
from hraft.cli.backup.restore_steps import RestoreSteps
from hraft.cli.main import main

send, counts = RestoreSteps._send, Counter()

PAUSES = {("UploadBackup", 2): "upload", ("FinishRestore", 1): "finish", ("FinishRestore", 2): "carry over"}

async def pausing_send(steps, step):
    kind = type(step).__name__
    counts[kind] += 1
    if pause := PAUSES.get((kind, counts[kind])):
        print(pause, flush=True)
        sys.stdin.readline()
    return await send(steps, step)

RestoreSteps._send = pausing_send
main()
"""


def open_gate(node: Node, headers: dict[str, str] | None = None) -> None:
    """Let a restored or recovered cluster grant leases at once, for a test that is not about the gate.

    The gate is the only lease without keys that such a cluster has. A cluster with users needs the `headers` of an admin.
    """
    for lease in node.ask("GET", "/v1/leases", headers=headers).json()["leases"]:
        if lease["ttl"] == GATE_SECONDS and lease["keys_count"] == 0:
            reply = node.ask("DELETE", f"/v1/leases/{lease['id']}", headers=headers)
            assert reply.status in (200, 404), reply  # On a busy machine, the gate may just have expired.


def secure(cluster: ProcessCluster) -> tuple[str, ...]:
    """Give the cluster's nodes TLS, and return the node options that require a login. The admin's token is in `admin.token`."""
    users, token = cluster.folder / "users", cluster.folder / "admin.token"
    write_secret(users, line_of(User("admin", "admin", tokens=(hash_token(ADMIN_TOKEN),))).decode())
    write_secret(token, ADMIN_TOKEN)
    made = certificates.node("localhost")
    cluster.context = ssl.create_default_context(cafile=certificates.ca())
    cluster.certificates_of = lambda node: ["--cert", made.certificate, "--key", made.key, "--cacert", certificates.ca()]
    return "--auth", f"file:{users}", "--join-auth", str(token)


def write_secret(path: Path, text: str) -> None:
    path.touch(0o600)
    path.write_text(text)


def undo_command(stderr: str) -> str:
    """Return the command that a restore has printed for undoing it."""
    [command] = re.findall(r"to bring it back, run: (.*)", stderr)
    return str(command)


class Operator:
    """Runs `hraft` in a folder, with the variables for reaching `nodes` as an admin, and with no other HRAFT_ variables."""

    def __init__(self, folder: Path, *nodes: Node) -> None:
        folder.mkdir(exist_ok=True)
        self.folder = folder
        self._node = nodes[0]
        cluster = self._node.cluster
        self.environment = {name: value for name, value in cluster.plain_environment.items() if not name.startswith("HRAFT_")}
        self.environment["PATH"] = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
        scheme = "http"
        if cluster.context is not None:
            scheme = "https"
            self.environment.update(HRAFT_CACERT=certificates.ca(), HRAFT_TOKEN_FILE=str(cluster.folder / "admin.token"))
        self.endpoints = ",".join(f"{scheme}://{node.http_address}" for node in nodes)
        self.environment["HRAFT_ENDPOINTS"] = self.endpoints

    @property
    def cluster_id(self) -> str:
        headers = None if self._node.cluster.context is None else AS_ADMIN
        return str(self._node.ask("GET", "/v1/status", headers=headers).json()["cluster_id"])

    def files(self) -> list[str]:
        return sorted(path.name for path in self.folder.iterdir())

    def attempt(self, *words: object) -> subprocess.CompletedProcess[str]:
        """Run a command that may fail."""
        return self._run([sys.executable, "-m", "hraft", *map(str, words)])

    def run(self, *words: object) -> subprocess.CompletedProcess[str]:
        """Run a command that must succeed."""
        done = self.attempt(*words)
        assert 0 == done.returncode, done.stderr
        return done

    def shell(self, line: str) -> subprocess.CompletedProcess[str]:
        return self._run(["sh", "-c", line])

    def restore(self, file: object, *options: object) -> subprocess.CompletedProcess[str]:
        return self.run("restore", file, "--into", self.cluster_id, *options)

    @contextmanager
    def pausing_restore(self, file: object, *options: str) -> Iterator[PausingRestore]:
        """Start a restore, and yield when the nodes have the first of its parts. The backup must have several parts."""
        command = [sys.executable, "-c", _PAUSING_COMMAND, "restore", str(file), "--into", self.cluster_id, *options]
        pipes: dict[str, Any] = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
        with subprocess.Popen(command, cwd=self.folder, env=self.environment, text=True, **pipes) as process:
            try:
                restore = PausingRestore(process)
                restore.wait_for("upload")
                yield restore
            finally:
                process.kill()

    def _run(self, command: list[str]) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            command, cwd=self.folder, env=self.environment, input="", capture_output=True, text=True, timeout=_COMMAND_SECONDS
        )


class PausingRestore:
    """A running `hraft restore` with three pauses.

    "upload" comes before the second part, and "finish" before the last step. If the store is so large that the last step needs
    several log entries, "carry over" comes after the first of them.
    """

    def __init__(self, process: subprocess.Popen[str]) -> None:
        self.process = process

    def wait_for(self, step: str) -> None:
        assert self.process.stdout is not None and self.process.stderr is not None
        assert f"{step}\n" == self.process.stdout.readline(), self.process.stderr.read()

    def resume(self) -> None:
        assert self.process.stdin is not None
        self.process.stdin.write("\n")
        self.process.stdin.flush()

    def complete(self) -> subprocess.CompletedProcess[str]:
        """Let the command run to its end, without further pauses."""
        stdout, stderr = self.process.communicate(timeout=_COMMAND_SECONDS)
        return subprocess.CompletedProcess(self.process.args, self.process.returncode, stdout, stderr)
