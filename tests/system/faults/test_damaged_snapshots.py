"""A bit of a running leader's snapshot flips, and then a real node needs that snapshot."""

import pytest

from tests.support.processes import wait_until

pytestmark = pytest.mark.integration

ENTRIES_COUNT = 100


def newest_snapshot(node):
    return max((node.directory / "snapshots").glob("*.jsonl"), default=None)


def flip_a_bit(path):
    with path.open("r+b") as file:
        middle = path.stat().st_size // 2
        file.seek(middle)
        [byte] = file.read(1)
        file.seek(middle)
        file.write(bytes([byte ^ 1]))


def status_of(node):
    return node.ask("GET", "/v1/status").json()


def write_until_compacted(cluster, leader):
    """Write until the leader has dropped the entries that it has now, and its snapshot covers its whole log.

    The leader keeps entries for a follower that has answered recently, so this can take several snapshots.
    """
    needed_index = status_of(leader)["last_index"]

    def write_and_check():
        status = status_of(leader)
        if status["last_index"] - status["snapshot_index"] >= ENTRIES_COUNT:
            return False  # A snapshot is being written.
        if status["snapshot_index"] == status["last_index"] and status["first_index"] > needed_index:
            return True
        cluster.write("filler", "value")
        return False

    wait_until(write_and_check, "the leader compacts its log")


@pytest.mark.parametrize("has_later_write", [True, False])
def test_a_returning_follower_gets_a_new_snapshot(cluster, has_later_write):
    cluster.start(3, "--snapshot-entries", str(ENTRIES_COUNT))
    leader, [follower, _] = cluster.leader_and_followers()
    follower.kill()
    cluster.write("key0", "value")
    write_until_compacted(cluster, leader)
    damaged = newest_snapshot(leader)
    flip_a_bit(damaged)
    if has_later_write:
        cluster.write("later", "value")

    follower.start()
    leader.wait_for_log("replacing a damaged snapshot")
    follower.wait_for_value("key0", "value")
    assert str(damaged) in leader.log()
    assert has_later_write == (newest_snapshot(leader) != damaged)
    leader.kill()
    leader.start().wait_for_value("key0", "value")
