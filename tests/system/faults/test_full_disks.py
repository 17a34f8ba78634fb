"""Real nodes on a tmpfs that another program fills."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import pytest

from tests.support.processes import ProcessCluster, wait_until
from tests.system.faults.mounts import small_disk
from tests.system.faults.requirements import needs_tmpfs
from tests.system.faults.writers import Writers, check_nothing_lost, settle

pytestmark = [pytest.mark.integration, needs_tmpfs]

DISK_BYTES = 4 * 1024 * 1024
#: More than the preallocated space of a segment (docs/internals/disk-format.md, "Padding").
BIG = "x" * 700_000
#: The disk is smaller than the default reserve.
NO_RESERVE = ("--disk-reserve-mib", "0")


@pytest.mark.scenario("D3")
def test_a_lone_node(cluster: ProcessCluster, tmp_path: Path) -> None:
    """Writes are rejected with the reason while reads work, and writes are accepted again when there is free disk space."""
    with small_disk(tmp_path / "disk", DISK_BYTES) as disk, closing(cluster):
        node = cluster.node(*NO_RESERVE)
        node.directory = disk.folder / node.name
        node.start().wait_until_started()
        assert node.set("before", "1").status == 200
        disk.fill()
        with ThreadPoolExecutor(1) as pool:
            first = pool.submit(node.set, "big", BIG)
            wait_until(lambda: "writes wait for free disk space" in node.log(), "the node says that its disk is full")
            refused = node.set("while", "full")
            assert (507, "disk_full", "not done") == (refused.status, refused.json()["code"], refused.json()["outcome"])
            assert "the disk is full" in refused.body.decode() and "No space left on device" in refused.body.decode()
            assert node.get("before") == "1"
            assert node.get("while") == ""
            disk.make_room()
            # It waited for room all the time: there is none in its time limit or there is.
            assert first.result().status in (200, 503)
        node.wait_for_value("big", BIG)
        assert node.set("after", "2").status == 200
        node.wait_for_log("the disk has free space again")


@pytest.mark.scenario("D3")
def test_the_leader_of_a_cluster(cluster: ProcessCluster, tmp_path: Path) -> None:
    """The cluster works without the node, which catches up when there is free disk space, even after a restart."""
    with small_disk(tmp_path / "disk", DISK_BYTES) as disk, closing(cluster):
        full = cluster.node(*NO_RESERVE)
        full.directory = disk.folder / full.name
        full.start().wait_until_started()
        for _ in range(2):
            cluster.node(join=[full]).start().wait_until_started()
        others = cluster.nodes[1:]
        with Writers(cluster, "load") as writers:
            writers.wait_for(5)
            disk.fill()
            cluster.write("big", BIG)
            cluster.leader(among=others)
            writers.wait_for(10, "writes are acknowledged by the others")
        assert full.is_running()
        assert full.get("load-0-0") is not None, "what it has can be read"
        disk.make_room()
        settle(cluster, "settled")
        full.wait_for_value("big", BIG)
        check_nothing_lost(cluster.nodes, writers.acknowledged)


@pytest.mark.scenario("D4")
def test_no_room_for_a_snapshot(cluster: ProcessCluster, tmp_path: Path) -> None:
    """The log still has space: writes continue, no partial snapshot is left, and a restart on the full disk loses nothing."""
    with small_disk(tmp_path / "disk", DISK_BYTES) as disk, closing(cluster):
        node = cluster.node(*NO_RESERVE, "--snapshot-entries", "30")
        node.directory = disk.folder / node.name
        node.start().wait_until_started()
        assert node.set("large", "x" * 100_000).status == 200
        disk.fill(left_bytes=60_000)
        acknowledged = {f"key{number}": str(number) for number in range(40)}
        for key, value in acknowledged.items():
            assert node.set(key, value).status == 200
        wait_until(lambda: "could not take a snapshot" in node.log(), "the node says that a snapshot has no room")
        assert [] == list((node.directory / "snapshots").iterdir())
        node.kill()
        node.start().wait_until_started()
        settle(cluster, "settled")
        check_nothing_lost([node], acknowledged)
        disk.make_room()
        for number in range(40):
            assert node.set("more", str(number)).status == 200
        wait_until(lambda: "took a snapshot" in node.log(), "a snapshot is taken when there is room")


@pytest.mark.scenario("O16")
def test_below_the_reserve(cluster: ProcessCluster, tmp_path: Path) -> None:
    """Writes are rejected while there is still space for deletes. All status endpoints report it, and it ends automatically."""
    with small_disk(tmp_path / "disk", DISK_BYTES) as disk, closing(cluster):
        node = cluster.node("--disk-reserve-mib", "2")
        node.directory = disk.folder / node.name
        node.start().wait_until_started()
        assert node.set("before", "1").status == 200
        disk.fill(left_bytes=1024 * 1024)
        wait_until(lambda: "alarm disk_full" in node.log(), "the node says that its disk is nearly full")
        refused = node.set("while", "full")
        assert (507, "disk_full", "not done") == (refused.status, refused.json()["code"], refused.json()["outcome"])
        assert "MiB of free disk space, less than the reserve" in node.ask("GET", "/readyz").body.decode()
        assert node.ask("GET", "/livez").status == 200
        assert [alarm["kind"] for alarm in node.ask("GET", "/v1/cluster").json()["alarms"]] == ["disk_full"]
        assert node.ask("DELETE", "/key/before").status == 200
        disk.make_room()
        wait_until(lambda: node.set("after", "2").status == 200, "writes are accepted again")
        assert node.ask("GET", "/v1/cluster").json()["alarms"] == []


@pytest.mark.scenario("O16")
def test_a_larger_disk_does_not_use_up_the_reserve_of_the_majority(cluster: ProcessCluster, tmp_path: Path) -> None:
    """Writes end with a refusal, also at the node that has room, and deletes still work."""
    with small_disk(tmp_path / "a", 30 << 20) as first, small_disk(tmp_path / "b", 30 << 20) as second, closing(cluster):
        for folder in (first.folder, second.folder, tmp_path):
            node = cluster.node("--disk-reserve-mib", "10", join=cluster.nodes[:1])
            node.directory = folder / node.name
            node.start().wait_until_started()
        for disk in (first, second):
            disk.fill(left_bytes=9 << 20)
        wait_until(lambda: node.set("key", "1").status == 507, "writes are rejected")
        for each in cluster.nodes:
            assert (507, 200) == (each.set("key", BIG).status, each.ask("DELETE", "/key/key").status)
        second.make_room()
        wait_until(lambda: node.set("key", BIG).status == 200, "a majority has room again")
