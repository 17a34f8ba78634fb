"""Node failures: the others continue, no acknowledged write is lost, and restarted nodes catch up."""

import http.client
import itertools
import signal
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.support.processes import PATIENT, ProcessCluster, Reply, wait_until

pytestmark = pytest.mark.integration

#: The timeout of a leadership transfer to an unreachable node is two election timeouts; a busy machine needs less.
WAITED_IN_VAIN_SECONDS = 8.0


@pytest.mark.scenario("N7", "L21")
def test_leader_killed(cluster: ProcessCluster) -> None:
    """A new leader is elected, all nodes can still read and write, and the old leader returns as a follower."""
    cluster.start(3, *PATIENT)
    cluster.write("before", "1")
    leader, followers = cluster.leader_and_followers()
    for node in followers:
        node.wait_for_value("before", "1")
    leader.kill()
    for node in followers:
        assert node.get("before") == "1"
    new = cluster.leader(among=followers)
    cluster.write("after", "2")
    for node in followers:
        node.wait_for_value("after", "2")
    leader.start().wait_until_started()
    leader.wait_for_value("after", "2")
    assert cluster.leader() is new, "a node that comes back does not depose a healthy leader"


@pytest.mark.scenario("C18")
def test_requests_right_after_the_death_of_the_leader(cluster: ProcessCluster) -> None:
    """A plain HTTP client of another node notices a pause, but no error."""
    cluster.start(3)
    cluster.write("a", "0")
    leader, followers = cluster.leader_and_followers()
    leader.send_signal(signal.SIGKILL)
    with ThreadPoolExecutor(4) as pool:
        writing = [pool.submit(node.ask, "PUT", f"/v1/kv/{node.name}", b"1") for node in followers]
        reading = [pool.submit(node.ask, "GET", "/v1/kv/a") for node in followers]
        replies = [request.result() for request in (*writing, *reading)]
    assert [200] * 4 == [reply.status for reply in replies], replies
    assert ["0"] * 2 == [reply.json()["value"] for reply in replies[2:]]


def acknowledged_writes(cluster: ProcessCluster, threads_count: int, stop: threading.Event) -> dict[str, str]:
    """Write from several threads until stopped; return the acknowledged writes by key."""
    acknowledged: dict[str, str] = {}

    def write(number: int) -> None:
        for serial in itertools.count():
            if stop.is_set():
                return
            for node in cluster.nodes:
                try:
                    if node.set(f"key-{number}-{serial}", str(serial)).status == 200:
                        acknowledged[f"key-{number}-{serial}"] = str(serial)
                        break
                except OSError, http.client.HTTPException:
                    time.sleep(0.02)

    with ThreadPoolExecutor(threads_count) as pool:
        for future in [pool.submit(write, number) for number in range(threads_count)]:
            future.result()
    return acknowledged


@pytest.mark.scenario("D14", "N13")
def test_all_killed_under_load(cluster: ProcessCluster) -> None:
    """All nodes are killed at once and restarted: no acknowledged write is lost."""
    nodes = cluster.start(3)
    stop = threading.Event()
    with ThreadPoolExecutor(1) as pool:
        writing = pool.submit(acknowledged_writes, cluster, 4, stop)
        wait_until(lambda: int(nodes[0].status().get("commit_index", 0)) > 200 or writing.done(), "writes are under way", 60)
        for node in nodes:
            node.send_signal(signal.SIGKILL)
        stop.set()
        acknowledged = writing.result()
    for node in nodes:
        node.wait_for_exit()
    assert len(acknowledged) > 50
    for node in reversed(nodes):
        node.start()
    for node in nodes:
        node.wait_until_started()
    cluster.write("last", "one")
    for node in nodes:
        node.wait_for_value("last", "one")
        lost = [key for key, value in acknowledged.items() if node.get(key) != value]
        assert lost == []


def test_five_nodes_survive_two_kills(cluster: ProcessCluster) -> None:
    """Kill the leader and one follower of five; the remaining nodes are a majority."""
    cluster.start(5)
    cluster.write("a", "1")
    cluster.leader().kill()
    cluster.leader().kill()
    cluster.write("b", "2")
    for node in cluster.running():
        node.wait_for_value("a", "1")
        node.wait_for_value("b", "2")


@pytest.mark.scenario("E16", "C5")
def test_no_quorum(cluster: ProcessCluster) -> None:
    """Without a majority, writes fail within the timeout, and the response tells whether the outcome is unknown."""
    cluster.start(3, *PATIENT)
    leader, followers = cluster.leader_and_followers()
    assert leader.set("a", "1").status == 200
    for node in followers:
        node.kill()
    first = leader.ask("POST", "/key", {"b": "2"}, seconds=30)
    assert first.status == 503
    assert outcome(first) == "unknown"
    wait_until(lambda: leader.leader_id() is None, "the node no longer takes itself for the leader")
    second = leader.set("c", "3")
    assert (503, "not done") == (second.status, outcome(second))
    assert second.headers["retry-after"]
    assert leader.get("a") == "1", "what it has can still be read"


def outcome(reply: Reply) -> str:
    """Return the kind of outcome of a response."""
    found: str = reply.json()["outcome"]
    return found


@pytest.mark.scenario("N6", "X6")
def test_leader_paused(cluster: ProcessCluster) -> None:
    """A suspended leader is replaced. When it continues, it steps down and accepts no writes."""
    cluster.start(3, *PATIENT)
    old, others = cluster.leader_and_followers()
    old.send_signal(signal.SIGSTOP)
    new = cluster.leader(among=others)
    assert new.set("while", "paused").status == 200
    old.send_signal(signal.SIGCONT)
    old.wait_for_value("while", "paused")
    assert cluster.leader() is new


@pytest.mark.scenario("S10")
def test_catch_up_by_snapshot(cluster: ProcessCluster) -> None:
    """A node that was down for longer than the log is kept receives a snapshot in chunks."""
    options = ("--snapshot-entries", "50")
    cluster.start(3, *options)
    away = cluster.followers()[0]
    away.kill()
    next_index = cluster.leader().status()["last_index"] + 1
    big = "x" * 400_000
    for number in range(120):
        cluster.write(f"key{number}", big if number % 40 == 0 else str(number))

    def is_log_compacted() -> bool:
        cluster.write("another", "")
        return bool(cluster.leader().status().get("first_index", 0) > next_index)

    # As long as a follower was seen within an election timeout, the log is kept for it, and it would catch up from that.
    wait_until(is_log_compacted, "a snapshot replaces the entries that the node needs")
    away.start().wait_until_started()
    away.wait_for_value("key119", "119")
    for number in range(120):
        assert away.get(f"key{number}") == (big if number % 40 == 0 else str(number))
    away.wait_for_log("installed the received snapshot at entry")
    away.kill()
    away.start().wait_until_started()
    away.wait_for_value("key7", "7")


def test_sigterm_hands_leadership_over(cluster: ProcessCluster) -> None:
    """A leader that is stopped exits quickly, and transfers leadership so that no request waits for an election timeout."""
    cluster.start(3, *PATIENT)
    cluster.write("a", "1")
    leader, others = cluster.leader_and_followers()
    began = time.monotonic()
    assert leader.terminate() in (-signal.SIGTERM, 0)
    assert time.monotonic() - began < WAITED_IN_VAIN_SECONDS
    assert "Traceback" not in leader.log()
    new = cluster.leader()
    new.wait_for_log("leader in term 3")
    assert not any("pre-candidate" in node.log() for node in others), "no node has waited for an election timeout"
    cluster.write("b", "2")
    leader.start().wait_until_started()
    leader.wait_for_value("b", "2")


def test_sigterm_answers_clients_in_flight(cluster: ProcessCluster) -> None:
    """During shutdown, requests in progress are completed, new ones are rejected, and no acknowledged write is lost."""
    cluster.start(3)
    leader = cluster.leader()
    with ThreadPoolExecutor(8) as pool:

        def write(number: int) -> tuple[int, int]:
            try:
                return number, leader.set(f"k{number}", "v").status
            except ConnectionError:
                # The kernel accepted the connection but the node did not; or this thread was suspended after connecting.
                return number, 0

        futures = [pool.submit(write, number) for number in range(200)]
        futures[20].result()
        leader.send_signal(signal.SIGTERM)
        replies = [future.result() for future in futures]
    leader.wait_for_exit()
    assert {status for _, status in replies} <= {0, 200, 421, 503}
    cluster.write("last", "one")
    survivor = cluster.leader()
    survivor.wait_for_value("last", "one")
    assert [] == [number for number, status in replies if status == 200 and survivor.get(f"k{number}") != "v"]


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_a_lone_node_stops_at_once(cluster: ProcessCluster, number: int) -> None:
    """A single node has no other node for the transfer."""
    node = cluster.node(*PATIENT).start().wait_until_started()
    began = time.monotonic()
    node.send_signal(number)
    assert node.wait_for_exit() in (-number, 0, 130)
    assert time.monotonic() - began < WAITED_IN_VAIN_SECONDS
    assert "Traceback" not in node.log()
