"""Membership changes under load with real processes: no acknowledged write is lost."""

import subprocess
import sys

import pytest

from tests.support.processes import PATIENT, Node, ProcessCluster, wait_until
from tests.system.load import Load

pytestmark = pytest.mark.long


def voters(node: Node) -> set[str]:
    """Return the voters that this node reports."""
    return {voter["id"] for voter in node.status().get("voters", [])}


def remove(asked: Node, node_id: str) -> None:
    """Remove a member through any node, and wait for the result."""
    reply = asked.ask("DELETE", f"/v1/cluster/members/{node_id}", seconds=30)
    assert reply.status == 200, reply


def say_started(nodes: list[Node]) -> None:
    """Wait until all nodes report these voters."""
    for node in nodes:
        node.wait_until_started()


@pytest.mark.scenario("M17")
def test_from_one_to_five_and_back_under_load(cluster: ProcessCluster) -> None:
    """Add two nodes, then remove all others one by one, including leaders, until only the newest node is left."""
    first = cluster.node("--id", "n0", *PATIENT).start().wait_until_started()
    nodes = [first]
    with Load(cluster) as load:
        for numbers in ((1, 2), (3, 4)):
            added = [cluster.node("--id", f"n{number}", *PATIENT, join=[first]).start() for number in numbers]
            say_started(added)
            nodes += added
        wait_until(lambda: voters(first) == {"n0", "n1", "n2", "n3", "n4"}, "all five are voters")
        for gone in nodes[:4]:
            remove(nodes[4], gone.node_id)
            gone.terminate()
        wait_until(lambda: voters(nodes[4]) == {"n4"}, "the last is alone")
    load.check(nodes[4])


@pytest.mark.scenario("M17")
def test_every_node_is_replaced_under_load(cluster: ProcessCluster) -> None:
    """Replace each node by a new one with its own directory and id, as after a hardware replacement."""
    nodes = cluster.start(3, *PATIENT)
    with Load(cluster) as load:
        for number, old in enumerate(nodes):
            new = cluster.node("--id", f"new{number}", *PATIENT, join=[node for node in nodes if node is not old])
            new.start().wait_until_started()
            remove(new, old.node_id)
            old.terminate()
            nodes[number] = new
    wait_until(lambda: voters(nodes[2]) == {"new0", "new1", "new2"}, "the new ones are the voters")
    load.check(nodes[2])


@pytest.mark.scenario("M22", "D19")
def test_a_machine_with_a_new_disk_keeps_its_name(cluster: ProcessCluster) -> None:
    """The same command line is refused until the operator confirms that the disk is lost. The old disk cannot return."""
    first = cluster.node("--id", "n0").start().wait_until_started()
    second = cluster.node("--id", "n1", join=[first]).start().wait_until_started()
    third = cluster.node("--id", "n2", join=[first, second]).start().wait_until_started()
    cluster.write("a", "1")
    third.wait_for_value("a", "1")
    refused = first.ask("POST", "/v1/cluster/members/n2/replace")
    assert (refused.status, "responds" in refused.json()["detail"]) == (409, True)
    third.kill()
    lost = third.directory.rename(third.directory.with_name("lost"))
    third.start()
    assert third.wait_for_exit() == 1
    assert "run `hraft members replace n2`, and start this node again" in third.log().splitlines()[-1]
    assert first.ask("POST", "/v1/cluster/members/n2/replace", seconds=30).status == 200
    third.start().wait_until_started()
    third.wait_for_value("a", "1")
    assert {"n0", "n1", "n2"} == voters(third) == voters(first)
    third.kill()
    third.start().wait_until_started()
    returned = cluster.node("--id", "n2", join=[first])
    returned.directory = lost
    returned.start()
    wait_until(lambda: returned.status().get("removed_index"), "the old node learns that it was removed")
    second.kill()
    cluster.write("b", "2")
    third.wait_for_value("b", "2")


@pytest.mark.scenario("M12")
def test_removed_node_logs_the_reason(cluster: ProcessCluster) -> None:
    """A removed node reports it in responses, status and log, also after a restart or if it was down during the removal."""
    first, second, third, _ = cluster.start(4, *PATIENT)
    cluster.write("a", "1")
    third.wait_for_value("a", "1")
    remove(third, third.node_id)
    wait_until(lambda: third.status().get("removed_index"), "it knows")
    for _ in range(2):
        for reply in (third.set("a", "2"), third.ask("GET", "/key/a"), third.ask("GET", "/v1/kv/a?level=stale")):
            assert (reply.status, reply.json()["code"]) == (503, "node_removed"), reply
            assert "removed from the cluster at index" in reply.json()["detail"]
        third.wait_for_log("was removed from the cluster at index")
        third.terminate()
        third.start()
        wait_until(lambda: third.status().get("removed_index"), "it knows it still")
    second.kill()
    remove(first, second.node_id)
    second.start()
    wait_until(lambda: second.status().get("removed_index"), "who was down meanwhile is told")
    removed_index = third.status()["removed_index"]
    for node in cluster.running():  # A running member could report the removal again.
        node.kill()
    third.start()
    assert removed_index == wait_until(third.status, "it responds alone")["removed_index"]
    assert "Traceback" not in second.log() + third.log()


@pytest.mark.scenario("M20")
def test_one_command_line_for_all(cluster: ProcessCluster) -> None:
    """Three nodes that start at the same time create one cluster.

    The same command line restarts them, and an empty directory does not create a second cluster.
    """
    nodes = [cluster.node("--id", name, "--bootstrap-expect", "3", *PATIENT) for name in ("c", "a", "b")]
    for node in nodes:
        node.join = nodes
    nodes[0].start()
    wait_until(lambda: "1 of 3 nodes respond: c" in nodes[0].log(), "it says whom it waits for")
    assert nodes[0].ask("GET", "/key/a").status == 503
    say_started([nodes[1].start(), nodes[2].start()])
    say_started([nodes[0]])
    assert {"a", "b", "c"} == voters(nodes[0])
    assert 1 == len({node.status()["cluster_id"] for node in nodes})
    cluster.write("k", "1")
    for node in nodes:
        node.terminate()
    say_started([node.start() for node in nodes])
    nodes[2].wait_for_value("k", "1")
    assert 1 == sum("created the new cluster" in node.log() for node in nodes)


def test_leave_on_stop(cluster: ProcessCluster) -> None:
    """With --leave-on-stop, a node leaves the cluster when it is stopped; the last one stays and logs it."""
    nodes = [cluster.node("--leave-on-stop", *PATIENT).start().wait_until_started()]
    nodes += [cluster.node("--leave-on-stop", *PATIENT, join=nodes[:1]).start() for _ in range(2)]
    say_started(nodes)
    cluster.write("a", "1")
    for left in (2, 1):
        leader = cluster.leader()
        leader.terminate()
        nodes.remove(leader)
        wait_until(lambda left=left: left == len(voters(nodes[0])), f"{left} are left")  # type: ignore[misc]
    assert "1" == nodes[0].get("a")
    nodes[0].terminate()
    assert "could not leave the cluster and remains a member" in nodes[0].log()
    nodes[0].start().wait_until_started()
    nodes[0].wait_for_value("a", "1")


def test_a_read_replica(cluster: ProcessCluster) -> None:
    """A read replica receives entries but does not vote until it is promoted; an unreachable learner does not block writes."""
    first, second = cluster.start(2, *PATIENT)
    replica = cluster.node("--id", "replica", "--learner", *PATIENT, join=[first]).start().wait_until_started()
    cluster.write("a", "1")
    replica.wait_for_value("a", "1")
    assert 200 == replica.ask("GET", "/v1/kv/a").status
    replica.terminate()
    cluster.write("b", "2")
    replica.start().wait_until_started()
    replica.wait_for_value("b", "2")
    assert {first.node_id, second.node_id} == voters(first)
    wait_until(lambda: second.ask("POST", "/v1/cluster/members/replica/promote").status == 200, "it is promoted")
    wait_until(lambda: voters(replica) == {first.node_id, second.node_id, "replica"}, "it knows that it is a voter")


def test_the_advice_for_an_unreachable_new_member_is_about_its_address(cluster: ProcessCluster) -> None:
    address = cluster.node("--inmem").start().wait_until_started().http_address
    command = [sys.executable, "-m", "hraft", "-e", f"http://{address}", "--timeout", "3", "members", "add", "n2", address]
    done = subprocess.run(command, env=cluster.environment, capture_output=True, text=True, check=False)
    assert (3, True, False) == (done.returncode, f"{address} is its Raft address" in done.stderr, "--endpoints" in done.stderr)
