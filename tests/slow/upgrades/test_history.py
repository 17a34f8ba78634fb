"""A cluster can go back to the last release without journals until a history is enabled."""

import subprocess
import sys

import pytest

from hraft.feature_level import FEATURE_LEVEL
from tests.releases import unpack_source
from tests.support.processes import PATIENCE_SECONDS, PATIENT, wait_until
from tests.support.upgrades import replace

HISTORY = "/v1/history?prefix=web/"


@pytest.fixture(scope="module")
def release(tmp_path_factory):
    return unpack_source("0.9.0", tmp_path_factory.mktemp("release"))


def test_a_new_cluster_can_be_downgraded_before_the_enabling(cluster, release):
    [node] = cluster.start(1, "--snapshot-entries", "20")
    for number in range(30):
        cluster.write("web/a", str(number))
    assert 30 == len(node.ask("GET", HISTORY).json()["changes"])
    assert "history_refused" == node.ask("DELETE", HISTORY).json()["code"]
    replace(node, release)
    node.wait_for_value("web/a", "29")


def test_an_old_member_blocks_the_enabling_and_is_refused_afterwards(cluster, release):
    cluster.release = release
    [old] = cluster.start(1, *PATIENT)
    cluster.release = None
    new_nodes = [cluster.node(*PATIENT, join=[old]).start().wait_until_started() for _ in range(2)]
    for leader in (old, new_nodes[0]):
        assert 200 == old.ask("POST", "/v1/cluster/transfer", {"to": leader.node_id}).status
        assert leader is cluster.leader()
        for node in new_nodes:
            # A new member is named, too, until the two new members have connected to each other.
            wait_until(lambda node=node: [old.node_id] == node.ask("PUT", HISTORY).json()["members"], "the old member is named")
            assert "upgrade_needed" == node.ask("PUT", HISTORY).json()["code"]
            assert FEATURE_LEVEL == node.status()["feature_level"]

    replace(old, None)
    wait_until(lambda: old.ask("PUT", HISTORY).status == 200, "the history is enabled")
    old.terminate()
    old.release = cluster.release = release
    assert not old.comes_up()
    assert "upgrade this node" in old.log_of_process()
    joiner = cluster.node(join=new_nodes)
    assert not joiner.comes_up()
    assert "upgrade that node" in joiner.log()


def test_the_release_restores_a_backup_only_after_the_erasure(cluster, release):
    [node] = cluster.start(1)
    assert 200 == node.ask("PUT", HISTORY).status
    cluster.write("web/a", "1")
    cluster.release = release
    old = cluster.node()

    def restore():
        backup = cluster.folder / "backup.jsonl"
        backup.write_bytes(node.ask("GET", "/v1/snapshot").body)
        command = [sys.executable, "-m", "hraft", "restore", backup, old.directory, "--raddr", old.raft_address]
        return subprocess.run(
            command, env=old.environment(), cwd=release, capture_output=True, text=True, timeout=PATIENCE_SECONDS
        )

    assert "format must be" in restore().stderr
    assert 200 == node.ask("DELETE", HISTORY).status
    done = restore()
    assert 0 == done.returncode, done.stderr
    node.terminate()
    old.start().wait_until_started().wait_for_value("web/a", "1")
