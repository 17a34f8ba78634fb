"""A backup is restored on every node, as one does with etcd, and the nodes start together behind haproxy."""

import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.support.processes import Node, wait_until
from tests.support.proxies import haproxy, needs_haproxy

pytestmark = pytest.mark.long

#: Fails if another copy of it is running.
EXCLUSIVE = ["sh", "-c", "mkdir running && sleep 0.3 && rmdir running"]


def hraft(cluster, *words):
    command = [sys.executable, "-m", "hraft", *map(str, words)]
    return subprocess.run(command, cwd=cluster.folder, env=cluster.environment, capture_output=True, text=True, timeout=120)


@needs_haproxy
@pytest.mark.parametrize("attempt", range(2))
def test_a_lock_has_one_holder_after_a_restore_on_every_node(cluster, attempt):
    [old] = cluster.start(1)
    cluster.write("a", "1")
    assert hraft(cluster, "-e", old.http_address, "backup", "backup.jsonl").returncode == 0
    old.kill()
    nodes = [cluster.node("--bootstrap-expect", "3") for _ in range(3)]
    for node in nodes:
        node.join = nodes
        assert hraft(cluster, "restore", "backup.jsonl", node.directory, "--raddr", node.raft_address).returncode == 0
    lines = ["listen hraft", "bind {address}", "mode tcp", "option redispatch 1", "option httpchk GET /readyz"]
    lines += ["timeout connect 2s", "timeout client 1d", "timeout server 1d"]
    lines += [f"server {node.name} 127.0.0.1:{node.http_port} check inter 100ms" for node in nodes]

    with haproxy(cluster, "\n".join(lines)) as proxy, ThreadPoolExecutor(4) as threads:
        list(threads.map(Node.start, nodes))
        wait_until(lambda: any(node.says_started() for node in nodes), "a node serves")
        runs = list(threads.map(lambda _: hraft(cluster, "-e", proxy.url, "lock", "payroll", "--", *EXCLUSIVE), range(4)))
    assert [run.returncode for run in runs] == [0] * 4, [run.stderr for run in runs]

    [survivor] = [node for node in nodes if node.says_started()]
    for node in nodes:
        if node is not survivor:
            assert node.wait_for_exit() == 78
            assert "this directory away" in node.log()
            node.directory.rename(f"{node.directory}.old")
            node.start().wait_until_started().wait_for_value("a", "1")
    assert len(survivor.status()["voters"]) == 3
