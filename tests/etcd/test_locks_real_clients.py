"""etcd's Lock service with real clients and nodes, and what these clients see of a removed node."""

import json
import socket
import subprocess
import sys

import pytest

from tests.support.etcdctl import ETCDCTL, needs_etcd
from tests.support.processes import Node, ProcessCluster, wait_until
from tests.support.requirements import needs_library

pytestmark = pytest.mark.long

needs_client = needs_library("etcd_client")

#: In a process of its own, because the threads of the client would disturb later tests that fork.
COUNT = """
import asyncio, os, sys
from etcd_client import Client, EtcdLockOption

async def add():
    async with Client(["http://" + sys.argv[1]]).with_lock(EtcdLockOption(lock_name=b"l", ttl=600)) as etcd:
        await etcd.put(b"count", b"%d" % (int(bytes(await etcd.get(b"count") or b"0")) + 1))

async def main():
    await asyncio.gather(*(add() for _ in range(int(sys.argv[2]))))
    os._exit(0)  # The threads of the client can crash while the interpreter ends.

asyncio.run(main())
"""


def counting(node: Node, count: int) -> subprocess.Popen[bytes]:
    return subprocess.Popen([sys.executable, "-c", COUNT, node.http_address, str(count)])


def queued_count(node: Node) -> int:
    """The number of keys below l/."""
    body = json.dumps({"key": "bC8=", "range_end": "bDA=", "count_only": True}).encode()
    return int(node.ask("POST", "/v3/kv/range", body).json().get("count", 0))


@needs_client
def test_no_increment_under_a_lock_is_lost(cluster: ProcessCluster) -> None:
    cluster.start(2)
    [node] = cluster.followers()
    assert 0 == counting(node, 30).wait(120)
    assert "30" == node.get("count")
    assert 0 == queued_count(node)


@needs_client
@needs_etcd
def test_waiters_outlast_a_lost_majority(cluster: ProcessCluster) -> None:
    """They wait for `etcdctl lock`. One that disconnects leaves the queue."""
    cluster.start(3)
    leader, (node, other) = cluster.leader_and_followers()
    running = [subprocess.Popen([str(ETCDCTL), "--endpoints", node.http_address, "lock", "l"], stdout=subprocess.DEVNULL)]
    try:
        wait_until(lambda: queued_count(node) == 1, "etcdctl has the lock")
        running.append(counting(node, 20))
        with socket.create_connection(("127.0.0.1", node.http_port)) as connection:
            connection.sendall(b'POST /v3/lock/lock HTTP/1.1\r\nHost: localhost\r\nContent-Length: 15\r\n\r\n{"name":"bA=="}')
            wait_until(lambda: queued_count(node) == 22, "all wait")
        wait_until(lambda: queued_count(node) == 21, "one has left", 30)
        leader.kill()
        other.kill()
        wait_until(lambda: node.leader_id() is None, "there is no leader")
        for each in (leader, other):
            each.start()
        cluster.write("a", "1")
        assert "" == node.get("count")
        assert 21 == queued_count(node)
        running[0].terminate()
        assert 0 == running[1].wait(120)
        assert "20" == node.get("count")
    finally:
        for process in running:
            process.kill()
            process.wait()


@needs_etcd
def test_a_removed_node(cluster: ProcessCluster) -> None:
    """A client with all addresses does not use it."""
    nodes = cluster.start(3)
    _, (removed, follower) = cluster.leader_and_followers()

    def etcdctl(asked: list[Node], *words: str) -> str:
        command = [str(ETCDCTL), "--endpoints", ",".join(node.http_address for node in asked), "--command-timeout", "60s", *words]
        return subprocess.run(command, capture_output=True, text=True, check=True, timeout=120).stdout

    [number] = [line.split(",")[0] for line in etcdctl(nodes, "member", "list").splitlines() if removed.raft_address in line]
    etcdctl([follower], "member", "remove", number)
    wait_until(lambda: removed.ask("POST", "/v3/kv/range", b"{}").status == 503, "the node knows of its removal")
    assert ["OK\n"] * 10 == [etcdctl(nodes, "put", "a", "1") for _ in range(10)]
