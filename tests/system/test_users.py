"""Real nodes with users: the examples of docs/operate/security.md, joining, reloads, and a search for leaked secrets."""

import http.client
import json
import os
import re
import signal
import subprocess
import sys
from base64 import b64encode
from contextlib import suppress
from itertools import takewhile
from pathlib import Path

import pytest

from tests.support.paths import ROOT
from tests.support.ports import free_ports
from tests.support.processes import PATIENT, Node, ProcessCluster, wait_until
from tests.support.requirements import needs_program

PAGE = ROOT / "docs" / "operate/security.md"
PASSWORD = "correct horse"

pytestmark = [pytest.mark.long, needs_program("curl")]


def example() -> list[str]:
    """Return the first commands of the page."""
    begin = PAGE.read_text("utf-8").replace("\\\n", "").split("    umask 077\n", 1)[1]
    lines = takewhile(lambda line: not line or line.startswith("    "), begin.splitlines())
    return ["umask 077", *(line.strip() for line in lines if line.strip())]


class Shell:
    """A shell in its own directory."""

    def __init__(self, cluster: ProcessCluster) -> None:
        self.folder = cluster.folder / "home"
        self.folder.mkdir()
        self.environment = {**cluster.environment, "HOME": str(self.folder)}

    def run(self, line: str) -> subprocess.CompletedProcess[str]:
        """Run a command line in which `hraft` is the tested version."""
        script = f'set -e; umask 077; hraft() {{ "{sys.executable}" -m hraft "$@"; }}\n{line}'
        return subprocess.run(
            ["bash", "-c", script], cwd=self.folder, env=self.environment, capture_output=True, text=True, timeout=120
        )


def told(node: Node, header: str, method: str, path: str) -> int:
    return node.ask(method, path, b"x" if method == "PUT" else None, headers={"Authorization": header}).status


@pytest.mark.scenario("O8", "O11")
@pytest.mark.real_starts
def test_o11_the_page_and_no_secret_anywhere(cluster: ProcessCluster) -> None:
    """The commands of the page work, and a node can only join with the credentials of an admin.

    No password, token or header appears in logs, data directories or command lines, and all created files are private.
    """
    before = os.umask(0)
    try:
        shell = Shell(cluster)
        first = cluster.node(*PATIENT, "--auth", f"file:{shell.folder}/admins")
        for line in example():
            _follow(line, shell, first)
        logins = ("--auth", f"file:{shell.folder}/admins", "--join-auth", f"{shell.folder}/ada.secret")
        second = cluster.node(*PATIENT, *logins, join=[first])
        second.start().wait_until_started()
    finally:
        os.umask(before)
    token = (shell.folder / "web.token").read_text().strip()
    # The first node authenticates the request and forwards it.
    assert [200, 403, 401] == [
        told(node, f"Bearer {said}", "PUT", path)
        for node, said, path in ((second, token, "/v1/kv/web/a"), (second, token, "/v1/kv/a"), (second, "none", "/v1/kv/web/a"))
    ]
    refused = cluster.node("--auth", f"file:{shell.folder}/admins", join=[first]).start()
    assert 78 == refused.wait_for_exit()
    assert "--join-auth" in refused.log().strip().splitlines()[-1]
    _look_for_secrets(cluster, (PASSWORD, token, "correct%20horse", "YWRhOmNvcnJlY3Q"))


def _follow(line: str, shell: Shell, first: Node) -> None:
    """Return one line of the page."""
    if line.startswith("twist"):
        if "--join" not in line:
            first.start().wait_until_started()
            # It is ready one heartbeat later, which is faster than a reader can type.
            wait_until(lambda: first.ask("GET", "/readyz").status == 200, "the node is ready")
        return
    if line.startswith("export "):
        name, _, value = line.removeprefix("export ").partition("=")
        shell.environment[name] = value.strip("'")
        return
    command, _, expected = line.partition(" # ")
    command = command.rstrip().replace("localhost:11000", first.http_address)
    if command.startswith("curl"):
        command = command.replace("curl", "curl -s -o answer -w '%{http_code}'", 1)
    command = command.replace("hraft --", f"hraft -e http://{first.http_address} --")
    done = shell.run(command)
    assert 0 == done.returncode, (line, done.stderr)
    if expected:
        assert expected == done.stdout, (line, (shell.folder / "answer").read_text())


def _look_for_secrets(cluster: ProcessCluster, secrets: tuple[str, ...]) -> None:
    for node in cluster.nodes:
        for secret in secrets:
            assert secret not in node.log(), node.name
        if node.is_running():
            assert node.process is not None
            argv = Path(f"/proc/{node.process.pid}/cmdline").read_bytes()
            assert not any(secret.encode() in argv for secret in secrets)
        for path in (node.directory, *node.directory.rglob("*")) if node.directory.exists() else ():
            mode = path.stat().st_mode & 0o777
            assert (0o700 if path.is_dir() else 0o600) == mode, (path, oct(mode))
            assert path.is_dir() or not any(secret.encode() in path.read_bytes() for secret in secrets), path


def basic(user: str, password: str) -> dict[str, str]:
    return {"Authorization": "Basic " + b64encode(f"{user}:{password}".encode()).decode()}


class Protected:
    """A cluster of three nodes, each with the admin `root` in its file."""

    def __init__(self, cluster: ProcessCluster) -> None:
        self.shell = Shell(cluster)
        self.shell.run(f"echo '{PASSWORD}' | hraft users add admins root --role admin; echo 'root:{PASSWORD}' > root.secret")
        self.options = ("--auth", f"file:{self.shell.folder}/admins", "--join-auth", f"{self.shell.folder}/root.secret")
        self.shell.environment["HRAFT_PASSWORD"] = PASSWORD

    def run(self, node: Node, words: str) -> subprocess.CompletedProcess[str]:
        """Run a subcommand as root on this node."""
        return self.shell.run(f"hraft -e http://{node.http_address} --user root {words}")

    def add(self, node: Node, name: str) -> subprocess.CompletedProcess[str]:
        return self.run(node, f"users add {name} --role write <<< 'open sesame'")


def login(node: Node, name: str) -> int:
    return node.ask("GET", "/v1/kv/none", headers=basic(name, "open sesame")).status


@pytest.mark.scenario("O8")
def test_o8_users_of_the_whole_cluster(cluster: ProcessCluster) -> None:
    """A user who is added on one node can log in on all at once. A removed user loses access everywhere, even to a watch."""
    protected = Protected(cluster)
    nodes = cluster.start(3, *PATIENT, *protected.options)
    assert 0 == protected.add(nodes[0], "ada").returncode
    assert [404] * 3 == [login(node, "ada") for node in nodes]
    watching = http.client.HTTPConnection("127.0.0.1", nodes[2].http_port, timeout=10.0)
    watching.request("GET", "/v1/watch", headers=basic("ada", "open sesame"))
    watch = watching.getresponse()
    assert 0 == protected.run(nodes[1], "users remove ada").returncode
    with suppress(ConnectionResetError, http.client.HTTPException):
        watch.read()  # Until the node ends it, or else the timeout fails the test.
    assert [401] * 3 == [login(node, "ada") for node in nodes]
    # A node that was down when a user was removed first learns of it.
    protected.add(nodes[0], "bob")
    nodes[2].kill()
    assert 0 == protected.run(nodes[1], "users remove bob").returncode
    nodes[2].start()
    assert 401 == wait_until(lambda: (found := login(nodes[2], "bob")) != 503 and found, "the node has joined")


#: Runs a node that receives heartbeats but no entries while a file exists, as behind a congested link. The node deletes the file
#: when a serializable read begins to catch up.
LAGGING_NODE = """
import os, sys
from twisted.application.twist._twist import Twist
from hraft.etcd import serializable_reads
from hraft.raft.node import RaftNode

path, step, call = sys.argv[1], RaftNode.step, serializable_reads.Call

def step_without_entries(node, envelope):
    if not (getattr(envelope.message, "entries", None) and os.path.exists(path)):
        return step(node, envelope)

def end_lag(catch_up):
    os.remove(path)
    return call(catch_up)

RaftNode.step, serializable_reads.Call = step_without_entries, end_lag
Twist.main(["twist", *sys.argv[sys.argv.index("hraft"):]])
"""


@pytest.mark.parametrize(("removed", "status"), [("bob", 200), ("ada", 503)])
def test_a_lagging_node_shows_a_removed_user_no_later_value(cluster: ProcessCluster, removed: str, status: int) -> None:
    protected, lag = Protected(cluster), cluster.folder / "lag"
    [leader] = cluster.start(1, *PATIENT, *protected.options)
    replica = cluster.node(*PATIENT, "--learner", *protected.options, join=[leader])
    replica.under = (sys.executable, "-c", LAGGING_NODE, str(lag))
    replica.start().wait_until_started()
    for name in ("ada", "bob"):
        assert 0 == protected.add(leader, name).returncode
    assert 404 == login(replica, "ada")
    lag.touch()
    assert 0 == protected.run(leader, f"users remove {removed}").returncode
    root = basic("root", PASSWORD)
    revision = leader.ask("PUT", "/v1/kv/a", b"new", headers=root).json()["revision"]
    wait_until(lambda: replica.ask("GET", "/v1/kv/a?level=stale&max_lag=1500", headers=root).status == 503, "the replica lags")
    read = json.dumps({"key": "YQ==", "serializable": True, "revision": revision + 1}).encode()
    reply = replica.ask("POST", "/v3/kv/range", read, headers=basic("ada", "open sesame"))
    assert not lag.exists()
    assert status == reply.status


@pytest.mark.scenario("O15")
def test_o15_users_of_a_backup(cluster: ProcessCluster) -> None:
    """A restored cluster has them, unless the operator leaves them out."""
    protected = Protected(cluster)
    first = cluster.node(*PATIENT, *protected.options).start().wait_until_started()
    protected.add(first, "ada")
    backup = protected.shell.folder / "backup.jsonl"
    assert 0 == protected.run(first, f"backup {backup}").returncode
    assert "sesame" not in backup.read_text("utf-8")
    for options, status in (("", 404), ("--no-users", 401)):
        node = cluster.node(*PATIENT, *protected.options)
        done = protected.shell.run(f"hraft restore {backup} {node.directory} --raddr {node.raft_address} {options}")
        assert (0, status == 404) == (done.returncode, "the backup has 1 user," in done.stderr), done.stderr
        assert (status == 404) == ("tokens, passwords and permissions" in done.stderr)
        node.start().wait_until_started()
        assert status == login(node, "ada")


@pytest.mark.scenario("O21")
def test_o21_the_file_changes(cluster: ProcessCluster) -> None:
    """SIGHUP reloads the users without a restart; an invalid file changes nothing, and the error contains the line number."""
    shell = Shell(cluster)
    users = shell.folder / "users"
    token = shell.run("hraft users add users web --role write --no-password; hraft users token users web").stdout.split()[-1]
    node = cluster.node("--auth", f"file:{users}").start().wait_until_started()
    assert 200 == told(node, f"Bearer {token}", "PUT", "/v1/kv/a")
    users.write_text(users.read_text() + "{}\n")
    node.send_signal(signal.SIGHUP)
    wait_until(lambda: re.search(r"users, line 3: ", node.log()), "the mistake is told")
    assert 200 == told(node, f"Bearer {token}", "PUT", "/v1/kv/a")
    assert 2 == shell.run("hraft users remove users web").returncode
    users.write_text(users.read_text().removesuffix("{}\n"))
    assert 0 == shell.run("hraft users remove users web").returncode
    node.send_signal(signal.SIGHUP)
    wait_until(lambda: told(node, f"Bearer {token}", "GET", "/v1/kv/a") == 401, "who was removed is out")
    assert node.is_running()


@pytest.mark.parametrize(
    ("arguments", "reason"),
    [
        (("--auth", "file:{}/none"), "none cannot be read: No such file"),
        (("--auth", "file:{}/bad"), "bad, line 1: "),
        (("--auth", "file:{}/open"), "other users of this machine can write to it"),
        (("--join-auth", "{}/open"), "other users of this machine can"),
    ],
)
def test_refused_at_the_start(cluster: ProcessCluster, tmp_path: Path, arguments: tuple[str, str], reason: str) -> None:
    """The error is one line, and no port was opened."""
    for name, text, mode in (("bad", "{}", 0o600), ("open", json.dumps({"user": "a", "role": "read"}), 0o666)):
        (tmp_path / name).write_text(text)
        (tmp_path / name).chmod(mode)
    http_port, raft_port = free_ports(2)
    option, value = arguments
    words = ["hraft", f"--haddr=:{http_port}", f"--raddr=:{raft_port}", option, value.replace("{}", str(tmp_path)), "--inmem"]
    done = subprocess.run(
        [*cluster.twist, *words], env=cluster.environment, capture_output=True, text=True, timeout=120, stdin=subprocess.DEVNULL
    )
    assert (78, 1) == (done.returncode, done.stderr.count("\n")), done.stderr
    assert reason in done.stderr
