"""Runs a situation with real nodes whose Raft ports share one narrow link, and prints what was counted as JSON.

    unshare --map-root-user --net python -m tests.system.throttled_link SITUATION MEGABITS FOLDER

It shapes the loopback device of its network namespace with `tc`. Requests of clients pass by the link.
"""

import json
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path

from tests.support.processes import Node, ProcessCluster, wait_until

LARGE_VALUE = "v" * 100_000
#: More than an entry with a small value has.
SMALL_ENTRY_BYTES = 150
WRITE_INTERVAL_SECONDS = 0.1


def run(command: str) -> str:
    return subprocess.run(command.split(), check=True, capture_output=True, text=True).stdout


class NarrowLink:
    """All connections between two nodes, with a queue for each direction."""

    def __init__(self, megabits: float, one: Node, other: Node) -> None:
        self.bytes_per_second = megabits * 1e6 / 8
        run("tc qdisc add dev lo root handle 1: htb")
        for direction, sender, receiver in (("1:1", one, other), ("1:2", other, one)):
            run(f"tc class add dev lo parent 1: classid {direction} htb rate 10gbit quantum 1500")
            run(f"tc qdisc add dev lo parent {direction} tbf rate {megabits}mbit burst 16k latency 200ms")
            for port in (f"sport {sender.raft_port}", f"dport {receiver.raft_port}"):
                run(f"tc filter add dev lo parent 1: protocol ip u32 match ip {port} 0xffff flowid {direction}")

    @property
    def crossed_bytes(self) -> int:
        """In both directions, with the headers and the acknowledgements of TCP."""
        return sum(queue["bytes"] for queue in json.loads(run("tc -s -j qdisc show dev lo")) if queue["kind"] == "tbf")


def put(node: Node, key: str, value: str) -> bool:
    return node.ask("PUT", f"/v1/kv/{key}", value.encode()).status in (200, 201)


def fill(leader: Node) -> None:
    for number in range(30):
        assert put(leader, f"large{number}", LARGE_VALUE)
    for number in range(400):
        assert put(leader, f"small{number}", "v")


def term_of(node: Node) -> int:
    return node.ask("GET", "/v1/cluster").json()["term"]


def write_until(is_done: Callable[[], bool], leader: Node, link: NarrowLink, needed_bytes: int) -> int:
    """Write small values until the condition holds, or the link has had thrice the time that it needs. Return their size."""
    deadline = time.monotonic() + 60 + 3 * needed_bytes / link.bytes_per_second
    written_bytes = 0
    while not is_done() and time.monotonic() < deadline and link.crossed_bytes < 3 * needed_bytes:
        put(leader, "busy", "v")
        written_bytes += SMALL_ENTRY_BYTES
        time.sleep(WRITE_INTERVAL_SECONDS)
    return written_bytes


def join(cluster: ProcessCluster, megabits: float, *options: str) -> dict[str, object]:
    """A second node joins while small writes go on."""
    [leader] = cluster.start(1, *options)
    fill(leader)
    snapshots = sorted((leader.directory / "snapshots").glob("*.jsonl"))
    needed_bytes = snapshots[-1].stat().st_size if snapshots else 30 * len(LARGE_VALUE) + 400 * SMALL_ENTRY_BYTES
    term, joiner = term_of(leader), cluster.node(*options, join=[leader])
    link = NarrowLink(megabits, leader, joiner)
    joiner.start()
    needed_bytes += write_until(joiner.is_started, leader, link, needed_bytes)
    return counted(link, needed_bytes, joiner.is_started(), term_of(leader) - term)


def forward(cluster: ProcessCluster, megabits: float) -> dict[str, object]:
    """Large writes go through the second of two voters. Each has to cross the link twice."""
    # A packet that the full queue drops can stop its connection for more than a second.
    cluster.start(2, "--election-timeout", "2000")
    leader, [follower] = cluster.leader_and_followers()
    wait_until(lambda: put(follower, "first", "v"), "the follower forwards writes")
    term, link = term_of(leader), NarrowLink(megabits, leader, follower)
    # Each takes longer than that timeout in each direction.
    value = "v" * int(3 * link.bytes_per_second)
    are_done = [put(follower, f"large{number}", value) for number in range(3)]
    return counted(link, 2 * len(are_done) * len(value), all(are_done), term_of(leader) - term)


def counted(link: NarrowLink, needed_bytes: int, is_done: bool, terms_count: int) -> dict[str, object]:
    return {"is_done": is_done, "needed_bytes": needed_bytes, "crossed_bytes": link.crossed_bytes, "terms_count": terms_count}


SITUATIONS = {
    "snapshot": lambda cluster, megabits: join(cluster, megabits, "--snapshot-entries", "100"),
    "log": join,
    "forward": forward,
}


def main(situation: str, megabits: str, folder: str) -> None:
    # Never shape the network of the machine.
    assert not run("ip link show up"), "this needs a new network namespace"
    run("ip link set lo up mtu 1500")
    run("ip -6 address flush dev lo")  # The filters match IPv4.
    cluster = ProcessCluster(Path(folder))
    try:
        json.dump(SITUATIONS[situation](cluster, float(megabits)), sys.stdout)
    finally:
        cluster.close()


if __name__ == "__main__":
    main(*sys.argv[1:])
