"""Nodes that join: through any member, before that member is up, repeatedly; and nodes that are rejected."""

import shutil
import subprocess
import sys
import time

import pytest

from hraft.server.cluster.join_client import PROGRESS_LOG_SECONDS
from hraft.storage.directory import DataDirectory, Identity
from tests.support.ports import free_ports
from tests.support.processes import PATIENT, Node, ProcessCluster, wait_until

pytestmark = pytest.mark.integration


def members(cluster: ProcessCluster) -> set[str]:
    """Return the ids of all members that the leader reports."""
    status = wait_until(cluster.leader().status, "the leader answers")
    return {status["leader"]["id"], *(follower["id"] for follower in status["followers"])}


def test_through_a_follower(cluster: ProcessCluster) -> None:
    """Any member accepts a join. The manual of hraftd does this, although hraftd itself ignores the error."""
    leader, follower = cluster.start(2, *PATIENT)
    joiner = cluster.node("--id", "third", *PATIENT, join=[follower]).start().wait_until_started()
    assert leader.set("a", "1").status == 200
    joiner.wait_for_value("a", "1")
    assert {leader.node_id, follower.node_id, "third"} == members(cluster)


def test_several_targets_of_which_the_first_is_dead(cluster: ProcessCluster) -> None:
    """If the first address does not respond, the second is used."""
    leader = cluster.node().start().wait_until_started()
    dead = cluster.node()
    joiner = cluster.node(join=[dead, leader]).start().wait_until_started()
    cluster.write("a", "1")
    joiner.wait_for_value("a", "1")


@pytest.mark.scenario("M20")
def test_before_the_target_is_up(cluster: ProcessCluster) -> None:
    """The joining node waits, logs this regularly, responds with 503 and does not report that it has started."""
    first = cluster.node()
    joiner = cluster.node(join=[first]).start()
    began = time.monotonic()
    wait_until(lambda: "retrying" in joiner.log(), "the joiner says that it waits")
    assert not joiner.is_started()
    assert joiner.ask("GET", "/key/a").status == 503
    assert joiner.ask("POST", "/key", {"a": "1"}).status == 503
    first.start().wait_until_started()
    joiner.wait_until_started()
    cluster.write("a", "1")
    joiner.wait_for_value("a", "1")
    assert joiner.log().count("retrying") <= 2 + (time.monotonic() - began) / PROGRESS_LOG_SECONDS


@pytest.mark.scenario("M20")
def test_joining_twice_is_harmless(cluster: ProcessCluster) -> None:
    """Joining again over HTTP or with the same command line changes nothing."""
    leader, other = cluster.start(2, *PATIENT)
    request = {"addr": other.raft_address, "id": other.node_id}
    for node in (leader, other):
        assert node.ask("POST", "/join", request).status == 200
    other.kill()
    other.start().wait_until_started()
    assert {leader.node_id, other.node_id} == members(cluster)


@pytest.mark.scenario("M20")
def test_killed_on_the_way_in(cluster: ProcessCluster) -> None:
    """A node received a part of the log, but its membership was rolled back.

    After a restart it joins again instead of waiting for a leader forever.
    """
    first = cluster.start(1)[0]
    cluster.write("a", "1")
    joiner = cluster.node("--id", "joiner", join=[first])
    directory = DataDirectory(str(joiner.directory))
    directory.open("joiner")
    directory.remember(Identity(first.status()["cluster_id"], "joiner"))
    directory.close()
    shutil.copytree(first.directory / "log", joiner.directory / "log", dirs_exist_ok=True)
    joiner.start().wait_until_started()
    joiner.wait_for_value("a", "1")
    assert {first.node_id, "joiner"} == members(cluster)


def test_restart_with_a_dead_join_target(cluster: ProcessCluster) -> None:
    """A restart needs only the data directory."""
    nodes = cluster.start(3)
    cluster.write("a", "1")
    first, second, third = nodes
    first.kill()
    third.kill()
    third.start().wait_until_started()
    third.wait_for_value("a", "1")
    cluster.write("b", "2")
    second.wait_for_value("b", "2")


@pytest.mark.scenario("D19")
def test_wiped_disk_is_refused(cluster: ProcessCluster) -> None:
    """A voter that has lost its data stops with an error instead of voting again."""
    leader, _, third = cluster.start(3, *PATIENT)
    cluster.write("a", "1")
    third.kill()
    shutil.rmtree(third.directory)
    third.start()
    assert third.wait_for_exit() not in (0, None)
    last_line = third.log().rstrip().splitlines()[-1]
    assert "rejected the join" in last_line
    assert "empty" in last_line
    assert "Traceback" not in third.log()
    assert leader.set("b", "2").status == 200


@pytest.mark.scenario("M15")
def test_a_directory_of_another_cluster(cluster: ProcessCluster) -> None:
    """A node with data of one cluster refuses to join another one."""
    ours = cluster.node().start().wait_until_started()
    theirs = cluster.node().start().wait_until_started()
    joiner = cluster.node(join=[ours]).start().wait_until_started()
    identity = (joiner.directory / "node.json").read_bytes()
    joiner.kill()
    shutil.rmtree(joiner.directory)
    joiner.directory.mkdir(mode=0o700)
    (joiner.directory / "node.json").write_bytes(identity)
    joiner.join = [theirs]
    joiner.start()
    assert joiner.wait_for_exit() != 0
    assert "belongs to cluster" in joiner.log().rstrip().splitlines()[-1]


@pytest.mark.scenario("M8")
def test_a_mistyped_address_costs_nothing(cluster: ProcessCluster) -> None:
    """The new node is unreachable, so the join fails within the timeout, and the quorum does not change."""
    leader = cluster.node().start().wait_until_started()
    reply = leader.ask("POST", "/join", {"addr": "localhost:1", "id": "nobody"}, seconds=30)
    assert reply.status >= 400
    assert leader.set("a", "1").status == 200
    assert {leader.node_id} == members(cluster)


def test_a_new_address_of_a_member(cluster: ProcessCluster) -> None:
    """A node that restarts at another address joins again with --join, and the others connect to the new address."""
    leader, _, moving = cluster.start(3, *PATIENT)
    cluster.write("a", "1")
    moving.kill()
    node_id = moving.node_id
    moved = cluster.node("--id", node_id, *PATIENT, join=[leader])
    moved.directory = moving.directory
    moved.start().wait_until_started()
    cluster.write("b", "2")
    moved.wait_for_value("b", "2")
    leader = cluster.leader()
    addresses = {follower["id"]: follower["address"] for follower in leader.status()["followers"]}
    assert (addresses | {leader.node_id: leader.raft_address})[node_id] == moved.raft_address


def test_in_memory(cluster: ProcessCluster) -> None:
    """A cluster without disks works as long as its nodes run."""
    leader, other = cluster.start(2, "--inmem", *PATIENT)
    assert leader.set("a", "1").status == 200
    other.wait_for_value("a", "1")
    assert not other.directory.exists()


def move(node: Node) -> None:
    """Give a node new ports but the same id for its next start."""
    if "--id" not in node.options:
        node.options = ("--id", node.node_id, *node.options)
    node.http_port, node.raft_port = free_ports(2)


def knows_addresses(node: Node, members: list[Node]) -> bool:
    """Return whether the configuration of the node contains the current Raft addresses of these members."""
    known = {voter["id"]: voter["address"] for voter in node.status().get("voters", ())}
    return all(known.get(member.node_id) == member.raft_address for member in members)


def test_a_lost_quorum_returns_with_a_new_address(cluster: ProcessCluster) -> None:
    """One of three members is lost and another one has a new address, without --join: the two are still a majority."""
    first, second, third = cluster.start(3, *PATIENT)
    cluster.write("a", "1")
    third.kill()
    second.kill()
    move(second)
    second.join = []
    second.start().wait_until_started()
    cluster.write("b", "2")
    for node in (first, second):
        node.wait_for_value("b", "2")
        wait_until(lambda node=node: knows_addresses(node, [second]), "the new address is in the configuration")


@pytest.mark.parametrize("targets_count", [1, 3])
def test_all_members_return_with_new_addresses(cluster: ProcessCluster, targets_count: int) -> None:
    """All members have new addresses, as after a move of the cluster. --join contains one of them, or all."""
    nodes = cluster.start(3, *PATIENT)
    cluster.write("a", "1")
    for node in nodes:
        node.kill()
    for node in nodes:
        move(node)
        node.join = nodes[:targets_count]
    for node in nodes:
        node.start()
    for node in nodes:
        node.wait_until_started()
    cluster.write("b", "2")
    for node in nodes:
        node.wait_for_value("a", "1")
        node.wait_for_value("b", "2")
        wait_until(lambda node=node: knows_addresses(node, nodes), "all new addresses are in the configuration")


@pytest.mark.parametrize("role", ["voters", "learners"])
def test_a_member_returns_with_a_new_address_to_a_leader_that_it_does_not_know(cluster: ProcessCluster, role: str) -> None:
    """The leader has joined while the member was down, so neither of the two has an address of the other."""
    first, second = cluster.start(2, *PATIENT)
    moving = cluster.node(*PATIENT, *(["--learner"] if role == "learners" else []), join=[first]).start().wait_until_started()
    moving.kill()
    newcomer = cluster.node(*PATIENT, join=[first]).start().wait_until_started()
    wait_until(lambda: second.ask("POST", "/v1/cluster/transfer", {"to": newcomer.node_id}).status == 200, "the new node leads")
    cluster.write("a", "1")
    move(moving)
    moving.start().wait_until_started()
    moving.wait_for_value("a", "1")
    assert {"id": moving.node_id, "address": moving.raft_address} in newcomer.status()[role]


def test_join_is_not_ignored(cluster: ProcessCluster) -> None:
    """A node that was first started without --join has its own cluster, so it refuses to start with --join."""
    other = cluster.node().start().wait_until_started()
    node = cluster.node().start().wait_until_started()
    assert node.set("a", "1").status == 200
    node.kill()
    node.join = [other]
    node.start()
    assert node.wait_for_exit() == 78  # Only an operator can correct it.
    last_line = node.log().rstrip().splitlines()[-1]
    for words in (f"{other.http_address} in --join belongs to cluster {other.status()['cluster_id']}", "omit --join", "--id"):
        assert words in last_line
    node.join = []
    node.start().wait_until_started()
    node.wait_for_value("a", "1")


def test_join_that_cannot_be_checked(cluster: ProcessCluster) -> None:
    """The node starts, because its cluster may need it, and logs that it continues with its own cluster."""
    node = cluster.node().start().wait_until_started()
    node.kill()
    node.join = [cluster.node()]
    node.start().wait_until_started()
    node.wait_for_log("could not check --join")
    assert node.set("a", "1").status == 200


def test_a_duplicate_id(cluster: ProcessCluster) -> None:
    """A healthy member with the same id must not be removed, whether it is the leader or a follower."""
    leader, follower = cluster.start(2, *PATIENT)
    for member in (leader, follower):
        double = cluster.node("--id", member.node_id, join=[leader]).start()
        assert double.wait_for_exit() == 1
        last_line = double.log().rstrip().splitlines()[-1]
        assert "start the new node with another --id" in last_line
        assert "remove" not in last_line
    assert leader.set("a", "1").status == 200


def test_a_stranger_at_the_address_of_a_member(cluster: ProcessCluster) -> None:
    """The first node has lost its disk, so its new cluster pauses. The others go on, with an alarm until it stops."""
    first, second, third = cluster.start(3)
    cluster.write("a", "1")
    first.kill()
    shutil.rmtree(first.directory)
    first.start().wait_for_log("so this node serves no clients")
    assert [503] * 3 == [first.set("a", "2").status, first.ask("GET", "/v1/kv/a").status, first.ask("GET", "/readyz").status]
    second.kill()
    second.start().wait_until_started()
    assert "1" == second.get("a")

    def alarms() -> list[tuple[str, list[str]]]:
        return [(alarm["kind"], alarm["members"]) for alarm in third.ask("GET", "/v1/status").json()["alarms"]]

    expected = [("foreign_member", [first.node_id])]
    wait_until(lambda: sorted(alarms()) == expected, "there are alarms")
    first.kill()
    wait_until(lambda: not alarms(), "the alarm ends")


def test_replacing_a_first_node_that_still_runs_gets_a_warning(cluster: ProcessCluster) -> None:
    first, second, _ = cluster.start(3)
    first.kill()
    shutil.rmtree(first.directory)
    first.start()
    second.wait_for_log("foreign_member")
    command = [sys.executable, "-m", "hraft", "-e", second.http_address, "members", "replace", first.node_id]
    done = subprocess.run(command, env=cluster.environment, capture_output=True, text=True, timeout=60)
    assert 0 == done.returncode, done.stderr
    assert "stop that node" in done.stderr


def test_serve_with_one_line_for_all_nodes(cluster: ProcessCluster) -> None:
    """`hraft serve` takes the options of twist among its own, and says why it waits."""
    nodes = [cluster.node() for _ in range(2)]
    targets = ",".join(node.http_address for node in nodes)
    for node in nodes:
        options = ["--advertise", "localhost", "--haddr", node.http_address, "--raddr", node.raft_address, "--log-level", "info"]
        line = [sys.executable, "-m", "hraft", "serve", *options, "--bootstrap-expect", "2", "--join", targets]
        node.command = [*line, str(node.directory)].copy
    nodes[0].start().wait_for_log(f"{nodes[1].http_address}: connection refused")
    assert "do not include this node" not in nodes[0].log()
    nodes[1].start()
    for node in nodes:
        node.wait_until_started()
    cluster.write("a", "1")
    assert "could not check" not in nodes[0].log() + nodes[1].log()
