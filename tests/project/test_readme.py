"""The commands and programs of the README, and what else a new user tries first, with real nodes."""

from __future__ import annotations

import json
import re
import shlex
import subprocess
import sys

from hraft import limits
from tests.support.paths import ROOT
from tests.support.processes import PATIENCE_SECONDS, PATIENT, ProcessCluster, wait_until
from tests.support.requirements import needs_program

README = ROOT / "README.md"


def test_first_steps(cluster: ProcessCluster) -> None:
    """Three nodes that are started as in the README have the same keys, and show each other."""
    node0 = cluster.node(*PATIENT).start().wait_until_started()
    assert node0.ask("POST", "/key", b'{"user1": "batman"}').status == 200
    reply = node0.ask("GET", "/key/user1")
    assert (200, {"user1": "batman"}) == (reply.status, reply.json())
    node1 = cluster.node(*PATIENT, join=[node0]).start()
    node2 = cluster.node(*PATIENT, join=[node0]).start()
    for node in (node1, node2):
        node.wait_until_started()
        node.wait_for_value("user1", "batman")
    assert node0.ask("POST", "/key", b'{"user2": "robin"}').status == 200
    for node in (node1, node2):
        node.wait_for_value("user2", "robin")
    assert node0.ask("DELETE", "/key/user1").status == 200
    for node in (node0, node1, node2):
        node.wait_for_value("user1", "")
    wait_until(lambda: len(node0.status()["followers"]) == 2, "it has two followers")
    status = node0.status()
    assert {"id": node0.node_id, "address": node0.raft_address} == status["me"] == status["leader"]
    assert {node1.node_id, node2.node_id} == {follower["id"] for follower in status["followers"]}


@needs_program("curl")
def test_readme_with_curl(cluster: ProcessCluster) -> None:
    """The requests of the README get the responses that are shown there."""
    nodes = cluster.start(2, *PATIENT)
    commands = re.findall(r"^    (curl .*?)(?: +# (.*)\.\.\.}$|$)", README.read_text("utf-8"), re.MULTILINE)
    assert len(commands) == 2
    for command, shown in commands:
        for number, node in enumerate(nodes):
            command = command.replace(f"localhost:{11000 + number}", f"localhost:{node.http_port}")
        answer = subprocess.run(shlex.split(command), check=True, capture_output=True, text=True).stdout
        assert answer.startswith(shown or '{"key":"colour","revision":'), answer


@needs_program("curl")
def test_hraftd_with_curl(cluster: ProcessCluster) -> None:
    """Requests of hraftd's README work with the default headers of the real curl."""
    node = cluster.node().start().wait_until_started()

    def curl(*arguments: str) -> bytes:
        return subprocess.run(["curl", "-sS", "--max-time", "20", *arguments], check=True, capture_output=True).stdout

    url = f"localhost:{node.http_port}"
    assert curl("-XPOST", f"{url}/key", "-d", '{"user1": "batman"}') == b""
    assert json.loads(curl("-XGET", f"{url}/key/user1")) == {"user1": "batman"}
    assert json.loads(curl(f"127.0.0.1:{node.http_port}/key/user1")) == {"user1": "batman"}
    assert curl("-XDELETE", f"{url}/key/user1") == b""
    assert json.loads(curl(f"{url}/key/user1")) == {"user1": ""}
    assert b"200" == curl("-o", "/dev/null", "-w", "%{http_code}", "-I", f"{url}/key/user1")


def test_readme_programs(cluster: ProcessCluster) -> None:
    """The Python example of the README runs when pasted."""
    node = cluster.node().start().wait_until_started()
    environment = {**cluster.environment, "HRAFT_ENDPOINTS": f"http://{node.http_address}"}
    [program] = re.findall(r"```python\n(.*?)```", README.read_text("utf-8"), re.DOTALL)
    for printed in ("50\n", "100\n"):
        command = [sys.executable, "-c", program]
        done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=PATIENCE_SECONDS)
        assert (done.returncode, done.stdout) == (0, printed), done.stderr


def test_the_same_on_every_interface(cluster: ProcessCluster) -> None:
    """`:port` listens on all interfaces and advertises localhost; `--join :port` connects to localhost."""
    node0 = cluster.node("--id", "node0", *PATIENT).start().wait_until_started()
    node1 = cluster.node("--id", "node1", "--haddr", "IGNORED", join=[node0])
    node1.options = ("--id", "node1", *PATIENT)
    command = [*node1.cluster.twist, "hraft", "--haddr", f":{node1.http_port}", "--raddr", f":{node1.raft_port}"]
    node1.command = lambda: [*command, "--join", f":{node0.http_port}", *node1.options, str(node1.directory)]  # type: ignore[method-assign]
    node1.start().wait_until_started()
    assert node0.set("user1", "batman").status == 200
    node1.wait_for_value("user1", "batman")
    assert node1.status()["me"] == {"id": "node1", "address": node1.raft_address}


def test_the_largest_body_and_one_byte_more(cluster: ProcessCluster) -> None:
    """The largest body fits into all limits between nodes; a body that is one byte longer is rejected early."""
    leader, *others = cluster.start(3, *PATIENT)
    frame = len(json.dumps({"big": ""}))
    value = "x" * (limits.REQUEST_BODY_BYTES - frame)
    assert leader.ask("POST", "/key", {"big": value}).status == 200
    for node in others:
        node.wait_for_value("big", value)
    assert leader.ask("POST", "/key", {"big": value + "x"}).status == 413
    assert leader.set("small", "still served").status == 200


def test_forward(cluster: ProcessCluster) -> None:
    """A follower forwards writes, so that clients need not know the leader. With --no-forward, it names the leader."""
    leader, follower = cluster.start(2, *PATIENT)
    redirecting = cluster.node("--no-forward", *PATIENT, join=[leader]).start().wait_until_started()
    reply = follower.set("colour", "blue")
    assert (200, leader.node_id) == (reply.status, reply.headers.get("x-hraft-served-by")), reply.body
    leader.wait_for_value("colour", "blue")
    reply = redirecting.set("colour", "red")
    assert (421, f"http://{leader.http_address}") == (reply.status, reply.headers.get("x-hraft-leader"))
    assert reply.headers["content-type"].startswith("application/problem+json")
    assert leader.get("colour") == "blue"


def test_log_format_json(cluster: ProcessCluster) -> None:
    """`--log-format json` writes fields such as the node, its term and its role."""
    node = cluster.node("--id", "node0", "--log-format", "json").start().wait_until_started()
    lines = [json.loads(line) for line in node.log().splitlines()]
    assert any(("leader", "node0") == (line.get("role"), line["node"]) and line["term"] > 0 for line in lines)
    [started] = [line for line in lines if "started successfully" in line["msg"]]
    assert (node.http_address, "info") == (started["http_address"], started["level"])
