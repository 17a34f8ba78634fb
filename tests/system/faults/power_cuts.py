"""Repeated power failures of a whole cluster under load, on a disk that loses unsynced data."""

import signal
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

from tests.support.processes import ProcessCluster
from tests.system.faults.mounts import forgetful_disk
from tests.system.faults.writers import Writers, check_nothing_lost, settle

NODES_COUNT = 3
OPTIONS = ("--snapshot-entries", "60")
#: Small enough for a snapshot before each power failure.
WRITES_COUNT = 100


def power_cuts(cluster: ProcessCluster, folder: Path, how: str, seed: int, count: int) -> Iterator[int]:
    """Cut the power of three nodes under load `count` times.

    Check that no acknowledged write is lost, and return their numbers.
    """
    with forgetful_disk(folder, how, seed) as disk, closing(cluster):
        nodes = [cluster.node(*OPTIONS)]
        nodes += [cluster.node(*OPTIONS, join=[nodes[0]]) for _ in range(NODES_COUNT - 1)]
        for node in nodes:
            node.directory = disk.folder / node.name
            node.start().wait_until_started()
        acknowledged: dict[str, str] = {}
        for number in range(count):
            with Writers(cluster, f"cut{number}", threads_count=4) as writers:
                writers.wait_for(WRITES_COUNT)
                disk.cut_power()
                for node in nodes:
                    if node.is_running():
                        node.send_signal(signal.SIGKILL)
            disk.bring_power_back()
            for node in nodes:
                node.wait_for_exit()
            for node in nodes:
                node.start()
            for node in nodes:
                node.wait_until_started()
            settle(cluster, f"settled{number}")
            check_nothing_lost(nodes, writers.acknowledged)
            acknowledged |= writers.acknowledged
            yield len(writers.acknowledged)
        check_nothing_lost(nodes, acknowledged)
