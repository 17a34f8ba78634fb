"""Damaged files of a stopped node in a running cluster."""

import pytest

from tests.support.processes import ProcessCluster, wait_until
from tests.system.faults.damages import DAMAGES, RECOVERED, REFUSED, harm, lasting_files

pytestmark = pytest.mark.integration

OPTIONS = ("--snapshot-entries", "40")
WRITES_COUNT = 130


@pytest.mark.scenario("D7", "D8")
def test_one_fault_per_file(cluster: ProcessCluster) -> None:
    """For each file and kind of damage, the node either refuses to start with one line or repairs it, and no data is lost."""
    cluster.start(3, *OPTIONS)
    acknowledged = {f"key{number}": str(number) for number in range(WRITES_COUNT)}
    for key, value in acknowledged.items():
        cluster.write(key, value)
    outcomes = {}
    files_count = 4
    for node in cluster.nodes:
        wait_until(lambda node=node: len(list(lasting_files(node))) == files_count, "node.json, a segment, two snapshots")  # type: ignore[misc]
    for number in range(2 * files_count):
        node = cluster.nodes[number % 3]
        node.terminate()  # A snapshot that is being written would change the list of files.
        files = list(lasting_files(node))
        path, damage = files[number % len(files)], DAMAGES[(number + number // files_count) % len(DAMAGES)]
        outcomes[number % files_count, damage.name] = harm(cluster, node, path, damage, 0.5, acknowledged)
    assert REFUSED == outcomes[0, "zeroes"] == outcomes[0, "junk"], "node.json says whose all this is"
    assert set(outcomes.values()) == {RECOVERED, REFUSED}
