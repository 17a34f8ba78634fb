"""Alarms of real nodes over HTTP: a member whose state differs, and a lost quorum."""

from pathlib import Path

import pytest

from hraft.node.corruption_check import CHECK_SOON_SECONDS
from hraft.storage.files import LocalFileSystem
from hraft.storage.snapshots import encode, read_layout, read_lines
from tests.support.processes import PATIENCE_SECONDS, PATIENT, Node, ProcessCluster, wait_until

pytestmark = pytest.mark.long


def tamper(node: Node, old: bytes, new: bytes) -> int:
    """Change a value in the snapshots of a stopped node, with correct checksums. Return the number of files."""
    folder = Path(node.directory) / "snapshots"
    for path in folder.glob("*.jsonl"):
        file = LocalFileSystem().open(str(path))
        layout = read_layout(file.read, file.size(), str(path))
        lines = [line.replace(old, new) for line in read_lines(file.read, layout, str(path))]
        file.close()
        path.write_bytes(b"".join(encode(layout.snapshot, layout.cluster_id, lines)))
    return len(list(folder.glob("*.jsonl")))


def alarms(node: Node) -> list[dict[str, object]]:
    listed: list[dict[str, object]] = node.ask("GET", "/v1/cluster").json()["alarms"]
    return listed


@pytest.mark.scenario("O14")
def test_a_member_whose_files_were_changed(cluster: ProcessCluster) -> None:
    """All checksums are correct, so the node starts; but soon all nodes report the difference over HTTP and in the metrics."""
    cluster.start(3, *PATIENT, "--snapshot-entries", "10")
    cluster.write("precious", "original")
    for number in range(30):
        cluster.write(f"key{number}", "x")
    changed = cluster.followers()[0]
    wait_until(lambda: any((Path(changed.directory) / "snapshots").glob("*.jsonl")), "a snapshot is there")
    wait_until(lambda: changed.get("key29") == "x", "it has everything")
    changed.terminate()
    assert tamper(changed, b'"original"', b'"tampered"')
    changed.start().wait_until_started()
    assert changed.get("precious") == "tampered"
    # A new leader compares the states for the first time after a minute.
    seconds = CHECK_SOON_SECONDS + PATIENCE_SECONDS
    wait_until(lambda: all(alarms(node) for node in cluster.nodes), "all know that a member differs", seconds)
    for node in cluster.nodes:
        [alarm] = alarms(node)
        assert (alarm["kind"], alarm["members"]) == ("state_differs", [changed.node_id])
        assert 'hraft_alarm{kind="state_differs"} 1.0' in node.ask("GET", "/metrics").body.decode()
        node.wait_for_log("alarm state_differs")
        ready = node.ask("GET", "/readyz")
        assert (ready.status, "[-] state failed" in ready.body.decode()) == ((503, True) if node is changed else (200, False))


@pytest.mark.scenario("O17")
def test_without_a_quorum(cluster: ProcessCluster) -> None:
    """The remaining node is alive but not ready, and reports the missing quorum. It is ready again with a second node."""
    cluster.start(3)
    left, *others = cluster.nodes
    wait_until(lambda: left.ask("GET", "/readyz").status == 200, "it is ready")
    for node in others:
        node.kill()

    def lacks() -> bool:
        words = left.ask("GET", "/readyz").body.decode()
        return "[-] leader failed: the leader is unknown" in words and "[-] quorum failed" in words

    wait_until(lacks, "it says that it has no leader")
    assert left.ask("GET", "/livez").status == 200
    others[0].start()
    wait_until(lambda: left.ask("GET", "/readyz").status == 200, "it is ready again")
