"""What a new user tries after the README, with real nodes."""

import json

import pytest

from hraft import limits
from tests.support.processes import PATIENT, ProcessCluster

pytestmark = pytest.mark.integration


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
