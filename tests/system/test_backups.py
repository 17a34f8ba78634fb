"""Backup and restore of a running cluster, and recovery from a single remaining data directory."""

import http.client
import shutil
import subprocess
import sys
import threading
from typing import Any

import pytest

from tests.support.processes import PATIENT, Node, ProcessCluster, Reply, wait_until

pytestmark = pytest.mark.integration


def hraft(cluster: ProcessCluster, *words: str) -> subprocess.CompletedProcess[str]:
    """Run the hraft command as an operator does."""
    command = [sys.executable, "-m", "hraft", *words]
    return subprocess.run(command, env=cluster.environment, capture_output=True, text=True, timeout=120, check=False)


class Writing:
    """A client that writes one key after the other until it is stopped, and counts the acknowledged writes."""

    def __init__(self, node: Node) -> None:
        self.acknowledged: list[str] = []
        self._node = node
        self._is_over = False
        self._thread = threading.Thread(target=self._write)

    def __enter__(self) -> Writing:
        self._thread.start()
        return self

    def __exit__(self, *_: Any) -> None:
        self._is_over = True
        self._thread.join()

    def _write(self) -> None:
        number = 0
        while not self._is_over:
            key = f"load{number}"
            number += 1
            try:
                if self._node.set(key, "x" * 500).status == 200:
                    self.acknowledged.append(key)
            except OSError, http.client.HTTPException:
                continue


def keys_of(node: Node) -> set[str]:
    """Return all keys of this node."""
    found: set[str] = set()
    after: str | None = ""
    while after is not None:
        path = f"/v1/kv?limit=1000&keys_only{'&after=' if after else ''}{after}"
        reply = wait_until(lambda path=path: _answered(node, path), "a page of keys")  # type: ignore[misc]
        assert reply is not None
        page = reply.json()
        found |= {pair["key"] for pair in page["kvs"]}
        after = page["next"]
    return found


def _answered(node: Node, path: str) -> Reply | None:
    reply = node.ask("GET", path)
    return reply if reply.status == 200 else None


def test_backup_under_load_restored_on_new_machines(cluster: ProcessCluster) -> None:
    """Three new nodes have all writes that were acknowledged before the backup."""
    nodes = cluster.start(3, *PATIENT)
    leader, (follower, _) = cluster.leader_and_followers()
    file = str(cluster.folder / "backup.jsonl")
    with Writing(leader) as writing:
        wait_until(lambda: len(writing.acknowledged) >= 100, "some writes are acknowledged")
        before = list(writing.acknowledged)
        done = hraft(cluster, "-e", f"http://{follower.http_address}", "backup", file)
        assert done.returncode == 0, done.stderr
    old_cluster_id = leader.status()["cluster_id"]
    for node in nodes:
        node.end()
    first = cluster.node("--id", "first")
    done = hraft(cluster, "restore", file, str(first.directory), "--id", "first", "--raddr", first.raft_address)
    assert done.returncode == 0, done.stderr
    assert hraft(cluster, "restore", file, str(first.directory)).returncode == 5
    first.start().wait_until_started()
    others = [cluster.node(join=[first]).start() for _ in range(2)]
    for node in others:
        node.wait_until_started()
    cluster.write("after", "restored")
    for node in (first, *others):
        node.wait_for_value("after", "restored")
        assert set(before) <= keys_of(node)
        assert old_cluster_id != node.status()["cluster_id"]


def test_recover_after_two_of_three_are_lost(cluster: ProcessCluster) -> None:
    """The recovered cluster has the data of the last node. Old members are rejected because of their cluster id."""
    nodes = cluster.start(3)
    for number in range(20):
        cluster.write(f"k{number}", "x")
    for node in nodes:
        node.wait_for_value("k19", "x")
    for node in nodes:
        node.end()
    left, found_again, lost = nodes
    shutil.rmtree(lost.directory)
    new = left.directory.with_name("recovered")
    done = hraft(cluster, "recover", str(left.directory), str(new))
    assert (0, True) == (done.returncode, found_again.node_id in done.stdout), done.stderr
    left.directory = new
    left.start().wait_until_started()
    assert {f"k{number}" for number in range(20)} == keys_of(left)
    found_again.join = [left]
    found_again.start()
    cluster.write("new", "x")
    joiner = cluster.node(join=[left]).start().wait_until_started()
    joiner.wait_for_value("new", "x")
    assert left.status()["cluster_id"] == joiner.status()["cluster_id"]
    assert {left.node_id, joiner.node_id} == {voter["id"] for voter in left.status()["voters"]}
    assert found_again.get("new") != "x"


def test_scheduled_backups(cluster: ProcessCluster) -> None:
    """A node makes scheduled backups, from which a new cluster can start; an unusable backup directory is reported."""
    backups = cluster.folder / "backups"
    options = ("--backup-dir", str(backups), "--backup-interval", "1")
    node = cluster.node("--id", "n1", *options).start().wait_until_started()

    def of_status(name: str) -> Any:
        return node.ask("GET", "/v1/status").json()["backups"][name]

    for number in range(4):
        cluster.write(f"k{number}", "x")
        index = node.status()["applied_index"]
        wait_until(lambda index=index: of_status("last_index") == index, "it is backed up")  # type: ignore[misc]
    found = sorted(backups.iterdir())
    backups.rename(cluster.folder / "elsewhere")
    backups.write_text("no directory")
    cluster.write("last", "x")
    assert "Not a directory" in wait_until(lambda: of_status("failure"), "a failure is told of")
    assert node.get("last") == "x"
    restored = cluster.node("--id", "n2")
    file = str(cluster.folder / "elsewhere" / found[-1].name)
    done = hraft(cluster, "restore", file, str(restored.directory), "--id", "n2", "--raddr", restored.raft_address)
    assert done.returncode == 0, done.stderr
    restored.start().wait_until_started()
    assert {f"k{number}" for number in range(4)} == keys_of(restored)
