"""`python -m benchmarks more_nodes`: compare the write throughput of five and three nodes."""

from __future__ import annotations

import argparse
import statistics

from benchmarks.load import wrk
from tests.support.processes import ProcessCluster


def more_nodes(cluster: ProcessCluster, arguments: argparse.Namespace) -> None:
    """Write with 64 clients to the leader of each cluster. All nodes share the processors of this machine."""
    cluster.start(3)
    five = ProcessCluster(cluster.folder / "five", arguments.reactor)
    five.folder.mkdir()
    ratios = []
    try:
        five.start(5)
        for number in range(1, arguments.rounds + 1):
            of_three, of_five = (wrk(each.leader(), 64, arguments.seconds) for each in (cluster, five))
            assert of_three.failed_count == of_five.failed_count == 0, (of_three, of_five)
            ratios.append(of_five.per_second / of_three.per_second)
            rates = f"three {of_three.per_second:.0f}/s, five {of_five.per_second:.0f}/s"
            print(f"round {number}: {rates}, ratio {ratios[-1]:.2f}", flush=True)
    finally:
        five.close()
    print(f"five nodes to three: median {statistics.median(ratios):.2f}")
